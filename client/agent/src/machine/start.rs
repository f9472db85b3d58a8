//! The decision at a start: which files the command runs on.
//!
//! The driver collects the [`Facts`], and [`decide`] turns them into a [`Here`], on which the phases act. That holds for
//! `cairn run`, for a cluster manager and for volumes. `start/cases.txt` has an example of each result.
//!
//! A history that was imported from a bucket has new epochs, so `import` first translates the mark.

mod import;
#[cfg(test)]
mod tests;

use cairn_store::digest::Digest;

use super::event::{Here, Print, Seen};
use super::mark::{Held, Mark};

pub use import::Lineage;

/// The inputs of the decision.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The state at the path. `None` if there is none, or only an empty directory.
    pub files: Option<Files>,
    /// The mark beside the path. `None` if it is missing or damaged.
    pub mark: Option<&'a Mark>,
    /// The segment. `None` if the name is not registered.
    pub seen: Option<&'a Seen>,
    /// The digest of the newest version, if there is one.
    pub newest: Option<Digest>,
    /// The agent's own knowledge.
    pub agent: Circumstances,
}

/// The state at the path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Files {
    /// Its fingerprint.
    pub print: Print,
    /// Its digest. `None` if it cannot be read, or cannot match a version.
    pub digest: Option<Digest>,
    /// Whether it is a directory without a visible entry.
    pub is_bare: bool,
    /// Whether it may lack writes that a version has (R23).
    pub is_volatile: bool,
    /// Whether it is a loaded directory that has not changed since. Its digest differs from that of its version if
    /// the owners do.
    pub is_as_loaded: bool,
}

/// The facts that only the running agent has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Circumstances {
    /// The way in which a cluster manager promotes the agent, if one does.
    pub promotion: Option<Promotion>,
    /// The [`Print::content`] of the files that a command has left at an orderly stop without a lease.
    pub unsaved_stop: Option<u64>,
    /// Whether an ownership with `--sync` is about to begin. It has no pin on the version from which it starts.
    pub begins_synced: bool,
}

/// A promotion by a cluster manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// The application is not running.
    Fresh,
    /// Only the previous agent was killed, and the application may still run on the files.
    Resumed,
}

/// Decides what the state at the path is. The first rule that matches wins.
pub fn decide(facts: &Facts<'_>) -> Here {
    let Some(files) = facts.files else { return Here::Nothing };
    if files.digest.is_some() && files.digest == facts.newest {
        return Here::Newest;
    }
    let Some(mark) = facts.mark else { return Here::Foreign };
    // The newest version is a snapshot, which is newer than these files.
    if mark.snapshot == Some(files.print.content) {
        return Here::Copy;
    }
    if mark.held == Held::Copy || facts.seen.is_some_and(|seen| !mark.is_current(seen)) {
        return if is_unchanged_version(facts, files, mark) { Here::Copy } else { Here::Outdated };
    }
    if facts.newest.is_some() && is_unfit(facts, files, mark) {
        return Here::Outdated;
    }
    own_files(facts, files, mark)
}

/// Returns whether a version has had exactly these files, so that they can be replaced without a copy.
fn is_unchanged_version(facts: &Facts<'_>, files: Files, mark: &Mark) -> bool {
    let has_loaded_digest = files.digest.is_some() && files.digest == mark.digest;
    let is_loaded = mark.held == Held::Copy && (has_loaded_digest || files.is_as_loaded);
    is_loaded || facts.seen.is_some_and(|seen| mark.is_saved(files.print, seen))
}

/// Returns whether the newest version is better than the files of the last ownership.
fn is_unfit(facts: &Facts<'_>, files: Files, mark: &Mark) -> bool {
    // `rm -r DIR/*` leaves the hidden files.
    let is_emptied =
        files.is_bare && mark.left.is_some_and(|left| left.content != files.print.content && !left.is_bare);
    // A cluster manager's application is never started on the files of a crash.
    let is_promoted_afresh = facts.agent.promotion == Some(Promotion::Fresh);
    is_emptied || files.is_volatile || is_promoted_afresh
}

/// Describes files that continue.
fn own_files(facts: &Facts<'_>, files: Files, mark: &Mark) -> Here {
    let Circumstances { promotion, unsaved_stop, begins_synced } = facts.agent;
    let has_version = facts.newest.is_some();
    if promotion.is_some() {
        return Here::ours(None);
    }
    if has_version && mark.left.is_some_and(|left| left.content != files.print.content) {
        return Here::EDITED;
    }
    let has_crashed = mark.held == Held::Running;
    if has_crashed && unsaved_stop == Some(files.print.content) {
        return Here::Ours { doubtful: None, is_edited: false, is_stopped: true };
    }
    // Without a saved stop, an edit cannot be ruled out. In the other modes, the base's pin covers that case.
    if begins_synced && mark.left.is_none() {
        return Here::EDITED;
    }
    Here::Ours {
        doubtful: has_crashed.then_some(files.print),
        // Without a saved stop, the command or a person may have removed the visible entries.
        is_edited: has_version && files.is_bare && mark.left.is_none(),
        is_stopped: false,
    }
}

impl Here {
    /// Returns the decision once a claim has registered the name. A version that has appeared meanwhile takes precedence,
    /// because the decision was made without it (R3).
    pub(super) fn after_registration(self, has_version: bool) -> Self {
        match self {
            Self::Ours { .. } if has_version => Self::Outdated,
            here => here,
        }
    }
}
