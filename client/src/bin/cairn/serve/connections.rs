//! The connections that a channel keeps between its calls.
//!
//! The effect of a save or a claim depends on the node, so each call must try the endpoints in order, as a new process
//! does. A client that has turned to another endpoint stays there. It is therefore kept only while its first connection,
//! to the first endpoint, has never failed.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client_requests::connection::{Client, Contact};
use tokio::time::timeout;

use crate::args::{Args, Command};
use crate::commands::save::node::NodeCache;

/// Maximum number of kept connections. Each has other endpoints or another time-out.
const KEPT_MAX: usize = 4;
/// Idle time after which a connection is tested before its use. No node restarts faster.
const UNTESTED_IDLE_MAX: Duration = Duration::from_millis(100);
/// Time-out of that test.
const TEST_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct Connection {
    pub(super) client: Client,
    pub(super) node: NodeCache,
    /// The time of the last reply, or of the start. `None` after a failure.
    last_reply: Arc<Mutex<Option<Instant>>>,
}

impl Connection {
    fn new(client: Client) -> Self {
        let last_reply = Arc::new(Mutex::new(Some(Instant::now())));
        let shared = Arc::clone(&last_reply);
        let first = client.endpoints().first().cloned();
        let client = client.telling(Arc::new(move |contact| {
            let mut last_reply = shared.lock().unwrap_or_else(PoisonError::into_inner);
            match contact {
                Contact::Answered => *last_reply = last_reply.map(|_| Instant::now()),
                Contact::Asking(endpoint) if first.as_deref() == Some(endpoint) => {}
                Contact::Asking(_) | Contact::Failed(_) => *last_reply = None,
            }
        }));
        Self { client, node: NodeCache::default(), last_reply }
    }

    fn last_reply(&self) -> Option<Instant> {
        *self.last_reply.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn has_failed(&self) -> bool {
        self.last_reply().is_none()
    }

    /// Returns whether a broken connection would only cost a retry: the command starts with a read, the kernel reports
    /// the break at once, and the retry can reach no other node.
    fn may_be_broken_for(&self, command: &Command) -> bool {
        let is_check = matches!(command, Command::Save(save) if save.check.is_some());
        is_check && self.node.is_local() && self.client.endpoints().len() == 1
    }

    async fn is_intact(&self) -> bool {
        self.last_reply().is_some_and(|at| at.elapsed() <= UNTESTED_IDLE_MAX)
            || matches!(timeout(TEST_TIMEOUT, self.client.hello()).await, Ok(Ok(_))) && !self.has_failed()
    }
}

/// The idle connections, the most recently used first.
#[derive(Default)]
pub(super) struct Connections(VecDeque<Connection>);

impl Connections {
    /// Returns a kept connection with these options, or else a new one.
    pub(super) async fn take(&mut self, args: &Args) -> Connection {
        let new = args.globals.client();
        let is_alike = |Connection { client, .. }: &Connection| {
            client.endpoints() == new.endpoints() && client.timeout() == new.timeout()
        };
        if let Some(kept) = self.0.iter().position(is_alike).and_then(|index| self.0.remove(index))
            && (kept.may_be_broken_for(&args.command) || kept.is_intact().await)
        {
            return kept;
        }
        Connection::new(new)
    }

    pub(super) fn keep(&mut self, connection: Connection) {
        if !connection.has_failed() {
            self.0.push_front(connection);
            self.0.truncate(KEPT_MAX);
        }
    }
}
