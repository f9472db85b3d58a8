//! Locates `cairnd` and other executables.

use std::env;
use std::path::Path;

use crate::report::Report;

/// Searches the absolute directories in `PATH` for the program `name`.
pub fn on_path(name: &str) -> Option<Box<Path>> {
    let path = env::var_os("PATH")?;
    let mut files = env::split_paths(&path).filter(|dir| dir.is_absolute()).map(|dir| dir.join(name));
    files.find(|file| file.is_file()).map(Into::into)
}

/// Finds `cairnd` next to this executable, or else on `PATH`. `hint` is added to the error if it is not found.
pub fn find_cairnd(hint: &str) -> Result<Box<Path>, Report> {
    let beside = env::current_exe().ok().map(|own| own.with_file_name("cairnd")).filter(|file| file.is_file());
    beside.map(Into::into).or_else(|| on_path("cairnd")).ok_or_else(|| Report {
        hint: Some(hint.into()),
        ..Report::internal("cannot find cairnd next to cairn or on PATH")
    })
}
