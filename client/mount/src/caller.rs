//! The thread that has sent a request, and the identity with which a serving thread acts for it.
//!
//! The kernel has checked the permissions before a request arrives. The file system below still needs the caller's
//! identity: it determines the owner and mode of new entries, quotas, reserved blocks, and the loss of set-id bits.
//! All settings here belong to one thread, so the agent's children do not inherit them.

use std::cell::Cell;
use std::sync::LazyLock;
use std::{io, thread};

use cairn_store::proc::{self, Process};
use fuser::Request;
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use rustix::fs::Mode;
use rustix::thread::{
    CapabilitySet, CapabilitySets, UnshareFlags, capabilities, set_capabilities, set_thread_groups,
};

/// The agent's capabilities, if they suffice to act for other users.
static PRIVILEGES: LazyLock<Option<CapabilitySets>> = LazyLock::new(|| {
    let needed = CapabilitySet::SETUID | CapabilitySet::SETGID | CapabilitySet::DAC_OVERRIDE;
    capabilities(None).ok().filter(|sets| sets.effective.contains(needed))
});

thread_local! {
    static IDENTITY: Cell<Option<Identity>> = const { Cell::new(None) };
    /// `None` while the thread shares the umask of the process.
    static UMASK: Cell<Option<u32>> = const { Cell::new(None) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Identity {
    uid: u32,
    gid: u32,
    keeps_set_id: bool,
}

/// The sender of a request.
#[derive(Clone, Copy)]
pub(super) struct Caller {
    identity: Identity,
    thread: u32,
}

impl Caller {
    pub(super) fn of(request: &Request) -> Self {
        // Only idmapped mounts lack the ids, and this file system does not allow those.
        let uid = request.uid().unwrap_or(u32::MAX);
        let gid = request.gid().unwrap_or(u32::MAX);
        Self { identity: Identity { uid, gid, keeps_set_id: uid == 0 }, thread: request.pid() }
    }

    /// Returns the agent's own identity, for requests that the kernel sends by itself.
    pub(super) fn agent() -> Self {
        let identity =
            Identity { uid: Uid::effective().as_raw(), gid: Gid::effective().as_raw(), keeps_set_id: true };
        Self { identity, thread: 0 }
    }

    /// Returns whether the caller may change the mode of a file that belongs to `owner`.
    pub(super) fn may_change_mode(self, owner: u32) -> bool {
        self.identity.uid == owner || self.identity.uid == 0
    }

    /// Returns the mode of a new entry. If the entry will belong to the agent's user in place of the caller, the caller
    /// must not give it set-id bits.
    pub(super) fn restrict(self, mode: u32) -> u32 {
        let is_owner = can_switch_users() || self.identity.uid == Uid::effective().as_raw();
        if is_owner { mode } else { mode & !(libc::S_ISUID | libc::S_ISGID) }
    }

    /// Sets whether set-id bits survive the operation, for requests in which the kernel has decided that.
    pub(super) fn keeping_set_id(mut self, keep: bool) -> Self {
        self.identity.keeps_set_id = keep;
        self
    }

    /// Lets the set-group-id bit survive if `gid` is a supplementary group of the caller. Requests omit those.
    pub(super) fn keeping_set_id_in(self, gid: u32) -> Self {
        let is_member = || values(&status(self.thread), "Groups").any(|group| group.parse() == Ok(gid));
        self.keeping_set_id(self.identity.keeps_set_id || is_member())
    }

    /// Gives the current thread the caller's identity until the next call.
    pub(super) fn assume(self) -> io::Result<()> {
        let Some(mut sets) = *PRIVILEGES else { return Ok(()) };
        if IDENTITY.get() == Some(self.identity) {
            return Ok(());
        }
        if IDENTITY.take().is_none() {
            // A user namespace may forbid this.
            let _ = set_thread_groups(&[]);
        }
        let uid = Uid::from_raw(self.identity.uid);
        let gid = Gid::from_raw(self.identity.gid);
        setfsgid(gid);
        setfsuid(uid);
        if !uid.is_root() {
            sets.effective.remove(CapabilitySet::SYS_RESOURCE);
        }
        if !self.identity.keeps_set_id {
            sets.effective.remove(CapabilitySet::FSETID);
        }
        set_capabilities(None, sets)?;
        // Both calls report no errors, only the previous value.
        if setfsgid(gid) != gid || setfsuid(uid) != uid {
            return Err(rustix::io::Errno::PERM.into());
        }
        IDENTITY.set(Some(self.identity));
        Ok(())
    }
}

/// Returns whether the agent can serve other users, and open files whatever their mode is.
pub(super) fn can_switch_users() -> bool {
    PRIVILEGES.is_some()
}

/// Sets the umask of the current thread only. The file system below ignores it under a default ACL.
pub(super) fn set_umask(umask: u32) -> io::Result<()> {
    if UMASK.get().is_none() {
        #[allow(deprecated, reason = "the function is unsound only with the flag FILES")]
        rustix::thread::unshare(UnshareFlags::FS)?;
    }
    if UMASK.replace(Some(umask)) != Some(umask) {
        rustix::process::umask(Mode::from_raw_mode(umask));
    }
    Ok(())
}

/// Checks that no sandbox prevents a thread from having its own umask.
pub(super) fn check() -> io::Result<()> {
    thread::Builder::new().spawn(|| set_umask(0))?.join().unwrap_or_else(|_| Err(io::ErrorKind::Other.into()))
}

/// Returns whether SIGKILL is pending for `thread`. The kernel also sets it for other fatal signals, and when another
/// thread ends the process.
pub(super) fn is_being_killed(thread: u32) -> bool {
    has_pending_kill(&status(thread))
}

fn has_pending_kill(status: &str) -> bool {
    let mut masks = values(status, "SigPnd").chain(values(status, "ShdPnd"));
    masks.any(|mask| u128::from_str_radix(mask, 16).is_ok_and(|mask| mask & (1 << (libc::SIGKILL - 1)) != 0))
}

fn status(thread: u32) -> String {
    Process::of(thread).read("status").unwrap_or_default()
}

fn values<'a>(status: &'a str, key: &str) -> impl Iterator<Item = &'a str> {
    proc::field(status, key).unwrap_or_default().split_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sigkill_counts_as_a_kill() {
        assert!(has_pending_kill("SigPnd:\t0000000000000100\nShdPnd:\t0000000000004000\n"));
        assert!(has_pending_kill("SigPnd:\t0000000000000000\nShdPnd:\t0000000000000100\n"));
        assert!(!has_pending_kill("SigPnd:\tfffffffffffffeff\nSigBlk:\t0000000000000100\n"));
        assert!(!has_pending_kill(""));
    }

    #[test]
    fn the_umask_of_a_serving_thread_does_not_reach_the_process() {
        thread::spawn(|| set_umask(0o751)).join().unwrap().ok();
        assert_ne!(values(&status(std::process::id()), "Umask").next().unwrap(), "0751");
    }
}
