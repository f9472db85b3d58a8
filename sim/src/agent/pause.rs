//! Suspends and resumes simulated processes: an agent, as SIGSTOP does, or everything on a sleeping machine.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// A switch that suspends a group of processes. Clones control the same group.
#[derive(Clone, Default)]
pub(super) struct Pause(Rc<Inner>);

#[derive(Default)]
struct Inner {
    stopped: Cell<bool>,
    /// Wakers of processes that became ready while they were stopped.
    waiting: RefCell<Vec<Waker>>,
}

impl Pause {
    pub(super) fn is_stopped(&self) -> bool {
        self.0.stopped.get()
    }

    pub(super) fn stop(&self) {
        self.0.stopped.set(true);
    }

    pub(super) fn resume(&self) {
        self.0.stopped.set(false);
        self.0.waiting.take().into_iter().for_each(Waker::wake);
    }

    /// Runs `work` as a process of this group: it is not polled while the group is stopped.
    pub(super) async fn hold<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        poll_fn(|context| {
            if !self.is_stopped() {
                return work.as_mut().poll(context);
            }
            let mut waiting = self.0.waiting.borrow_mut();
            if !waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }
}
