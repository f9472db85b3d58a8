//! Following changes to segments, through any node that replies.
//!
//! ```text
//! Client::watch ──from revision──► a node: the changes, if any, and the next revision ──► Watch::next
//! ```
//!
//! Every change is delivered at least once and in order. After a lost connection, the next node is asked from the
//! same revision. Nodes keep no state for a watcher, so a slow watcher costs them nothing. A watcher that falls
//! behind the retained history must list the segments again.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_client_protocol::api::{Error, Event, WatchRequest, Watched};
use cairn_store::id::ClusterId;

use crate::connection::{Client, shortened};

/// Maximum time for a node to reply, even if nothing has changed. After that, the next node is tried.
pub const WATCH_WAIT_MAX: Duration = Duration::from_secs(10);

/// An item returned by [`Watch::next`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum News {
    /// A committed change.
    Event(Event),
    /// Changes before this revision may have been missed, so the segments must be listed again. Changes from this
    /// revision on follow.
    Relist(u64),
}

/// A cursor in the history of a cluster's segments.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    prefix: String,
    from: Option<u64>,
    cluster: Option<ClusterId>,
    pending: VecDeque<News>,
}

impl Client {
    /// Watches all segments whose names start with `prefix`. Starts now, or at the revision `from`, taken from an
    /// event or from [`Client::show`]. The changes at that revision are delivered again.
    ///
    /// ```no_run
    /// # async fn example(client: cairn_client_requests::connection::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use cairn_client_requests::watch::News;
    ///
    /// let mut watch = client.watch("jobs/", None);
    /// loop {
    ///     match watch.next().await? {
    ///         News::Event(event) => println!("{:?} {} at {}", event.change, event.name, event.revision),
    ///         News::Relist(_) => println!("{} segments now", client.list_all("jobs/", None).await?.len()),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self, prefix: &str, from: Option<u64>) -> Watch {
        Watch { client: self.clone(), prefix: prefix.into(), from, cluster: None, pending: VecDeque::new() }
    }
}

impl Watch {
    /// Waits indefinitely for the next change. The future can be dropped at any point without losing a change.
    ///
    /// # Errors
    /// No node replied within the client's time-out, not even to report no changes, or a node refused the request.
    /// The next call resumes at the same position.
    pub async fn next(&mut self) -> Result<News, Error> {
        loop {
            if let Some(news) = self.pending.pop_front() {
                return Ok(news);
            }
            self.poll().await?;
        }
    }

    /// Requests the next batch of changes. A watch without a revision gets the current one immediately.
    pub async fn poll(&mut self) -> Result<(), Error> {
        let Watched { cluster, events, next, relist } = self.ask().await?;
        (self.cluster, self.from) = (Some(cluster), Some(next));
        self.pending.extend(relist.then_some(News::Relist(next)));
        self.pending.extend(events.into_iter().map(News::Event));
        Ok(())
    }

    async fn ask(&self) -> Result<Watched, Error> {
        let limit = self.client.share().min(WATCH_WAIT_MAX);
        let request = WatchRequest {
            prefix: self.prefix.clone(),
            from: self.from,
            cluster: self.cluster,
            wait: shortened(limit),
        };
        self.client.send_within(limit, &request).await
    }
}
