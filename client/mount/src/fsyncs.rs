//! The fsyncs that wait for a commit under `--sync`.
//!
//! The agent takes a ticket, takes a cut, commits it, and completes the ticket. The kernel sends an fsync only after
//! the writes that it covers have been answered, so the cut contains them.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Mutex;

use fuser::Errno;
use tokio::sync::Notify;

use super::lock;

/// Number of waiting fsyncs beyond which another one fails. Each of them blocks a thread of the application.
const WAITING_MAX: usize = 65_536;

/// The waiting fsyncs of successive mounts.
#[derive(Default)]
pub struct Fsyncs {
    queue: Mutex<Queue>,
    arrived: Notify,
}

#[derive(Default)]
struct Queue {
    newest_ticket: u64,
    waiting: BTreeMap<u64, Waiter>,
}

struct Waiter {
    thread: u32,
    reply: Box<dyn FnOnce(Result<(), Errno>) + Send>,
}

impl Fsyncs {
    /// Waits until at least one fsync is unanswered. Cancel-safe.
    pub async fn until_waiting(&self) {
        loop {
            let arrived = self.arrived.notified();
            if !lock(&self.queue).waiting.is_empty() {
                return;
            }
            arrived.await;
        }
    }

    /// Returns a number that covers all fsyncs that have arrived so far. It never decreases.
    pub fn ticket(&self) -> u64 {
        lock(&self.queue).newest_ticket
    }

    /// Returns the ticket of the fsync that has waited longest.
    pub fn oldest_waiting(&self) -> Option<u64> {
        lock(&self.queue).waiting.keys().next().copied()
    }

    /// Replies with success to the fsyncs that `ticket` covers.
    pub fn complete(&self, ticket: u64) {
        self.answer(ticket, Ok(()));
    }

    /// Replies with EIO to all waiting fsyncs.
    pub(crate) fn fail_all(&self) {
        self.answer(u64::MAX, Err(Errno::EIO));
    }

    fn answer(&self, ticket: u64, result: Result<(), Errno>) {
        let mut queue = lock(&self.queue);
        let later = queue.waiting.split_off(&ticket.saturating_add(1));
        let covered = mem::replace(&mut queue.waiting, later);
        drop(queue);
        covered.into_values().for_each(|waiter| (waiter.reply)(result));
    }

    /// Queues an fsync of the application's thread `thread`.
    pub(super) fn push(&self, thread: u32, reply: impl FnOnce(Result<(), Errno>) + Send + 'static) {
        let mut queue = lock(&self.queue);
        if queue.waiting.len() >= WAITING_MAX {
            return reply(Err(Errno::EIO));
        }
        queue.newest_ticket += 1;
        let ticket = queue.newest_ticket;
        queue.waiting.insert(ticket, Waiter { thread, reply: Box::new(reply) });
        drop(queue);
        self.arrived.notify_waiters();
    }

    /// Replies with EIO to the threads that are being killed. They cannot exit without a reply.
    pub(super) fn fail_killed(&self, is_being_killed: impl Fn(u32) -> bool) {
        let all: Vec<_> = lock(&self.queue).waiting.iter().map(|(ticket, waiter)| (*ticket, waiter.thread)).collect();
        for (ticket, _) in all.into_iter().filter(|(_, thread)| is_being_killed(*thread)) {
            let waiter = lock(&self.queue).waiting.remove(&ticket);
            if let Some(waiter) = waiter {
                (waiter.reply)(Err(Errno::EIO));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::{Arc, OnceLock};
    use std::task::{Context, Waker};

    use super::*;

    /// Returns the place that receives whether the fsync succeeded.
    fn push(fsyncs: &Fsyncs, thread: u32) -> Arc<OnceLock<bool>> {
        let outcome = Arc::new(OnceLock::new());
        let shared = outcome.clone();
        fsyncs.push(thread, move |result| shared.set(result.is_ok()).unwrap());
        outcome
    }

    #[test]
    fn a_ticket_never_completes_a_later_fsync() {
        let fsyncs = Fsyncs::default();
        let earlier = push(&fsyncs, 1);
        let ticket = fsyncs.ticket();
        let later = push(&fsyncs, 2);
        fsyncs.complete(ticket);
        assert_eq!((earlier.get(), later.get()), (Some(&true), None));
        fsyncs.fail_all();
        let after_failure = push(&fsyncs, 3);
        fsyncs.complete(ticket);
        assert_eq!((later.get(), after_failure.get()), (Some(&false), None));
    }

    #[test]
    fn only_the_fsync_of_a_killed_thread_fails() {
        let fsyncs = Fsyncs::default();
        let alive = push(&fsyncs, 1);
        let killed = push(&fsyncs, 2);
        fsyncs.fail_killed(|thread| thread == 2);
        assert_eq!((alive.get(), killed.get()), (None, Some(&false)));
    }

    #[test]
    fn an_fsync_beyond_the_limit_fails() {
        let fsyncs = Fsyncs::default();
        assert!((0..WAITING_MAX).all(|_| push(&fsyncs, 1).get().is_none()));
        assert_eq!(push(&fsyncs, 1).get(), Some(&false));
    }

    #[test]
    fn until_waiting_is_ready_while_an_fsync_is_unanswered() {
        let fsyncs = Fsyncs::default();
        let mut context = Context::from_waker(Waker::noop());
        let mut early = pin!(fsyncs.until_waiting());
        assert!(early.as_mut().poll(&mut context).is_pending());
        push(&fsyncs, 1);
        assert!(early.poll(&mut context).is_ready());
        assert!(pin!(fsyncs.until_waiting()).poll(&mut context).is_ready());
        fsyncs.complete(fsyncs.ticket());
        assert!(pin!(fsyncs.until_waiting()).poll(&mut context).is_pending());
    }
}
