//! Conditional replacement of a file, which `object_store` lacks.
//!
//! A writer can freeze at any instant, and its standby must still take over. A lock cannot be taken from its holder,
//! but a temporary file can. Each writer therefore:
//!
//! 1. creates a *draft* beside the file;
//! 2. starts again if there is another draft, or deletes that draft if it has stayed for [`STALL_MAX`];
//! 3. compares the file's tag;
//! 4. fills its draft and renames it to the file, or starts again if the draft was deleted.
//!
//! Only one draft at a time can be past step 2, because the later of two writers finds the draft of the earlier.
//!
//! Release 0.4.0 takes an exclusive lock instead, and waits while a writer holds the shared lock on the same file.
//!
//! The tag is a hash of the content, because a file system reuses inodes and has coarse time stamps.

use std::collections::BTreeMap;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use uuid::Uuid;

use super::draft::Draft;
use crate::env::Tag;

/// The end of the key of an object's lock, which is never replaced or deleted.
pub(super) const LOCK_SUFFIX: &str = ".lock";
/// Time after which the writer of a draft counts as frozen or dead. SMB replaces a file in two steps, between which a
/// running writer must not lose its draft.
const STALL_MAX: Duration = Duration::from_secs(2);
/// Number of attempts to replace a file.
const ATTEMPTS: u32 = 200;
/// Longest pause after an attempt. Its length is random, so that two writers do not collide again.
const PAUSE_MAX_MS: u64 = 50;

/// The result of one attempt.
#[derive(Debug, PartialEq, Eq)]
enum Outcome {
    Replaced,
    OtherTag,
    /// A writer of release 0.4.0 is at work.
    Locked,
    /// Other writers have these drafts, or one has deleted this writer's draft.
    Contended(Vec<PathBuf>),
}

pub(super) fn tag_of(bytes: &[u8]) -> Tag {
    Tag(blake3::hash(bytes).to_string())
}

/// Replaces the file that has this tag, or creates one for `None`. Returns `None` if the file has another tag.
pub(super) async fn replace(path: PathBuf, tag: Option<Tag>, bytes: Bytes) -> io::Result<Option<Tag>> {
    let mut first_seen = BTreeMap::<PathBuf, Instant>::new();
    let mut is_locked = false;
    for _ in 0..ATTEMPTS {
        let stalled = first_seen.iter().filter(|(_, since)| since.elapsed() >= STALL_MAX);
        let stalled: Vec<_> = stalled.map(|(draft, _)| draft.clone()).collect();
        let (file, tag, content) = (path.clone(), tag.clone(), bytes.clone());
        match tokio::task::spawn_blocking(move || attempt(&file, tag.as_ref(), &content, &stalled)).await?? {
            Outcome::Replaced => return Ok(Some(tag_of(&bytes))),
            Outcome::OtherTag => return Ok(None),
            Outcome::Locked => is_locked = true,
            Outcome::Contended(drafts) => {
                is_locked = false;
                for draft in drafts {
                    first_seen.entry(draft).or_insert_with(Instant::now);
                }
            }
        }
        tokio::time::sleep(Duration::from_millis(Uuid::now_v7().as_u64_pair().1 % PAUSE_MAX_MS)).await;
    }
    Err(io::Error::other(match is_locked {
        true => format!("another process keeps {} locked", lock_of(&path).display()),
        false => format!("other processes were writing {} during {ATTEMPTS} attempts", path.display()),
    }))
}

fn attempt(path: &Path, tag: Option<&Tag>, bytes: &[u8], stalled: &[PathBuf]) -> io::Result<Outcome> {
    let lock = File::options().read(true).append(true).create(true).open(lock_of(path))?;
    match lock.try_lock_shared() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => return Ok(Outcome::Locked),
        Err(TryLockError::Error(error)) => return Err(error),
    }
    match replace_through_draft(path, tag, bytes, stalled) {
        Err(error) if was_deleted(&error) => Ok(Outcome::Contended(Vec::new())),
        outcome => outcome,
    }
}

fn replace_through_draft(path: &Path, tag: Option<&Tag>, bytes: &[u8], stalled: &[PathBuf]) -> io::Result<Outcome> {
    let draft = Draft::create(path)?;
    let rivals = draft.rivals()?;
    if rivals.iter().any(|rival| !stalled.contains(rival)) {
        return Ok(Outcome::Contended(rivals));
    }
    for rival in rivals {
        unless_missing(fs::remove_file(rival))?;
    }
    if unless_missing(fs::read(path))?.map(|content| tag_of(&content)).as_ref() != tag {
        return Ok(Outcome::OtherTag);
    }
    draft.publish(bytes, |from, to| fs::rename(from, to)).map(|()| Outcome::Replaced)
}

fn lock_of(path: &Path) -> PathBuf {
    let mut lock = path.as_os_str().to_owned();
    lock.push(LOCK_SUFFIX);
    lock.into()
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether another writer has deleted a file. NFS reports a stale handle if that file was open.
fn was_deleted(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::StaleNetworkFileHandle)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file_with(content: &str) -> (tempfile::TempDir, PathBuf, Tag) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("head");
        fs::write(&path, content).unwrap();
        (dir, path, tag_of(content.as_bytes()))
    }

    #[tokio::test(start_paused = true)]
    async fn frozen_writer_delays_its_successor_and_cannot_overwrite_it() {
        let (dir, path, tag) = file_with("first");
        let lock = File::create(lock_of(&path)).unwrap();
        lock.try_lock_shared().unwrap();
        let frozen = Draft::create(&path).unwrap();

        let began = Instant::now();
        assert_eq!(replace(path.clone(), Some(tag.clone()), "second".into()).await.unwrap(), Some(tag_of(b"second")));
        assert!(began.elapsed() >= STALL_MAX);
        assert!(was_deleted(&frozen.publish(b"late", |from, to| fs::rename(from, to)).unwrap_err()));
        assert_eq!(replace(path.clone(), Some(tag), "late".into()).await.unwrap(), None);
        assert_eq!(fs::read(&path).unwrap(), b"second");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2);
    }

    #[test]
    fn exclusive_lock_of_an_earlier_release_keeps_a_writer_out() {
        let (_dir, path, tag) = file_with("first");
        let lock = File::create(lock_of(&path)).unwrap();
        lock.try_lock().unwrap();
        assert_eq!(attempt(&path, Some(&tag), b"second", &[]).unwrap(), Outcome::Locked);
        assert_eq!(fs::read(&path).unwrap(), b"first");
    }

    #[tokio::test]
    async fn concurrent_writers_lose_no_increment() {
        let (_dir, path, _) = file_with("0");
        let add_fifty = || async {
            let mut added = 0;
            while added < 50 {
                let count = fs::read_to_string(&path).unwrap();
                let next = (count.parse::<u32>().unwrap() + 1).to_string();
                let replaced = replace(path.clone(), Some(tag_of(count.as_bytes())), next.into()).await.unwrap();
                added += u32::from(replaced.is_some());
            }
        };
        tokio::join!(add_fifty(), add_fifty(), add_fifty(), add_fifty());
        assert_eq!(fs::read_to_string(&path).unwrap(), "200");
    }
}
