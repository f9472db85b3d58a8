//! Unsaved changes: how long one has waited and why, for the user and for the agent's node.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::status_file::overdue_after;
use cairn_store::segment::Version;

use super::action::Topic;
use super::context::Context;
use super::proof::{Proof, Prover};

/// Maximum interval between reports of an overdue change. The interval doubles after each report.
const REPORT_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of distinct error codes that are counted.
const CODES_MAX: usize = 16;

/// Tracks how long a change has been unsaved, and why.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    saved_at: Option<Duration>,
    since: Option<Duration>,
    reason: String,
    failures: BTreeMap<String, u64>,
    /// Time of the next report of the unsaved change, and the intervals between the later ones.
    report: Option<(Duration, Backoff)>,
    pub(super) prover: Prover,
}

/// An agent's status for its node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// The last time at which the newest version matched the path.
    pub saved_at: Option<Duration>,
    /// Time since which a change has been unsaved. `None` if every change is saved.
    pub unsaved_since: Option<Duration>,
    /// The reason why the change is unsaved.
    pub reason: Option<String>,
    /// Number of failed saves by error code.
    pub failures: BTreeMap<String, u64>,
    /// The newest evidence that writes are saved. `None` if it is unknown which are.
    pub proof: Option<Proof>,
}

impl Changes {
    pub(super) fn status(&self) -> Status {
        Status {
            saved_at: self.saved_at,
            unsaved_since: self.since,
            reason: self.since.map(|_| self.reason.clone()),
            failures: self.failures.clone(),
            proof: self.prover.newest(),
        }
    }

    /// Returns the time of the next report.
    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.report.map(|(at, _)| at)
    }

    /// Returns whether a change that is noticed now, or was noticed earlier, will be overdue after `margin`.
    pub(super) fn is_overdue_in(&self, context: &Context<'_>, margin: Duration) -> bool {
        let waited = context.now.saturating_sub(self.since.unwrap_or(context.now)) + margin;
        context.settings.every.is_none_or(|every| waited >= overdue_after(every))
    }

    pub(super) fn clear(&mut self, now: Duration) {
        (self.saved_at, self.since, self.report) = (Some(now), None, None);
    }

    pub(super) fn hold(&mut self, context: &Context<'_>, why: &str) {
        why.clone_into(&mut self.reason);
        if self.since.is_none() {
            self.since = Some(context.now);
            let first = context.settings.every.map(overdue_after);
            self.report = first.map(|first| (context.now + first, Backoff::doubling(first, REPORT_MAX.max(first))));
        }
    }

    pub(super) fn fail(&mut self, context: &Context<'_>, fault: &Fault) {
        self.hold(context, &fault.to_string());
        if self.failures.len() < CODES_MAX || self.failures.contains_key(&fault.code()) {
            *self.failures.entry(fault.code()).or_default() += 1;
        }
    }

    /// Reports an overdue change, at increasing intervals.
    pub(super) fn report(&mut self, context: &mut Context<'_>, version: Option<Version>) {
        let (Some(since), Some((at, mut intervals))) = (self.since, self.report) else { return };
        if at <= context.now {
            let next = context.now + intervals.next_delay();
            self.report = Some((next, intervals));
            let span = Duration::from_secs(context.now.saturating_sub(since).as_secs());
            let text = format!("the state was not saved for {}: {}", humantime::format_duration(span), self.reason);
            context.say(Topic::SaveFailed, version, text);
        }
    }
}
