//! The first process of `cairn serve`. It starts the helper and ends, so that the helper is no child of its caller: an
//! application may wait until it has no child left.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Command;

use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use rustix::fs::fstat;
use rustix::net::sockopt::socket_peercred;
use rustix::process::{geteuid, getppid};
use serde_json::json;

/// Starts the helper on the socket that is standard output, and prints its process id. Prints `null` instead if a
/// *wrapper*, such as ssh, stands between this process and the caller, or has added options.
pub(super) fn run(inode: u64, globals: &Globals, output: &Output) -> Result<u8, Report> {
    let stdout = io::stdout();
    let has_options = globals.flagged_endpoints().is_some() || globals.timeout.is_some();
    let started = (!has_options && leads_to_parent(stdout.as_fd(), inode)).then(|| start(stdout.as_fd()));
    let helper = started.transpose().map_err(Report::io("cannot start the helper process"))?;
    output.print_line(&json!({ "helper": helper }))?;
    Ok(0)
}

fn leads_to_parent(socket: BorrowedFd<'_>, inode: u64) -> bool {
    // A process whose parent is outside its namespace cannot see the caller's id either.
    let Some(parent) = getppid() else { return false };
    fstat(socket).is_ok_and(|about| about.st_ino == inode)
        && socket_peercred(socket).is_ok_and(|caller| caller.pid == parent && caller.uid == geteuid())
}

fn start(socket: BorrowedFd<'_>) -> io::Result<u32> {
    let stream = || socket.try_clone_to_owned();
    let mut helper = Command::new(std::env::current_exe()?);
    helper.args(["serve", "--protocol=1"]).stdin(stream()?).stdout(stream()?).stderr(stream()?);
    helper.spawn().map(|child| child.id())
}
