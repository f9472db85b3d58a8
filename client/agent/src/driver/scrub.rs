//! A standby verifies its files from the disk: as often as its node scrubs, and before a move to its node.
//!
//! A patch verifies only the bytes that it writes, so damage elsewhere would last until the command starts on it.
//!
//! ```text
//! period over, or a move's order ──► verify ──intact──────────────────────────────────► done
//!                                       └─damaged─► the next load replaces the files ──┘
//! ```
//!
//! The verification alternates with the loads in short steps, and ends with the standby, so no takeover waits for it.

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::apps::Verification;
use cairn_client_protocol::api::steer::AwaitOrder;
use cairn_client_requests::deliver::Verified;
use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::segment::Epoch;
use cairn_store::steering::Task;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep};

use super::agent::Agent;
use crate::host::Host;
use crate::machine::{Event, Topic};

/// Time-out of one wait for an order. The node replies after half of it.
const AWAIT_MAX: Duration = Duration::from_secs(60);
/// Delay before the next wait while another order is pending, and after a failure.
const ORDER_POLL: Duration = Duration::from_millis(250);
const ORDER_RETRY: Duration = Duration::from_secs(2);
/// Delays before a request for the node's pace: the first, one after a failure, and the longest.
const PACE_FIRST: Duration = Duration::from_secs(1);
const PACE_RETRY: Duration = Duration::from_secs(10);
const PACE_INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// Time for which the verification for a move keeps the loads waiting. Continuous loads would otherwise starve it.
const TURN_MAX: Duration = Duration::from_millis(100);
/// A digest that no version has.
const DAMAGED: Digest = Digest([0; 32]);

/// The progress of a replacement of the files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reload {
    #[default]
    None,
    /// The files have failed, and the next load must not trust them.
    Due,
    /// No load has succeeded since.
    Begun,
}

/// Verifies the files that a standby has loaded.
pub(super) struct Scrubber<'a, H> {
    agent: &'a Agent<'a, H>,
    /// Held by a load, or by a step of the verification.
    turn: Mutex<()>,
    /// Whether the path has a version, and no command has run on it.
    has_copy: Cell<bool>,
    reload: watch::Sender<Reload>,
    /// The epoch at the last look.
    epoch: watch::Sender<Epoch>,
    /// The start of the last complete verification, or of the agent.
    begun_at: Cell<Instant>,
}

impl<'a, H: Host> Scrubber<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self {
            agent,
            turn: Mutex::default(),
            has_copy: Cell::default(),
            reload: watch::Sender::default(),
            epoch: watch::Sender::default(),
            begun_at: Cell::new(Instant::now()),
        }
    }

    /// Calls `look` with whether to wait for a change. It must not wait while a reload is due.
    pub(super) async fn look<F: Future<Output = Event>>(&self, wait: bool, look: impl Fn(bool) -> F) -> Event {
        let mut reload = self.reload.subscribe();
        let looked = tokio::select! {
            biased;
            _ = reload.wait_for(|reload| *reload == Reload::Due), if wait => None,
            event = look(wait) => Some(event),
        };
        let event = match looked {
            Some(event) => event,
            None => look(false).await,
        };
        if let Event::Seen(Some(seen), _) = &event {
            self.epoch.send_if_modified(|epoch| std::mem::replace(epoch, seen.epoch) != seen.epoch);
        }
        event
    }

    /// Runs a load between two steps of the verification.
    pub(super) async fn receive(&self, to_path: bool, load: impl Future<Output = Event>) -> Event {
        let _turn = self.turn.lock().await;
        if *self.reload.borrow() == Reload::Due {
            self.agent.host.forget_delivered().await;
            self.agent.set_digest(self.agent.host.print().await, Some(DAMAGED));
            self.reload.send_replace(Reload::Begun);
        }
        let event = load.await;
        if let Event::Received { digest, .. } = &event {
            self.has_copy.set(to_path && digest.is_some());
            self.reload.send_if_modified(|reload| std::mem::take(reload) != Reload::None);
        }
        event
    }

    /// Records the end of an ownership, in which the command may have modified the files.
    pub(super) fn set_used(&self) {
        self.has_copy.set(false);
        self.reload.send_replace(Reload::None);
    }

    /// Verifies the files whenever that is due, for as long as the agent stands by.
    pub(super) async fn run(&self) -> ! {
        let mut verified_for = None;
        loop {
            let order = tokio::select! {
                order = self.until_move(verified_for) => order,
                never = self.scrub_periodically() => never,
            };
            self.agent.move_ordered_in.set(Some(*self.epoch.borrow()));
            self.agent.host.report_verification(Verification { order: Some(order), is_done: false });
            self.verify(None).await;
            self.agent.host.report_verification(Verification { order: Some(order), is_done: true });
            verified_for = Some(order);
        }
    }

    /// Waits for the order of a move to this node, other than `known`.
    async fn until_move(&self, known: Option<RequestId>) -> RequestId {
        let client = self.agent.host.local_client(AWAIT_MAX);
        let task = Task::Move(self.agent.host.node().clone());
        let mut epochs = self.epoch.subscribe();
        loop {
            let epoch = *epochs.borrow_and_update();
            let request = AwaitOrder { name: self.agent.name().clone(), epoch, wait: client.wait() / 2 };
            tokio::select! {
                _ = epochs.changed() => {}
                order = client.send(&request) => match order {
                    Ok(Some(order)) if order.task == task && Some(order.id) != known => return order.id,
                    Ok(_) => sleep(ORDER_POLL).await,
                    Err(_) => sleep(ORDER_RETRY).await,
                },
            }
        }
    }

    async fn scrub_periodically(&self) -> ! {
        sleep(PACE_FIRST).await;
        loop {
            let Ok(pace) = self.agent.situation(false).await.map(|situation| situation.scrub.unwrap_or_default())
            else {
                sleep(PACE_RETRY).await;
                continue;
            };
            let left = pace.period.saturating_sub(self.begun_at.get().elapsed());
            sleep(left.clamp(PACE_FIRST, PACE_INTERVAL_MAX)).await;
            if left <= PACE_INTERVAL_MAX {
                self.verify(Some(pace.rate)).await;
            }
        }
    }

    /// Verifies all files at no more than `rate` bytes per second, and waits until damaged ones are replaced.
    async fn verify(&self, rate: Option<u64>) {
        let begun = Instant::now();
        // A first load may be in progress.
        drop(self.turn.lock().await);
        if self.has_copy.get() && *self.reload.borrow() == Reload::None {
            self.verify_parts(rate).await;
        }
        // The sender is a field of `self`, so the wait cannot fail.
        let _ = self.reload.subscribe().wait_for(|reload| *reload == Reload::None).await;
        self.begun_at.set(begun);
    }

    async fn verify_parts(&self, rate: Option<u64>) {
        let mut offset = 0;
        let mut turn = (self.turn.lock().await, Instant::now());
        loop {
            let next = match self.agent.host.verify_part(offset).await {
                Verified::Intact(Some(next)) => next,
                Verified::Intact(None) => return,
                Verified::Damaged(why) => return self.fail(&format!("is damaged ({why})")),
                Verified::Unknown => break,
            };
            let rest = rate.map(|rate| Duration::from_secs_f64((next - offset) as f64 / rate.max(1) as f64));
            offset = next;
            if rest.is_some() || turn.1.elapsed() >= TURN_MAX {
                drop(turn);
                sleep(rest.unwrap_or_default()).await;
                turn = (self.turn.lock().await, Instant::now());
            }
        }
        let Some(print) = self.agent.host.print().await else { return };
        let expected = self.agent.digest(print).await;
        drop(turn);
        // Without a block table, each load replaces the files whole, and need not wait.
        self.agent.host.evict().await;
        let found = self.agent.host.digest().await;
        let _turn = self.turn.lock().await;
        let is_same = self.agent.host.print().await.is_some_and(|now| now.content == print.content);
        if is_same && (found.is_none() || found != expected) {
            // That need not be damage. The version may be an image or have other owners, and a volume has no digest.
            self.fail("cannot be shown to match its version");
        }
    }

    fn fail(&self, finding: &str) {
        let state = self.agent.config.settings.state.display();
        self.agent.say(Topic::Replaced, None, None, format!("the copy at {state} {finding}: loading it again"));
        self.reload.send_replace(Reload::Due);
    }
}
