//! Reads a version of an existing segment from its history, for a load or a repair.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_node_history::{Choice, Error as Failed, Restore};
use cairn_store::digest::Digest;
use cairn_store::id::TierId;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

use super::Histories;
use super::download::next_block;
use crate::global::{GlobalError, is_there};

/// Reason why a history did not deliver a version.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RecallError {
    /// The version was never uploaded, has expired, or has other bytes there.
    #[error("its history does not have it")]
    Absent,
    /// No path of intact objects leads to the version.
    #[error("{0}")]
    Damaged(String),
    /// The history cannot be read now, which proves nothing about the version.
    #[error("{0}")]
    Unavailable(String),
}

impl From<Failed> for RecallError {
    fn from(error: Failed) -> Self {
        match error {
            Failed::NoVersion => Self::Absent,
            Failed::Broken { .. } => Self::Damaged(error.to_string()),
            // A head can be repaired, and a key can be supplied.
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

/// A version that is being read from the storage `tier`.
pub(crate) struct Recall<'a> {
    node: &'a Histories,
    restore: Restore,
    tier: TierId,
    begun: Duration,
}

impl<'a> Recall<'a> {
    /// Opens a version, if the history has these bytes under its number.
    pub(crate) async fn open(
        node: &'a Histories,
        tier: TierId,
        name: &Name,
        (version, digest): (Version, Digest),
    ) -> Result<Self, RecallError> {
        match Restore::open(&node.history(name), Choice::Number(version)).await {
            Ok(restore) if restore.manifest().digest == digest => {
                Ok(Self { node, restore, tier, begun: node.env.clock.now() })
            }
            Ok(_) => Err(RecallError::Absent),
            Err(error) => Err(node.confirm_failure(tier, error).await),
        }
    }

    /// Returns the next block, or `None` once all blocks have matched the digest.
    pub(crate) async fn next_block(&mut self) -> Result<Option<Vec<u8>>, RecallError> {
        match next_block(self.node, &mut self.restore, self.begun).await {
            Ok(block) => Ok(block),
            Err(error) => Err(self.node.confirm_failure(self.tier, error).await),
        }
    }
}

impl Histories {
    /// Returns the versions to which a path of listed objects leads, each with the time of its commit.
    pub(crate) async fn listed_versions(
        &self,
        tier: TierId,
        name: &Name,
    ) -> Result<BTreeSet<(Version, WallTime)>, RecallError> {
        match self.history(name).versions().await? {
            none if none.is_empty() => match self.confirm_failure(tier, Failed::NoVersion).await {
                RecallError::Absent => Ok(BTreeSet::new()),
                error => Err(error),
            },
            versions => Ok(versions.into_iter().collect()),
        }
    }

    /// Converts an error. A missing object counts only while the store itself is present.
    async fn confirm_failure(&self, tier: TierId, error: Failed) -> RecallError {
        match error.into() {
            error @ RecallError::Unavailable(_) => error,
            error if is_there(&self.global, &*self.setup.objects, tier).await => error,
            _ => RecallError::Unavailable(GlobalError::Changed.to_string()),
        }
    }
}
