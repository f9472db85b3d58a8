//! The check that a store can keep two writers apart.
//!
//! The check replaces a small object on a condition that holds, and then on two that fail. Several machines may check
//! concurrently. Each of them succeeds in one replacement, so it makes another machine start again at most once.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;

use crate::error::{Error, Unfit};
use crate::format::envelope::FRAME_BYTES;
use crate::history::{HEAD, History, PROBE};
use crate::host::Tag;

/// Maximum number of writes for one replacement, and thus of machines whose concurrent checks are sure to end.
const WRITES_MAX: u32 = 32;
/// Number of writes that leave the object unchanged before the store counts as unfit. S3 may refuse one for a conflict
/// with a write that fails later.
const FUTILE_WRITES_MAX: u32 = 3;
/// Precision of a store's time stamps, in milliseconds.
const STAMP_MS: u64 = 1000;

impl History {
    /// Checks that the store accepts a write if its condition holds, shows it at once, and refuses it otherwise.
    pub async fn probe(&self) -> Result<(), Error> {
        let former = self.replace_probe().await?;
        for tag in [Some(&former), None] {
            if self.write_probe(tag).await?.0 {
                return Err(Unfit::IgnoresConditions.into());
            }
        }
        Ok(())
    }

    /// Returns a lower bound on the time from the head's last change to the last probe, by the store's clock.
    pub async fn age_at_probe(&self) -> Result<Duration, Error> {
        // The names of all steps sort before this key.
        let entries: Vec<_> = self.host.list(&self.folder, &self.key("a")).try_collect().await?;
        let stamp = |name| entries.iter().find(|entry| entry.key == self.key(name)).map(|entry| entry.modified.0);
        let age = stamp(PROBE).zip(stamp(HEAD)).map_or(0, |(probe, head)| probe.saturating_sub(head));
        Ok(Duration::from_millis(age.saturating_sub(STAMP_MS)))
    }

    /// Creates the object if necessary, and replaces it. Returns the tag that it had before.
    async fn replace_probe(&self) -> Result<Tag, Error> {
        let mut found = self.read_probe().await?;
        let mut futile = 0;
        let mut suspicion = Unfit::RefusesValidConditions;
        for _ in 0..WRITES_MAX {
            let (is_accepted, content) = self.write_probe(found.as_ref().map(|(_, tag)| tag)).await?;
            let next = self.read_probe().await?;
            // After a lost reply, the request may have collided with its own retry.
            let is_accepted = is_accepted || next.as_ref().is_some_and(|(stored, _)| *stored == content);
            if next == found {
                futile += 1;
                if is_accepted {
                    suspicion = Unfit::StaleReads;
                }
                if futile == FUTILE_WRITES_MAX {
                    return Err(suspicion.into());
                }
            } else if is_accepted && let Some((_, tag)) = found {
                return Ok(tag);
            }
            found = next;
        }
        Err(Error::Store(format!("other machines have replaced {} during {WRITES_MAX} attempts", self.key(PROBE))))
    }

    async fn read_probe(&self) -> Result<Option<(Bytes, Tag)>, Error> {
        self.host.read_tagged(&self.key(PROBE), FRAME_BYTES as u64).await
    }

    /// Returns whether the store has accepted the write, and its content. No content recurs, and therefore no tag.
    async fn write_probe(&self, tag: Option<&Tag>) -> Result<(bool, Bytes), Error> {
        let content = Bytes::copy_from_slice(&self.host.random());
        Ok((self.host.replace(&self.key(PROBE), tag, content.clone()).await?.is_some(), content))
    }
}
