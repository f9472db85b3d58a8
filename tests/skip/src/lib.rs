//! Reports the tests that cannot run on this machine: at once, and in a list for the end of the run.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;

/// Reports that the calling test was skipped.
pub fn skipped(why: impl std::fmt::Display) {
    let line = format!("SKIPPED: {}: {why}\n", std::thread::current().name().unwrap_or("a test"));
    // The output of `eprintln!` is hidden for passing tests.
    let _ = io::stderr().write_all(line.as_bytes());
    let _ = list().and_then(|list| File::options().create(true).append(true).open(list)?.write_all(line.as_bytes()));
}

/// Returns the reports of all test binaries that this run of Cargo has started, and forgets them.
pub fn take_reports() -> io::Result<String> {
    let list = list()?;
    match fs::read_to_string(&list) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        reports => fs::remove_file(list).and(reports),
    }
}

/// Returns the output directory of this executable's Cargo profile, or the executable's own directory if it was copied.
pub fn profile_folder() -> io::Result<PathBuf> {
    let mut own = std::env::current_exe()?;
    own.pop();
    // Each test binary has a directory of its own below the profile's, which Cargo locks.
    Ok(own.ancestors().find(|folder| folder.join(".cargo-lock").exists()).unwrap_or(&own).to_owned())
}

fn list() -> io::Result<PathBuf> {
    Ok(profile_folder()?.join(format!("skipped-{}", std::os::unix::process::parent_id())))
}
