//! Ownership of the data directory. A node cannot start on files that its user may not write, and `sudo cairnd join`
//! in a service user's directory would create such files.

use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::fault::Cause;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::{Gid, Uid, getegid, geteuid, getgid, getgroups, getuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::failure::Failure;

/// Entries of a data directory that a node only reads, or replaces by a rename.
const READ: [&str; 3] = ["node.toml", "log-begun", "snapshots/state"];
/// Entries that a node writes to.
const WRITTEN: [&str; 7] = ["lock", "catalogue", "log", "quarantine", "segments", "snapshots", "spool"];

/// Makes a process that runs as root continue as the owner of `dir`, or of its nearest existing parent. Call it before
/// any thread is started: only the calling thread and later ones change their user.
///
/// Returns a warning if the user is that of a parent. Also returns one if the process has to stay root, for example
/// because root owns files that the node writes.
pub(crate) fn act_as_owner(dir: &Path) -> Result<Option<String>, Failure> {
    let existing = dir.ancestors().find_map(|path| Some((path, fs::metadata(path).ok()?)));
    let Some((existing, about)) = existing.filter(|(_, about)| geteuid().is_root() && about.uid() != 0) else {
        return Ok(None);
    };
    let user = user_name(about.uid());
    let Some(obstacle) = switch_user(existing, dir, &about).map_err(Failure::io("cannot change the user"))? else {
        return Ok((existing != dir).then(|| {
            format!(
                "{} does not exist, so this command acts as user {user}, who owns {}; run the node as {user}, or \
                 change the owner of its data directory with `chown -R`",
                dir.display(),
                existing.display()
            )
        }));
    };
    Ok(Some(format!(
        "{} belongs to user {user}, but new files will belong to root, because {obstacle}; to run the node as \
         {user}, first run `{}`",
        existing.display(),
        chown_command(about.uid(), group_of(&about), dir)
    )))
}

/// Returns the group of a directory. After `chown USER DIR` that is still root's, so the user's own group replaces it.
fn group_of(about: &Metadata) -> u32 {
    let primary = || field_in("/etc/passwd", about.uid(), 3)?.parse().ok();
    if about.gid() == 0 { primary().unwrap_or(0) } else { about.gid() }
}

/// Changes to the user and group that own `existing`. Returns the reason if the process stays root instead.
fn switch_user(existing: &Path, dir: &Path, about: &Metadata) -> io::Result<Option<String>> {
    let (uid, gid) = (Uid::from_raw(about.uid()), Gid::from_raw(group_of(about)));
    let (real_uid, real_gid, effective_gid, groups) = (getuid(), getgid(), getegid(), getgroups()?);
    if let Err(error) = set_thread_groups(&[]) {
        return Ok(Some(cannot_switch(error)));
    }
    // The saved user id stays root until the owner's access has been checked.
    let obstacle = match set_thread_res_gid(gid, gid, gid).and_then(|()| set_thread_res_uid(uid, uid, Uid::ROOT)) {
        Err(error) => Some(cannot_switch(error)),
        Ok(()) => {
            let denied = is_denied(existing, true).then(|| existing.to_path_buf()).or_else(|| first_denied(dir));
            denied.map(|path| format!("that user has no access to {}", path.display()))
        }
    };
    if obstacle.is_none() {
        set_thread_res_uid(uid, uid, uid)?;
    } else {
        set_thread_res_uid(real_uid, Uid::ROOT, Uid::ROOT)?;
        set_thread_res_gid(real_gid, effective_gid, effective_gid)?;
        set_thread_groups(&groups)?;
    }
    Ok(obstacle)
}

fn cannot_switch(error: Errno) -> String {
    format!("this process cannot change its user: {}", Cause(&error.into()))
}

/// Adds the cause to a permission error, if the cause is that files in `dir` belong to another user.
pub(crate) fn explain(failure: Failure, dir: &Path) -> Failure {
    if failure.local != Some(ErrorKind::PermissionDenied) {
        return failure;
    }
    let me = geteuid().as_raw();
    let owner_of = |path: &Path| fs::metadata(path).ok().map(|about| about.uid());
    let denied = first_denied(dir).and_then(|path| Some((owner_of(&path)?, path)));
    let Some((owner, path)) = denied.filter(|(owner, _)| *owner != me) else { return failure };
    let (owner, user) = (user_name(owner), user_name(me));
    let cause = format!("{} belongs to user {owner}, but cairnd runs as user {user}", path.display());
    let chown = chown_command(me, getegid().as_raw(), dir);
    let hint = match owner_of(dir) == Some(me) {
        true => format!("run `{chown}` as root, then start the node again"),
        false => format!("start cairnd as user {owner}, or run `{chown}` as root"),
    };
    Failure { message: format!("{}; {cause}", failure.message), ..failure }.hint(hint)
}

/// Returns the first part of the data directory that this user cannot use as a node must.
fn first_denied(dir: &Path) -> Option<PathBuf> {
    let log = fs::read_dir(dir.join("log")).into_iter().flatten().flatten();
    let log_files = log.map(|entry| entry.path()).filter(|path| path.is_file());
    let shards = (0..=u8::MAX).map(|number| dir.join(format!("segments/{number:02x}")));
    let mut written =
        [dir.to_path_buf()].into_iter().chain(WRITTEN.map(|name| dir.join(name))).chain(log_files).chain(shards);
    let unreadable = || READ.map(|name| dir.join(name)).into_iter().find(|path| is_denied(path, false));
    written.find(|path| is_denied(path, true)).or_else(unreadable)
}

/// Whether this user is denied reading `path`, or also writing it. `false` if it does not exist.
fn is_denied(path: &Path, write: bool) -> bool {
    let mut needed = Access::READ_OK;
    needed.set(Access::WRITE_OK, write);
    needed.set(Access::EXEC_OK, path.is_dir());
    access(path, needed) == Err(Errno::ACCESS)
}

fn chown_command(uid: u32, gid: u32, dir: &Path) -> String {
    format!("chown -R {}:{} {}", user_name(uid), name_in("/etc/group", gid), dir.display())
}

fn user_name(uid: u32) -> String {
    name_in("/etc/passwd", uid)
}

/// Returns the name for `id` in a user or group database, or else the number.
fn name_in(file: &str, id: u32) -> String {
    field_in(file, id, 0).unwrap_or_else(|| id.to_string())
}

/// Returns a field, counted from 0, of the line for `id` in a file of `NAME:PASSWORD:ID:…` lines.
fn field_in(file: &str, id: u32, field: usize) -> Option<String> {
    let (text, id) = (fs::read_to_string(file).unwrap_or_default(), id.to_string());
    let line = text.lines().find(|line| line.split(':').nth(2) == Some(id.as_str()));
    line?.split(':').nth(field).map(str::to_owned)
}
