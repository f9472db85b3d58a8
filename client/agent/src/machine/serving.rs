//! Decides when an application that serves no clients should leave this machine (R29).
//!
//! The host reports a [`Disruption`]. If a move could end it, and it lasts, the agent asks for a [`Relocation`], which
//! needs a standby that is better off. A disruption is no failure of the command, so it never leads to an older version.
//!
//! Only a link can be checked without running the application. After any other disruption, the machine has *given up*,
//! and the application returns to it only after it has served for an hour. A fault that all machines share thus costs one
//! move for each standby.

use std::time::Duration;

use cairn_client_protocol::api::apps::{Disruption, DisruptionKind};
use cairn_client_protocol::backoff::Backoff;

use super::event::{Event, Order, Task};
use super::settings::Settings;

/// Time for which the link must be down before a move.
const LINK_DOWN_MAX: Duration = Duration::from_secs(10);
/// Time for which a container must keep crashing or be unhealthy before a move.
const FAULT_MAX: Duration = Duration::from_secs(30);
/// Time of service that shows an earlier fault to be over. A fault that appears some minutes after each start must not.
const SERVED_AFTER: Duration = Duration::from_secs(3600);
/// Number of consecutive moves that may fail, or return to this machine.
const ATTEMPTS_MAX: u32 = 3;
/// Delays after each of them, because it has interrupted the application for nothing.
const ATTEMPT_BACKOFF: Backoff = Backoff::doubling(Duration::from_secs(60), Duration::from_secs(600));

/// A request to hand the name to a standby that is better off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Relocation {
    /// The earliest time.
    pub at: Duration,
    /// Whether the application itself fails, and not the machine's link.
    pub is_application_at_fault: bool,
}

/// The command's service to its clients.
#[derive(Debug)]
pub(super) struct Serving {
    /// The host's finding, and the time since which it has had that kind.
    found: Option<(Disruption, Duration)>,
    /// The last error of a `--health` that has not passed within `--health-start`. It outlasts restarts.
    overdue_check: Option<String>,
    /// The time from which `--health-start` counts for the check itself. An engine may take long to report the start.
    launched_at: Duration,
    /// The start of the command, or the end of its last freeze.
    resumed_at: Duration,
    is_frozen: bool,
    /// Whether `--health` has passed in this run.
    has_passed: bool,
    /// Time since which nothing has been wrong.
    well_since: Option<Duration>,
    attempts: u32,
    next_attempt: (Duration, Backoff),
}

impl Default for Serving {
    fn default() -> Self {
        Self {
            found: None,
            overdue_check: None,
            launched_at: Duration::ZERO,
            resumed_at: Duration::ZERO,
            is_frozen: false,
            has_passed: false,
            well_since: None,
            attempts: 0,
            next_attempt: (Duration::ZERO, ATTEMPT_BACKOFF),
        }
    }
}

impl Serving {
    /// Records an event, before the phase handles it.
    pub(super) fn record(&mut self, now: Duration, settings: &Settings, event: &Event) {
        let has_moved = matches!(event, Event::Seen(Some(seen), _) if seen.lease.is_some() && !seen.ours);
        if has_moved || self.has_served(now) {
            (self.attempts, self.next_attempt) = (0, (Duration::ZERO, ATTEMPT_BACKOFF));
        }
        match event {
            Event::Claimed { .. } => (self.well_since, self.found, self.overdue_check) = (None, None, None),
            Event::Started(_) => {
                self.resumed_at = now;
                self.has_passed |= settings.health_every.is_none();
                self.begin_well(now);
            }
            Event::Ended(..) => (self.well_since, self.has_passed, self.is_frozen) = (None, false, false),
            Event::Frozen => (self.well_since, self.is_frozen) = (None, true),
            Event::Thawed => {
                (self.launched_at, self.resumed_at, self.is_frozen) = (now, now, false);
                self.begin_well(now);
            }
            Event::Checked(Ok(())) => {
                (self.has_passed, self.overdue_check) = (true, None);
                self.begin_well(now);
            }
            Event::Checked(Err(why)) => {
                self.well_since = None;
                if !self.has_passed && !self.is_frozen && self.launched_at + settings.health_start <= now {
                    self.overdue_check = Some(why.clone());
                }
            }
            Event::Disrupted(found) => {
                let kind = found.as_ref().map(|found| found.kind);
                let since = self.found.take().filter(|(before, _)| Some(before.kind) == kind).map_or(now, |it| it.1);
                (self.found, self.well_since) = (found.clone().map(|found| (found, since)), None);
                self.begin_well(now);
            }
            Event::Order(Order::Execute(Task::Relocate { .. })) => {
                self.attempts += 1;
                self.next_attempt.0 = now + self.next_attempt.1.next_delay();
            }
            _ => {}
        }
    }

    fn begin_well(&mut self, now: Duration) {
        if self.found.is_none() && self.has_passed && !self.is_frozen {
            self.well_since.get_or_insert(now);
        }
    }

    /// Records that the command is about to start.
    pub(super) fn begin_run(&mut self, now: Duration) {
        (self.launched_at, self.resumed_at) = (now, now);
    }

    /// Forgets the host's finding, which belongs to one run. Returns whether there was one.
    pub(super) fn end_run(&mut self) -> bool {
        self.found.take().is_some()
    }

    /// Returns whether the application has been serving for [`SERVED_AFTER`].
    pub(super) fn has_served(&self, now: Duration) -> bool {
        self.well_since.is_some_and(|since| since + SERVED_AFTER <= now)
    }

    /// Returns whether the package manager has stopped the application, and will start it again.
    pub(super) fn is_updating(&self) -> bool {
        self.found.as_ref().is_some_and(|(found, _)| found.kind == DisruptionKind::Update)
    }

    /// Returns the disruption to report. A frozen command is reported as such.
    pub(super) fn disruption(&self) -> Option<Disruption> {
        let overdue =
            |why| Disruption::new(DisruptionKind::NotReady, format!("its health check has not passed: {why}"));
        let found = self.found.as_ref().map(|(found, _)| found.clone());
        found.or_else(|| self.overdue_check.as_ref().map(overdue)).filter(|_| !self.is_frozen)
    }

    /// Returns the move that the disruption calls for, if any.
    pub(super) fn relocation(&self, settings: &Settings) -> Option<Relocation> {
        let may_move = settings.standby && settings.hand_over_after.is_some() && self.attempts < ATTEMPTS_MAX;
        let (found, since) = self.found.as_ref().filter(|_| may_move)?;
        let (at, is_application_at_fault) = match found.kind {
            DisruptionKind::Link => (*since + LINK_DOWN_MAX, false),
            // Containers often crash until the others have started, and a freeze fails their checks.
            DisruptionKind::Crashes | DisruptionKind::Unhealthy => {
                ((*since + FAULT_MAX).max(self.resumed_at + settings.health_start), true)
            }
            // The last save would fail, or the stop would interrupt a recovery or an update.
            DisruptionKind::Commits | DisruptionKind::NotReady | DisruptionKind::Update | DisruptionKind::Other => {
                return None;
            }
        };
        Some(Relocation { at: at.max(self.next_attempt.0), is_application_at_fault })
    }
}
