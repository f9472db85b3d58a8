//! The tar streams that a node knows, and the bounds on their number and age.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::digest::Digest;
use cairn_store::disk::Toc;
use cairn_store::id::CopyId;
use cairn_store::name::Name;
use tokio::sync::Semaphore;

use crate::storage::Room;
use crate::support::turns::Turns;

/// Maximum number of streams on a node.
const TARS_MAX: usize = 1024;
/// Maximum number of streams of one name.
const TARS_PER_NAME_MAX: usize = 4;
/// Maximum number of streams that are written concurrently. Each has the index of its image in memory.
const WRITERS_MAX: usize = 4;
/// Time after its last use at which a stream's file is removed.
const IDLE_MAX: Duration = Duration::from_secs(3600);
/// The same if its version is gone or the disk is full. It leaves the client time to open the file.
const IDLE_MIN: Duration = Duration::from_secs(10);

/// The name and the digest of an image.
pub(super) type Key = (Name, Digest);

/// The known streams. Each has the space `R` for as long as it has a file. Methods that take files away return them,
/// and the caller removes them.
pub struct Tars<R = Room> {
    /// The images whose stream is being written or verified.
    pub(super) turns: Turns<Key>,
    pub(super) writing: Semaphore,
    known: Mutex<BTreeMap<Key, Entry<R>>>,
}

struct Entry<R> {
    tar: Arc<Toc>,
    /// `None` once the file is removed. The stream's digest stays known for as long as the version exists.
    room: Option<R>,
    used: Duration,
}

impl<R> Default for Tars<R> {
    fn default() -> Self {
        Self { turns: Turns::default(), writing: Semaphore::new(WRITERS_MAX), known: Mutex::default() }
    }
}

impl<R> Tars<R> {
    /// Returns the size and the digest of an image's stream, if they are known.
    pub fn describe(&self, name: &Name, image: Digest) -> Option<(u64, Digest)> {
        self.lock().get(&(name.clone(), image)).map(|entry| (entry.tar.table.size(), entry.tar.digest))
    }

    /// Returns an image's stream if it has a file, and records its use.
    pub(super) fn touch(&self, key: &Key, now: Duration) -> Option<Arc<Toc>> {
        self.lock().get_mut(key)?.touch(now)
    }

    /// Works like [`Tars::touch`], for the stream with this id.
    pub(super) fn touch_id(&self, id: CopyId, now: Duration) -> Option<Arc<Toc>> {
        self.lock().values_mut().find(|entry| entry.tar.copy == id)?.touch(now)
    }

    /// Forgets an image's stream, and the least recently used ones that a new stream would displace.
    pub(super) fn make_room(&self, key: &Key) -> Vec<(CopyId, R)> {
        displace(&mut self.lock(), key)
    }

    /// Records a new stream. Others may have taken the room that was made for it.
    pub(super) fn insert(&self, key: Key, tar: Arc<Toc>, room: R, now: Duration) -> Vec<(CopyId, R)> {
        let mut known = self.lock();
        let displaced = displace(&mut known, &key);
        known.insert(key, Entry { tar, room: Some(room), used: now });
        displaced
    }

    /// Takes the files of idle streams away, and forgets those whose image is no longer kept.
    pub(super) fn expire(
        &self,
        now: Duration,
        needs_space: bool,
        is_kept: impl Fn(&Key) -> bool,
    ) -> Vec<(CopyId, R)> {
        let mut files = Vec::new();
        self.lock().retain(|key, entry| {
            let idle = now.saturating_sub(entry.used);
            let stays = idle < IDLE_MIN || is_kept(key);
            if !stays || idle >= if needs_space { IDLE_MIN } else { IDLE_MAX } {
                files.extend(entry.take_file());
            }
            stays
        });
        files
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Entry<R>>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R> Entry<R> {
    fn touch(&mut self, now: Duration) -> Option<Arc<Toc>> {
        self.room.as_ref()?;
        self.used = now;
        Some(self.tar.clone())
    }

    fn take_file(&mut self) -> Option<(CopyId, R)> {
        Some((self.tar.copy, self.room.take()?))
    }
}

fn displace<R>(known: &mut BTreeMap<Key, Entry<R>>, new: &Key) -> Vec<(CopyId, R)> {
    let mut displaced = Vec::from_iter(known.remove(new));
    for (name, limit) in [(Some(&new.0), TARS_PER_NAME_MAX), (None, TARS_MAX)] {
        let mut rivals: Vec<_> = known.iter().filter(|(key, _)| name.is_none_or(|name| key.0 == *name)).collect();
        rivals.sort_by_key(|(_, entry)| Reverse(entry.used));
        let oldest: Vec<Key> = rivals.into_iter().skip(limit - 1).map(|(key, _)| key.clone()).collect();
        displaced.extend(oldest.iter().filter_map(|key| known.remove(key)));
    }
    displaced.iter_mut().filter_map(Entry::take_file).collect()
}

#[cfg(test)]
mod tests {
    use cairn_store::digest::BlockTable;
    use cairn_store::id::{ClusterId, NodeId, SegmentId};
    use cairn_store::segment::{Epoch, Version};
    use cairn_store::time::LogTime;
    use uuid::Uuid;

    use super::*;

    fn key(name: &str, second: u64) -> Key {
        (name.parse().unwrap(), Digest::of(&second.to_le_bytes()))
    }

    /// Inserts a stream at this second. Returns the seconds of the displaced ones.
    fn insert(tars: &Tars<u64>, name: &str, second: u64) -> Vec<u64> {
        let (key, table) = (key(name, second), BlockTable::of(b"tar"));
        let tar = Toc {
            cluster: ClusterId(Uuid::nil()),
            node: NodeId(1),
            copy: CopyId(Uuid::from_u128(second.into())),
            segment: SegmentId(Uuid::nil()),
            name: key.0.clone(),
            version: Version(1),
            epoch: Epoch(1),
            digest: table.digest(),
            table,
            until: LogTime::default(),
        };
        seconds(tars.insert(key, tar.into(), second, Duration::from_secs(second)))
    }

    fn seconds(files: Vec<(CopyId, u64)>) -> Vec<u64> {
        files.into_iter().map(|(_, second)| second).collect()
    }

    #[test]
    fn new_stream_displaces_the_least_recently_used_of_its_name_or_of_the_node() {
        let tars = Tars::default();
        assert!((0..4).all(|second| insert(&tars, "a", second).is_empty()));
        tars.touch(&key("a", 0), Duration::from_secs(4)).unwrap();
        assert_eq!(insert(&tars, "a", 5), [1]);
        assert!((6..1026).all(|second| insert(&tars, &format!("b{second}"), second).is_empty()));
        assert_eq!(insert(&tars, "c", 1026), [2]);
    }

    #[test]
    fn idle_stream_loses_its_file_and_keeps_its_digest_while_its_version_exists() {
        let tars = Tars::default();
        for (name, second) in [("kept", 0), ("removed", 1), ("recent", 3000)] {
            insert(&tars, name, second);
        }
        let expire = |second, needs_space| {
            seconds(tars.expire(Duration::from_secs(second), needs_space, |key| key.0.as_str() != "removed"))
        };
        assert_eq!([expire(9, true), expire(11, false)], [vec![], vec![1]]);
        assert_eq!([expire(3599, false), expire(3600, false), expire(3600, true)], [vec![], vec![0], vec![3000]]);
        let is_known = |(name, digest): Key| tars.describe(&name, digest).is_some();
        assert!(is_known(key("kept", 0)) && !is_known(key("removed", 1)));
        assert_eq!(tars.touch(&key("kept", 0), IDLE_MAX), None);
    }
}
