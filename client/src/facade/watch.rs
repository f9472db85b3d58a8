//! The stream of committed changes.

use std::time::SystemTime;

use cairn_client_protocol::api;
use cairn_client_requests::watch::{self, News};
use cairn_store::meta;

use super::error::Error;
use super::value::{Epoch, Version, node_name, system_time};

/// A stream of committed changes, from [`Client::watch`](super::Client::watch).
///
/// Changes arrive in commit order and at least once. After a lost connection, the watch continues on another node.
#[derive(Debug)]
pub struct Watch(pub(super) watch::Watch);

impl Watch {
    /// Waits indefinitely for the next update. The future can be dropped without losing one.
    ///
    /// # Errors
    /// No node replied within the client's time-out. The next call continues at the same position.
    pub async fn next(&mut self) -> Result<Update, Error> {
        Ok(match self.0.next().await.map_err(Error::wrap)? {
            News::Event(event) => Update::Event(Event(event)),
            News::Relist(_) => Update::Gap,
        })
    }
}

/// An item of a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Update {
    /// A committed change.
    Event(Event),
    /// Some changes are no longer in the cluster's history. List the segments again; later changes follow.
    Gap,
}

/// A committed change to a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event(api::Event);

/// The type of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// The name was registered.
    Created,
    /// A version was committed.
    Version,
    /// The owner or the epoch changed.
    Owner,
    /// A copy of a version was added, lost or deleted.
    Copies,
    /// A version was pinned.
    Pinned,
    /// A version was unpinned.
    Unpinned,
    /// A version or the whole segment was removed.
    Removed,
    /// The owner's lease expired. The node is still the owner.
    LeaseExpired,
}

impl Event {
    /// Returns the type of the change.
    pub fn change(&self) -> Change {
        match self.0.change {
            meta::Change::Created => Change::Created,
            meta::Change::Version => Change::Version,
            meta::Change::Owner => Change::Owner,
            meta::Change::Copies => Change::Copies,
            meta::Change::Pinned => Change::Pinned,
            meta::Change::Unpinned => Change::Unpinned,
            meta::Change::Removed => Change::Removed,
            meta::Change::Lapsed => Change::LeaseExpired,
        }
    }

    /// Returns the segment's name.
    pub fn name(&self) -> &str {
        self.0.name.as_str()
    }

    /// Returns the affected version, or the newest one for a change of owner. `None` if there is no version yet or
    /// the change affects the whole segment.
    pub fn version(&self) -> Option<Version> {
        self.0.version.map(Version)
    }

    /// Returns the epoch after the change.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.0.epoch)
    }

    /// Returns the name of the node that owns the segment after the change, if any does.
    pub fn owner(&self) -> Option<&str> {
        node_name(&self.0.owner)
    }

    /// Returns the position in the cluster's history. Several events may share a revision.
    pub fn revision(&self) -> u64 {
        self.0.revision
    }

    /// Returns the time at which the change was proposed.
    pub fn time(&self) -> SystemTime {
        system_time(self.0.at)
    }
}
