//! Counts the takeovers and restarts, and describes the last one for the user's `--notify`. No decision depends on them.

use cairn_client_protocol::api::apps::Starts;
use cairn_store::node::NodeName;
use cairn_store::segment::Epoch;

use super::action::{Action, Topic};
use super::event::{Event, Seen};
use super::mark::{Held, Mark};

/// A start that follows an interruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Incident {
    /// Whether another machine has had the name.
    pub is_takeover: bool,
    /// The node of that machine, if this agent has seen it.
    pub former: Option<NodeName>,
    /// The epoch of this ownership.
    pub epoch: Epoch,
    /// A clause such as "the command ended with code 1".
    pub cause: String,
}

/// The incidents of one agent.
#[derive(Debug, Default)]
pub(super) struct Incidents {
    pub(super) counts: Starts,
    pub(super) last: Option<Incident>,
    /// Whether the first claim follows another machine, although the cluster shows none.
    follows_other_machine: bool,
    former: Option<Ownership>,
    /// The epoch of this ownership, and whether its command has been started.
    own: (Epoch, bool),
    /// The first message about the end of this run.
    cause: Option<String>,
}

/// The last ownership that a standby has seen.
#[derive(Debug)]
struct Ownership {
    epoch: Epoch,
    is_own: bool,
    node: Option<NodeName>,
    has_run: bool,
    is_released: bool,
}

impl Incidents {
    pub(super) fn new(follows_other_machine: bool) -> Self {
        Self { follows_other_machine, ..Self::default() }
    }

    /// Records an event that a standby is about to handle.
    pub(super) fn record_on_standby(&mut self, event: &Event, mark: Option<&Mark>) {
        match event {
            Event::Seen(seen, _) => self.former = seen.as_ref().map(|seen| self.ownership(seen, mark)),
            Event::Claimed { epoch, .. } => self.record_claim(*epoch),
            _ => {}
        }
    }

    fn ownership(&self, seen: &Seen, mark: Option<&Mark>) -> Ownership {
        let known = self.former.as_ref().filter(|former| former.epoch == seen.epoch);
        let is_marked =
            mark.is_some_and(|mark| mark.epoch == seen.epoch && (mark.held != Held::Copy || mark.was_owner));
        Ownership {
            epoch: seen.epoch,
            is_own: seen.ours || seen.owner.is_none() && known.map_or(is_marked, |known| known.is_own),
            node: seen.owner.clone().or_else(|| known?.node.clone()),
            has_run: seen.head.is_some() || seen.lease.is_some() || known.is_some_and(|known| known.has_run),
            is_released: seen.owner.is_none(),
        }
    }

    fn record_claim(&mut self, epoch: Epoch) {
        (self.own, self.cause) = ((epoch, false), None);
        let follows_other_machine = std::mem::take(&mut self.follows_other_machine);
        let Some(former) = self.former.take().filter(|former| former.has_run) else { return };
        let cause = match (former.is_own, former.is_released) {
            _ if follows_other_machine => "another machine has had its history",
            (true, true) => "it had been stopped on this machine",
            (true, false) => "its agent or its lease had ended on this machine",
            (false, true) => "it was released",
            (false, false) => "its lease had expired",
        };
        let is_takeover = follows_other_machine || !former.is_own;
        self.add(Incident {
            is_takeover,
            former: former.node.filter(|_| !former.is_own),
            epoch,
            cause: cause.into(),
        });
    }

    /// Records the machine's reaction to any event.
    pub(super) fn record_actions(&mut self, actions: &[Action]) {
        for action in actions {
            match action {
                Action::Say(note) if matches!(note.topic, Topic::Stopping | Topic::Restarting) => {
                    self.cause.get_or_insert_with(|| note.text.clone());
                }
                Action::Start(_) => {
                    let cause = self.cause.take().unwrap_or_else(|| "the command has ended".into());
                    if std::mem::replace(&mut self.own.1, true) {
                        self.add(Incident { is_takeover: false, former: None, epoch: self.own.0, cause });
                    }
                }
                _ => {}
            }
        }
    }

    fn add(&mut self, incident: Incident) {
        let count = if incident.is_takeover { &mut self.counts.takeovers } else { &mut self.counts.restarts };
        *count = count.saturating_add(1);
        self.last = Some(incident);
    }
}
