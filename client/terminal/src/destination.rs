//! Checks the destination of a command: a path or standard output.

use std::fs;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use cairn_client_files::annex;
use cairn_client_files::replaced::taken;
use cairn_store::name::Name;
use clap::ValueEnum;
use rustix::fs::{FileType, fstat};

use crate::output::{Format, Output};
use crate::report::Report;
use crate::{confirm, streams};

/// Returns whether `path` means standard output.
pub fn is_stdout(path: &Path) -> bool {
    [Path::new("-"), Path::new("/dev/stdout")].contains(&path)
}

/// Returns whether `path` means that the output is discarded.
pub fn is_null(path: &Path) -> bool {
    path == Path::new("/dev/null")
}

/// Returns whether `path` may be replaced. If it exists and `force` is not set, asks on the terminal, or fails if
/// there is none. An empty directory counts as absent.
pub async fn may_replace(path: &Path, force: bool) -> Result<bool, Report> {
    let Ok(there) = fs::symlink_metadata(path) else { return Ok(force) };
    let is_empty = there.is_dir() && annex::is_empty(path);
    if force || is_empty {
        return Ok(force);
    }
    if !confirm::is_possible() {
        return Err(taken(path).into());
    }
    // Strip a trailing slash.
    let path: PathBuf = path.components().collect();
    let path = path.display();
    let question = match there.is_dir() {
        true => format!("The directory {path} already exists. Replace it, and keep the old one as {path}.replaced?"),
        false => format!("{path} already exists. Overwrite it?"),
    };
    confirm::ask_user(question).await.map(|()| true)
}

/// Prints a note if the value of `--out` is the name of an output format. The path is valid, but probably a mistake.
pub fn note_format_name(path: &Path, output: &Output) {
    if let Some(name) = path.to_str().filter(|name| Format::from_str(name, false).is_ok()) {
        output.note(format_args!("note: --out writes to a file named {name}; did you mean `--output {name}`?"));
    }
}

/// Prints a note if standard output is a file or a pipe, where the user may expect the content of `name`. Prints
/// nothing if the note would become part of the report.
pub fn note_redirected_report(name: &Name, output: &Output) {
    let Ok(stdout) = fstat(io::stdout()) else { return };
    let is_redirected = matches!(FileType::from_raw_mode(stdout.st_mode), FileType::RegularFile | FileType::Fifo);
    let is_shared = fstat(io::stderr()).is_ok_and(|err| (err.st_dev, err.st_ino) == (stdout.st_dev, stdout.st_ino));
    if is_redirected && !is_shared {
        output.note(format_args!(
            "note: standard output received a report, not the content of {name}; add `--out -` for the content"
        ));
    }
}

/// If `path` is the working directory or one of its parents, returns a path to it that stays valid while it is
/// replaced.
pub fn around_working_dir(path: &Path) -> Option<PathBuf> {
    let name = path.file_name()?;
    let real = fs::canonicalize(std::path::absolute(path).ok()?.parent()?).ok()?.join(name);
    let is_around = std::env::current_dir().ok()?.starts_with(&real);
    // A trailing slash is significant.
    is_around.then(|| if path.as_os_str().as_bytes().ends_with(b"/") { real.join("") } else { real })
}

/// Reports on stderr that the previous content of `path` was moved to `kept`.
pub fn report_kept(path: &Path, kept: &Path) {
    let line = format!("the former content of {} is kept at {}\n", path.display(), kept.display());
    // A failed write to stderr cannot be reported.
    let _ = streams::stderr().write_all(line.as_bytes());
}

/// Rejects a path that must never be replaced: a device, a pipe, a socket, or a path without a file name, such as
/// `.`.
pub fn check(path: &Path) -> Result<(), Report> {
    if path.file_name().is_none() {
        let message = format!("cannot replace {}: the path does not end in a name", path.display());
        return Err(Report::invalid(message, "specify the file or directory by name, for example ../NAME"));
    }
    match fs::metadata(path) {
        Ok(found) if !found.is_file() && !found.is_dir() => {
            let message = format!("cannot replace {}: it is neither a file nor a directory", path.display());
            Err(Report::invalid(message, "specify another path, or - for standard output"))
        }
        // Any other problem shows up when the path is written.
        _ => Ok(()),
    }
}
