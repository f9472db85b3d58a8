//! The waits that last for as long as the machine is in a certain phase.

use cairn_client_requests::connection::Client;
use cairn_store::id::RequestId;

use super::agent::Agent;
use super::outage::Outage;
use super::scrub::Scrubber;
use super::slot::Slot;
use super::{rivals, task};
use crate::host::Host;
use crate::machine::{Machine, Relocation, Task};

/// The result of a wait.
pub(super) enum Finding {
    /// An operator has ordered a task.
    Order(RequestId, Task),
    /// The local node is down, and this client's node saves in its place.
    Deputy(Client),
    /// The command serves no clients, and this task hands it to a standby.
    BetterStandby(Task),
    /// A standby's node has lost its data directory.
    NodeReplaced,
}

/// The waits of one agent.
pub(super) struct Watches<'a, H> {
    agent: &'a Agent<'a, H>,
    outage: &'a Outage<'a, H>,
    scrubber: &'a Scrubber<'a, H>,
    orders: Slot<'a, (RequestId, Task)>,
    deputy: Slot<'a, Client>,
    /// The machine's last request for a move, and the wait for a standby.
    relocation: Option<Relocation>,
    better_standby: Slot<'a, Task>,
    replacement: Slot<'a, ()>,
    scrubbing: Slot<'a, !>,
}

impl<'a, H: Host> Watches<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>, outage: &'a Outage<'a, H>, scrubber: &'a Scrubber<'a, H>) -> Self {
        Self {
            agent,
            outage,
            scrubber,
            orders: Slot::default(),
            deputy: Slot::default(),
            relocation: None,
            better_standby: Slot::default(),
            replacement: Slot::default(),
            scrubbing: Slot::default(),
        }
    }

    /// Begins the waits that the machine needs now, and cancels the others.
    pub(super) fn follow(&mut self, machine: &Machine) {
        self.listen_for_tasks(machine);
        if std::mem::replace(&mut self.relocation, machine.relocation()) != self.relocation {
            match self.relocation {
                Some(relocation) => self.better_standby.begin(rivals::until_better_standby(self.agent, relocation)),
                None => self.better_standby.cancel(),
            }
        }
        if !machine.stands_by() {
            self.replacement.cancel();
        } else if self.replacement.is_empty() {
            self.replacement.begin(self.outage.until_replaced());
        }
        if !H::SCRUBS || machine.phase() != "standby" {
            self.scrubbing.cancel();
        } else if self.scrubbing.is_empty() {
            self.scrubbing.begin(self.scrubber.run());
        }
    }

    /// Waits for an operator's order and for an outage of the node, for as long as the machine would take a task.
    fn listen_for_tasks(&mut self, machine: &Machine) {
        match machine.owned().filter(|_| machine.takes_tasks()) {
            Some((epoch, _)) if self.orders.is_empty() || self.deputy.is_empty() => {
                self.agent.deputy.take();
                self.orders.begin(task::next(self.agent, epoch));
                self.deputy.begin(self.outage.until_deputy(epoch));
            }
            Some(_) => {}
            None => {
                self.orders.cancel();
                self.deputy.cancel();
            }
        }
    }

    /// Waits until one of them ends. Cancel-safe.
    pub(super) async fn next(&mut self) -> Finding {
        tokio::select! {
            (order, task) = self.orders.next() => Finding::Order(order, task),
            deputy = self.deputy.next() => Finding::Deputy(deputy),
            task = self.better_standby.next() => Finding::BetterStandby(task),
            () = self.replacement.next() => Finding::NodeReplaced,
            never = self.scrubbing.next() => never,
        }
    }
}
