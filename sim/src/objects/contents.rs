//! The stored objects, and the delayed writes that their senders have given up on.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use cairn_node::env::{Listed, Tag};
use cairn_store::digest::Digest;
use cairn_store::time::WallTime;

use crate::rng::SplitMix;

pub(super) fn tag_of(bytes: &[u8]) -> Tag {
    Tag(Digest::of(bytes).to_string())
}

/// A write request.
#[derive(Clone, Debug)]
pub(super) enum Write {
    /// Creates an object, unless it exists.
    Create(String, Bytes),
    /// Creates or replaces an object.
    Put(String, Bytes),
    /// Replaces an object, if it has this tag.
    Replace(String, Tag, Bytes),
    /// Deletes an object.
    Delete(String),
}

impl Write {
    pub(super) fn key(&self) -> &str {
        match self {
            Self::Create(key, _) | Self::Put(key, _) | Self::Replace(key, ..) | Self::Delete(key) => key,
        }
    }

    pub(super) fn what(&self) -> &'static str {
        match self {
            Self::Create(..) => "create",
            Self::Put(..) => "put",
            Self::Replace(..) => "replace",
            Self::Delete(_) => "delete",
        }
    }

    /// Returns this write with one corrupted byte, or `None` if it carries no bytes.
    pub(super) fn altered(&self, rng: &SplitMix) -> Option<Self> {
        let alter = |bytes: &Bytes| {
            let mut bytes = bytes.to_vec();
            let place = rng.index(bytes.len());
            *bytes.get_mut(place)? ^= 1;
            Some(Bytes::from(bytes))
        };
        match self {
            Self::Create(key, bytes) => Some(Self::Create(key.clone(), alter(bytes)?)),
            Self::Put(key, bytes) => Some(Self::Put(key.clone(), alter(bytes)?)),
            Self::Replace(key, tag, bytes) => Some(Self::Replace(key.clone(), tag.clone(), alter(bytes)?)),
            Self::Delete(_) => None,
        }
    }
}

/// The contents of the store.
#[derive(Debug, Default)]
pub(super) struct Shelf {
    objects: BTreeMap<String, Bytes>,
    /// The time of the last write of each key.
    modified: BTreeMap<String, WallTime>,
    now: WallTime,
    /// Delayed writes and their arrival times.
    late: Vec<(Duration, Write)>,
    /// Keys that a fault has damaged or deleted.
    damaged: BTreeSet<String>,
    /// Keys that nodes have deleted since the last [`Self::take_removed`].
    removed: Vec<String>,
}

impl Shelf {
    pub(super) fn keys(&self) -> impl Iterator<Item = &String> {
        self.objects.keys()
    }

    pub(super) fn get(&self, key: &str) -> Option<&Bytes> {
        self.objects.get(key)
    }

    /// Returns at most `most` objects whose keys start with `prefix` and sort after `after`.
    pub(super) fn page(&self, prefix: &str, after: &str, most: usize) -> Vec<Listed> {
        let from = if after.is_empty() { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let found = self.objects.range::<str, _>((from, Bound::Unbounded));
        let found = found.take_while(|(key, _)| key.starts_with(prefix)).take(most);
        found
            .map(|(key, bytes)| Listed {
                key: key.clone(),
                size: bytes.len() as u64,
                modified: self.modified.get(key).copied().unwrap_or_default(),
            })
            .collect()
    }

    /// Applies a write. Returns false if its condition fails.
    pub(super) fn apply(&mut self, write: Write) -> bool {
        tracing::trace!(target: "cairn_sim::objects", what = write.what(), key = write.key(), "write applied");
        match write {
            Write::Create(key, bytes) => {
                let Entry::Vacant(free) = self.objects.entry(key.clone()) else { return false };
                free.insert(bytes);
                self.modified.insert(key.clone(), self.now);
                self.damaged.remove(&key);
            }
            Write::Replace(key, tag, _) if self.get(&key).is_none_or(|old| tag_of(old) != tag) => return false,
            Write::Put(key, bytes) | Write::Replace(key, _, bytes) => {
                self.modified.insert(key.clone(), self.now);
                self.damaged.remove(&key);
                self.objects.insert(key, bytes);
            }
            Write::Delete(key) => {
                if self.objects.remove(&key).is_some() {
                    self.removed.push(key);
                }
            }
        }
        true
    }

    pub(super) fn apply_at(&mut self, at: Duration, write: Write) {
        self.late.push((at, write));
    }

    /// Applies the delayed writes that are due, in order of arrival.
    pub(super) fn catch_up(&mut self, now: Duration) {
        self.now = WallTime(now.as_millis().try_into().unwrap_or(u64::MAX));
        while let Some(next) = self.next_late(now) {
            let (_, write) = self.late.remove(next);
            self.apply(write);
        }
    }

    fn next_late(&self, now: Duration) -> Option<usize> {
        let arrived = self.late.iter().enumerate().filter(|(_, (at, _))| *at <= now);
        // On a tie, the write that was queued first wins.
        arrived.min_by_key(|(_, (at, _))| *at).map(|(place, _)| place)
    }

    pub(super) fn damage(&mut self, key: &str, bytes: Bytes) {
        self.damaged.insert(key.to_owned());
        self.objects.insert(key.to_owned(), bytes);
    }

    pub(super) fn delete_by_hand(&mut self, key: &str) -> Option<()> {
        self.objects.remove(key)?;
        self.damaged.insert(key.to_owned());
        Some(())
    }

    pub(super) fn is_damaged(&self, key: &str) -> bool {
        self.damaged.contains(key)
    }

    pub(super) fn take_removed(&mut self) -> Vec<String> {
        std::mem::take(&mut self.removed)
    }
}
