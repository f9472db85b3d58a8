//! The decision at a start: which files the command runs on.
//!
//! The driver collects the [`Facts`], and [`decide`] turns them into a [`Here`], on which the phases act. That holds for
//! `cairn run`, for a cluster manager and for volumes. `start/cases.txt` has an example of each result.
//!
//! Local files continue only if both parts of the mark allow it (R28). Its epoch shows that no other node has owned the
//! name since, and its [`Ancestry`](super::Ancestry) that the files have not missed a version. A history that was imported
//! from a bucket has new epochs, so `import` first translates the mark.

mod import;
#[cfg(test)]
mod tests;

use cairn_store::digest::Digest;
use cairn_store::id::ClusterId;
use cairn_store::safety::Cause;

use super::ancestry::{Descent, Head};
use super::event::{Here, Print, Refusal, Seen};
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
    /// The newest version, if there is one.
    pub head: Option<Head>,
    /// The agent's cluster.
    pub cluster: ClusterId,
    /// Whether the path no longer leads to the files beside the mark.
    pub is_covered: bool,
    /// Whether the cluster of an [`Orphan::OtherCluster`] still replies.
    pub is_other_cluster_alive: bool,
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
    /// Its [`Outline::directory`](super::Outline::directory).
    pub directory: Option<u64>,
    /// Whether it is a directory without a visible entry.
    pub is_bare: bool,
    /// Whether it may lack writes that a version has (R23).
    pub is_volatile: bool,
    /// Whether it was loaded, and no process has changed it since. Its digest differs from that of its version if the
    /// owners do, or if the disk has damaged it.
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
    /// Whether the agent starts the command without being asked, whenever the name is free.
    pub is_standby: bool,
    /// Whether an [`Orphan`] may become the first version.
    pub accepts_orphans: bool,
}

/// The origin of files that may be outdated, although the name has no version to compare them with. They are a standby's
/// copy or the remains of a crash, so a later run may have followed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Orphan {
    /// A registration of this cluster that was removed.
    NameRemoved,
    /// Another cluster.
    OtherCluster,
}

/// A promotion by a cluster manager.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promotion {
    /// The application is not running.
    Fresh,
    /// Only the previous agent was killed, and the application may still run on the files.
    Resumed,
}

impl Facts<'_> {
    /// Returns the origin of the files, if they are orphaned.
    pub fn orphan(&self) -> Option<Orphan> {
        let mark = self.mark.filter(|_| self.files.is_some() && self.head.is_none())?;
        let ancestry = mark.ancestry.as_ref().filter(|ancestry| ancestry.has_had_version())?;
        let has_stopped_cleanly = mark.held == Held::Finished || mark.held == Held::Running && mark.left.is_some();
        if has_stopped_cleanly || self.seen.is_some_and(|seen| ancestry.is_of(seen.segment)) {
            return None;
        }
        Some(if ancestry.cluster.id == self.cluster { Orphan::NameRemoved } else { Orphan::OtherCluster })
    }
}

/// Decides what the state at the path is. The first rule that matches wins.
pub fn decide(facts: &Facts<'_>) -> Here {
    if let Some(refusal) = refusal(facts) {
        return Here::Refused(refusal);
    }
    let Some(files) = facts.files else { return Here::Nothing };
    if facts.head.is_some_and(|head| Some(head.digest) == files.digest) {
        return Here::Newest;
    }
    let Some(mark) = facts.mark else { return Here::Foreign };
    // The newest version is a snapshot, which is newer than these files.
    if mark.snapshot == Some(files.print.content) {
        return Here::Copy;
    }
    let descent = match (facts.head, &mark.ancestry) {
        (None, _) => Descent::Proven,
        (Some(_), None) => Descent::Unknown,
        (Some(head), Some(ancestry)) => ancestry.descent(&head, files.directory),
    };
    let has_had_other_owner = facts.seen.is_some_and(|seen| !mark.is_current(seen));
    if mark.held == Held::Copy || has_had_other_owner || descent == Descent::Disproven {
        return if is_unchanged_version(facts, files, mark) { Here::Copy } else { Here::Outdated };
    }
    if facts.head.is_some() && is_unfit(facts, files, mark) {
        return Here::Outdated;
    }
    own_files(facts, files, mark, descent)
}

fn refusal(facts: &Facts<'_>) -> Option<Refusal> {
    if facts.is_covered {
        return Some(Refusal::Covered);
    }
    match facts.orphan().filter(|_| !facts.agent.accepts_orphans)? {
        Orphan::NameRemoved => facts.agent.is_standby.then_some(Refusal::NameRemoved),
        Orphan::OtherCluster => facts.is_other_cluster_alive.then_some(Refusal::OtherCluster),
    }
}

/// Returns whether a version has had exactly these files, so that they can be replaced without a copy.
fn is_unchanged_version(facts: &Facts<'_>, files: Files, mark: &Mark) -> bool {
    let has_loaded_digest = files.digest.is_some() && files.digest == mark.digest;
    let is_loaded = mark.held == Held::Copy && (has_loaded_digest || files.is_as_loaded);
    is_loaded || facts.seen.is_some_and(|seen| mark.is_saved(files.print, seen))
}

/// Returns whether the newest version is better than the files of the last ownership.
fn is_unfit(facts: &Facts<'_>, files: Files, mark: &Mark) -> bool {
    let had_visible_entries = match mark.left {
        Some(left) => left.content != files.print.content && !left.is_bare,
        None => mark.ancestry.as_ref().is_some_and(|ancestry| ancestry.outline.has_visible),
    };
    // `rm -r DIR/*` leaves the hidden files.
    let is_emptied = files.is_bare && had_visible_entries;
    // A cluster manager's application is never started on the files of a crash.
    let is_promoted_afresh = facts.agent.promotion == Some(Promotion::Fresh);
    is_emptied || files.is_volatile || is_promoted_afresh
}

/// Describes files that continue.
fn own_files(facts: &Facts<'_>, files: Files, mark: &Mark, descent: Descent) -> Here {
    let Circumstances { promotion, unsaved_stop, begins_synced, .. } = facts.agent;
    let has_version = facts.head.is_some();
    let has_crashed = mark.held == Held::Running;
    let unless_proven = |is_proven: bool| (has_version && !is_proven).then_some(Cause::UnknownDescent);
    let safeguard = unless_proven(descent == Descent::Proven);
    if promotion.is_some() {
        return Here::Ours { doubtful: None, is_stopped: false, safeguard };
    }
    if has_version && mark.left.is_some_and(|left| left.content != files.print.content) {
        return Here::Ours { doubtful: None, is_stopped: false, safeguard: Some(Cause::Changed) };
    }
    if has_crashed && unsaved_stop == Some(files.print.content) {
        return Here::Ours { doubtful: None, is_stopped: true, safeguard };
    }
    // Without a saved stop, an edit cannot be ruled out, and no pin of the base follows.
    if begins_synced && mark.left.is_none() {
        return Here::Ours { doubtful: None, is_stopped: false, safeguard: unless_proven(false) };
    }
    // The mark may not know that the newest version has visible entries.
    let may_be_emptied = files.is_bare && mark.left.is_none();
    // Without a fingerprint, a backup that was copied over the files looks like the command's last writes.
    let unless_left = (has_version && mark.left.is_none()).then_some(Cause::Crashed);
    Here::Ours {
        doubtful: has_crashed.then_some(files.print),
        is_stopped: false,
        safeguard: safeguard.or(unless_proven(!may_be_emptied)).or(unless_left),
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
