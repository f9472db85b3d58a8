//! The ward: the process that gives up the guard's privileges, and then executes the command.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::{fs, io};

use cairn_client_protocol::fault::Cause;
use nix::unistd::{Uid, initgroups, setgid, setuid};
use rustix::process::{Signal, geteuid, getppid, set_parent_process_death_signal};
use rustix::thread::{capabilities, remove_capability_from_bounding_set, set_capabilities, set_no_new_privs};

use crate::args::WardArgs;
use crate::{address, print_error};

/// A shell's exit codes for a missing program, and for one that cannot be run.
const NOT_FOUND: u8 = 127;
const NOT_RUNNABLE: u8 = 126;

/// `cairn ward`: executes the command in a process that dies with the guard.
pub fn run(args: WardArgs) -> ExitCode {
    let Some((program, arguments)) = args.command.split_first() else { return ExitCode::from(NOT_FOUND) };
    // This comes first, because a change of the user clears the parent-death signal.
    if let Err(error) = drop_privileges(&args) {
        print_error(format_args!("cairn: cannot drop the agent's privileges: {}", Cause(&error)));
        return ExitCode::FAILURE;
    }
    if let Err(error) = set_parent_process_death_signal(Some(Signal::KILL)) {
        print_error(format_args!("cairn: cannot set the command's parent-death signal: {error}"));
        return ExitCode::FAILURE;
    }
    // The guard may have exited before the parent-death signal was set.
    if getppid().map(|pid| pid.as_raw_nonzero().get()) != Some(args.parent) {
        return ExitCode::FAILURE;
    }
    // Only root could kill a command that switches to another user, so forbid that.
    if !geteuid().is_root()
        && let Err(error) = set_no_new_privs(true)
    {
        print_error(format_args!("cairn: cannot prevent the command from gaining privileges: {error}"));
        return ExitCode::FAILURE;
    }
    let mut command = Command::new(program);
    if let Some(user) = &args.user {
        command.env("HOME", &user.dir).env("USER", &user.name).env("LOGNAME", &user.name);
    }
    if let Some(folder) = args.folder.as_deref().and_then(replacement_dir) {
        command.current_dir(folder);
    }
    let error = command.args(arguments).exec();
    print_error(format_args!("cairn: cannot run {}: {}", program.display(), Cause(&error)));
    ExitCode::from(if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { NOT_RUNNABLE })
}

/// Returns the directory to start in if the working directory is no longer at `path`: `path` itself, or its nearest
/// existing ancestor. Otherwise returns `None`, so that the working directory is inherited even by a user who may not
/// enter it.
fn replacement_dir(path: &Path) -> Option<&Path> {
    let at = |path: &Path| fs::metadata(path).ok().map(|there| (there.dev(), there.ino()));
    let here = at(Path::new("."))?;
    if at(path) == Some(here) { None } else { path.ancestors().find(|there| there.is_dir()) }
}

fn drop_privileges(args: &WardArgs) -> io::Result<()> {
    if args.has_address {
        // Root regains its bounding set at each exec. An explicit `--user root` keeps that.
        if args.user.is_none() && geteuid().is_root() {
            address::CAPABILITIES.iter().try_for_each(remove_capability_from_bounding_set)?;
        }
        // This also removes them from the ambient set.
        let mut sets = capabilities(None)?;
        sets.inheritable.remove(address::CAPABILITIES);
        set_capabilities(None, sets)?;
    }
    if let Some(user) = args.user.as_ref().filter(|user| user.uid != Uid::effective()) {
        initgroups(&CString::new(user.name.as_str())?, user.gid)?;
        setgid(user.gid)?;
        setuid(user.uid)?;
    }
    Ok(())
}
