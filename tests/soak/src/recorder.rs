//! Records the calls and replies of clients while a soak runs.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use cairn_sim::history::{Ask, Call, History, Moment, Reply};
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;

/// Thread-safe recorder of a history.
///
/// Call [`Book::freeze`] before a power cut. A later reply may depend on an fsync that raced with the cut and falsely
/// reported success, so it is ignored and the call stays open.
#[derive(Debug)]
pub(crate) struct Book {
    start: Instant,
    pages: Mutex<Pages>,
}

#[derive(Debug, Default)]
struct Pages {
    history: History,
    /// Era in which each call was made. [`Book::thaw`] starts a new era.
    eras: Vec<u64>,
    era: u64,
    frozen: bool,
}

/// Position of a call in the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallIndex(usize);

impl Default for Book {
    fn default() -> Self {
        Self { start: Instant::now(), pages: Mutex::default() }
    }
}

impl Book {
    /// Records the start of a call.
    pub(crate) fn record_call(&self, node: &NodeName, request: RequestId, name: &Name, ask: Ask) -> CallIndex {
        let mut pages = self.pages();
        let asked = self.now();
        let call = Call { node: node.clone(), request, name: name.clone(), ask, asked, reply: None };
        let era = pages.era;
        pages.eras.push(era);
        CallIndex(pages.history.ask(call))
    }

    /// Records the reply to a call. A call with an unknown outcome stays open.
    pub(crate) fn record_reply(&self, index: CallIndex, told: Reply) {
        let mut pages = self.pages();
        let is_trusted = !pages.frozen && pages.eras.get(index.0) == Some(&pages.era);
        if is_trusted && told != Reply::Unknown {
            let now = self.now();
            pages.history.record_reply(index.0, now, told);
        }
    }

    /// Ignores all replies until [`Book::thaw`].
    pub(crate) fn freeze(&self) {
        self.pages().frozen = true;
    }

    /// Records replies again, but only for calls that start from now on.
    pub(crate) fn thaw(&self) {
        let mut pages = self.pages();
        pages.frozen = false;
        pages.era += 1;
    }

    /// Returns the history so far.
    pub(crate) fn history(&self) -> History {
        self.pages().history.clone()
    }

    /// Returns the number of calls.
    pub(crate) fn len(&self) -> usize {
        self.pages().history.calls.len()
    }

    fn now(&self) -> Moment {
        Moment { at: self.start.elapsed(), ..Moment::default() }
    }

    fn pages(&self) -> MutexGuard<'_, Pages> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_client_protocol::request_id;

    #[test]
    fn replies_to_calls_that_overlap_a_freeze_are_ignored() {
        let book = Book::default();
        let (node, name) = ("n1".parse().unwrap(), "a".parse().unwrap());
        let ask = || book.record_call(&node, request_id::new_id(), &name, Ask::Claim);
        let (before, across, within) = (ask(), ask(), {
            book.record_reply(CallIndex(0), Reply::Done);
            book.freeze();
            ask()
        });
        book.record_reply(across, Reply::Done);
        book.thaw();
        book.record_reply(within, Reply::Done);
        let after = ask();
        book.record_reply(after, Reply::Done);
        let told: Vec<bool> = book.history().calls.iter().map(|call| call.reply.is_some()).collect();
        assert_eq!(told, [true, false, false, true]);
        assert_eq!(before.0, 0);
    }
}
