//! Selects the versions that the agent pins, so that a known good version is always retained.
//!
//! - *proven*: a command started from it, or wrote it, and then ran well for [`STEADY`].
//! - *nominee*: a recent version of the running command, which is about to replace the proven one.
//! - *base*: the running command started from it. It may still become proven.
//! - *whole*: the newest version saved while no process had the file open for writing. It is pinned while newer
//!   versions are cuts or may be partially written, until one of them is proven.
//! - *before the crash*: the last version that the command is known to have worked with. The states of a crash loop
//!   would otherwise displace it.
//! - *skipped*: the agent rolled back past it, because the command kept failing.
//! - *before an edit*: the newest version when the state was changed during a stop, in a cluster without safety pins.
//!   A command that runs well does not show that the change was intended, so only later edits and later owners remove
//!   this pin.
//! - *inherited*: pinned for an earlier ownership or run, and kept until a command has run successfully since. Newer
//!   versions may be partially written.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::safety::Cause;
use cairn_store::segment::Version;

use super::action::Action;
use super::context::Context;
use super::settings::Capture;

/// Run time after which a command counts as stable: its version is good, and earlier failures are forgotten.
pub(super) const STEADY: Duration = Duration::from_secs(60);

/// Maximum number of inherited pins. The oldest are kept, because partially written versions are the newest.
const INHERITED_MAX: usize = 2;
/// Number of edits whose previous versions stay pinned.
const EDITS_MAX: usize = 2;

/// The versions that should be pinned, and those that are.
#[derive(Clone, Debug, Default)]
pub(super) struct Good {
    /// Whether the agent never goes back, and so pins only the versions before edits.
    needs_none: bool,
    proven: Option<Version>,
    nominee: Option<Version>,
    base: Option<Version>,
    /// Whether the command started from exactly that version.
    exact: bool,
    whole: Option<Version>,
    before_crash: Option<Version>,
    skipped: Option<Version>,
    inherited: BTreeSet<Version>,
    before_edits: BTreeSet<Version>,
    /// The safety pin that must precede the next version.
    due: Option<(Version, Cause)>,
    /// The version whose ordinary pin replaces that safety pin, until the command starts.
    substitute: Option<Version>,
    /// Whether a version that may be partially written is being saved, or was saved after `whole`.
    unfinished: bool,
    /// The base when this ownership first saved such a version.
    before_unfinished: Option<Version>,
    /// Pinned by this agent.
    own: BTreeSet<Version>,
    /// Possibly pinned by this agent: the request has had no reply.
    asked: BTreeSet<Version>,
    /// Whether the pending pin is being requested for the first time.
    first: bool,
    /// Pinned by another user: never removed.
    others: BTreeSet<Version>,
}

impl Good {
    /// Restores the pins recorded in the mark.
    pub(super) fn new(context: &Context<'_>) -> Self {
        let none = Self { needs_none: context.settings.capture == Capture::Sync, ..Self::default() };
        let Some(mark) = &context.memory.mark else { return none };
        let base = mark.base.filter(|base| mark.pins.contains(base));
        let before_edits = &mark.before_edits & &mark.pins;
        let inherited = mark.pins.difference(&before_edits).take(INHERITED_MAX).copied().chain(base).collect();
        Self {
            proven: mark.good,
            base,
            unfinished: base.is_some(),
            before_edits,
            inherited,
            asked: mark.pins.clone(),
            ..none
        }
    }

    /// Writes the pins into the mark, with the roles that the next ownership or agent must know.
    pub(super) fn record(&self, context: &mut Context<'_>) {
        if let Some(mark) = &mut context.memory.mark {
            mark.pins = self.own();
            mark.good = self.proven.max(self.whole.filter(|_| self.unfinished));
            mark.base = self.base.filter(|_| self.unfinished && self.whole.is_none() && !self.needs_none);
            mark.before_edits.clone_from(&self.before_edits);
        }
        context.write();
    }

    /// Keeps `head`, on which the files of an earlier run are based, until a command has run well.
    pub(super) fn inherit(&mut self, head: Option<Version>) {
        self.base = self.base.or(head);
        self.inherited.extend(head);
    }

    /// Keeps `head`, because files that may not continue it are about to follow it. The pin precedes both the next save
    /// and the start of the command. It has no effect if those files turn out to have the bytes of `head`.
    pub(super) fn expect_change(&mut self, head: Version, cause: Cause) {
        self.due = self.due.max(Some((head, cause)));
    }

    /// Returns the action that sets that pin, unless it is set.
    pub(super) fn safeguard(&self) -> Option<Action> {
        let substitute = || self.substitute.filter(|version| self.is_missing(*version)).map(Action::Pin);
        self.due.map(|(head, cause)| Action::Safeguard(head, cause)).or_else(substitute)
    }

    /// Records the reply to the request for a safety pin. A crash gets no substitute, which would displace that of an edit.
    pub(super) fn safeguarded(&mut self, is_set: bool) {
        if let Some((head, _)) = self.due.take().filter(|(_, cause)| !is_set && *cause != Cause::Crashed) {
            self.substitute = Some(head);
            self.before_edits.insert(head);
        }
    }

    /// Records that the cluster refuses the substitute too.
    pub(super) fn give_up_safeguard(&mut self) {
        if let Some(version) = self.substitute {
            self.leave(version);
        }
    }

    /// Records that the command starts, from exactly the version `at_path` if there is one. Returns whether a substitute
    /// was needed.
    pub(super) fn end_change(&mut self, at_path: Option<Version>) -> bool {
        let Some(head) = self.substitute.take() else { return false };
        let next = at_path.unwrap_or(head.next());
        self.before_edits = self.before_edits.range(..next).rev().take(EDITS_MAX).copied().collect();
        true
    }

    fn is_missing(&self, version: Version) -> bool {
        !self.own.contains(&version) && !self.others.contains(&version)
    }

    /// Returns the pins that are or may be this agent's.
    fn own(&self) -> BTreeSet<Version> {
        self.own.union(&self.asked).copied().collect()
    }

    /// Records that a command starts from this version or, unless `exact`, from a state that has changed since.
    pub(super) fn set_base(&mut self, version: Option<Version>, exact: bool) {
        let is_first = self.inherited.is_empty() || self.base == self.before_unfinished;
        if exact && self.unfinished && self.whole.is_none() && is_first {
            // The earlier base is the last version that is not a cut.
            self.inherited.extend(self.base.filter(|base| Some(*base) < version));
        }
        if exact || self.base.is_none() {
            self.base = version;
        }
        self.exact = exact;
        self.nominee = None;
    }

    /// Records that the command has run successfully for [`STEADY`]. Returns whether that proves a version.
    pub(super) fn prove(&mut self) -> bool {
        if self.exact {
            self.proven = self.base.max(self.proven);
            self.whole = self.whole.filter(|whole| Some(*whole) >= self.base);
        }
        self.base = None;
        self.before_crash = None;
        self.skipped = None;
        self.inherited.clear();
        self.before_unfinished = None;
        self.exact
    }

    /// Chooses the successor of the proven version: `head` if its open files `are_in_use` like those of a database, and
    /// otherwise the last whole version.
    pub(super) fn nominate(&mut self, head: Option<Version>, are_in_use: bool) {
        let nominee = if are_in_use { head } else { self.whole };
        self.nominee = nominee.filter(|version| Some(*version) > self.proven);
    }

    /// Replaces the proven version by the nominee. Returns whether there was one.
    pub(super) fn promote(&mut self) -> bool {
        let Some(nominee) = self.nominee.take() else { return false };
        self.proven = Some(nominee);
        self.whole = self.whole.filter(|whole| *whole >= nominee);
        self.others.retain(|version| *version >= nominee);
        true
    }

    /// Returns the oldest version that should be pinned.
    pub(super) fn oldest(&self) -> Option<Version> {
        self.wanted().first().copied()
    }

    /// Records that the agent rolled back past this version.
    pub(super) fn skip(&mut self, version: Option<Version>) {
        self.skipped = version;
    }

    /// Records that the state of a crash is about to follow `head`. Unless the command was running when `head` was
    /// saved, that version may itself be the cause, so the one before it is kept as well.
    pub(super) fn expect_crash(&mut self, head: Option<Version>, was_running: bool) {
        let before = head.and_then(|head| head.0.checked_sub(1)).filter(|number| *number > 0).map(Version);
        self.before_crash = if was_running { head } else { self.before_crash.or(before) };
    }

    /// Records that the command cannot start from the last whole version.
    pub(super) fn forget_whole(&mut self) {
        self.whole = None;
    }

    /// Records that the next version may be partially written.
    pub(super) fn expect_unfinished(&mut self) {
        self.unfinished = true;
        self.before_unfinished = self.before_unfinished.or(self.base);
    }

    /// Records a version that was saved while no process had the file open for writing.
    pub(super) fn set_whole(&mut self, version: Version) {
        self.whole = Some(version);
        self.unfinished = false;
    }

    /// Records that a pin is about to be requested.
    pub(super) fn ask(&mut self, version: Version) {
        self.first = self.asked.insert(version);
    }

    /// Records the reply to a pin request. An earlier request whose reply was lost may have set the pin.
    pub(super) fn pinned(&mut self, version: Version, own: bool) {
        if own || !self.first {
            self.asked.remove(&version);
            self.own.insert(version);
        } else {
            self.leave(version);
        }
    }

    /// Records that the pin of this version is not this agent's, or that there is none.
    pub(super) fn leave(&mut self, version: Version) {
        self.asked.remove(&version);
        self.others.insert(version);
    }

    /// Records that a pin was removed.
    pub(super) fn unpinned(&mut self, version: Version) {
        self.own.remove(&version);
        self.asked.remove(&version);
    }

    /// Returns the action that adds a missing pin or removes one that is no longer needed.
    pub(super) fn next(&self) -> Option<Action> {
        let wanted = self.wanted();
        let missing = wanted.iter().find(|version| self.is_missing(**version));
        let needless = || self.own().into_iter().find(|version| !wanted.contains(version));
        self.safeguard().or(missing.map(|version| Action::Pin(*version))).or_else(|| needless().map(Action::Unpin))
    }

    fn wanted(&self) -> BTreeSet<Version> {
        &self.fall_backs() | &self.before_edits
    }

    /// Returns the versions to which a failing command may have to go back.
    fn fall_backs(&self) -> BTreeSet<Version> {
        let whole = self.whole.filter(|_| self.unfinished);
        let present = [self.proven, self.base, self.before_crash, self.skipped, whole].into_iter().flatten();
        present.chain(self.nominee).chain(self.inherited.iter().copied()).filter(|_| !self.needs_none).collect()
    }

    /// Returns a pin that a non-owner can remove because another node has pinned a newer version. The newer version
    /// may still prove to be partially written.
    pub(super) fn outdated(own: &BTreeSet<Version>, pinned: &BTreeSet<Version>) -> Option<Version> {
        own.iter().copied().find(|version| pinned.last() > Some(version))
    }
}
