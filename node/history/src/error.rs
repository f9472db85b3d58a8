//! The errors of all operations.

use std::io;

use cairn_store::segment::Version;

use crate::format::flaw::Flaw;

/// A failed operation on a history.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the store failed. A write may still take effect, and the operation can be repeated.
    #[error("{0}")]
    Store(String),
    /// The store has refused a request with these credentials.
    #[error("{0}")]
    Denied(String),
    /// The local bytes of a version cannot be read or encoded.
    #[error("local error: {0}")]
    Local(#[from] io::Error),
    /// An object or the head is unusable.
    #[error("{key} {flaw}")]
    Unreadable {
        /// Its key in the store.
        key: String,
        /// The reason.
        flaw: Flaw,
    },
    /// No path leads to a version.
    #[error("version {version} cannot be restored: {why}")]
    Broken {
        /// The version.
        version: Version,
        /// The first fault on its paths.
        why: String,
        /// The newest earlier version whose path has no known fault.
        intact: Option<Version>,
    },
    /// The history does not have the chosen version.
    #[error("the history has no such version")]
    NoVersion,
    /// A new writer has dropped the unconfirmed version that was being read. A new restore finds its replacement.
    #[error("another writer has replaced version {0} while it was being read")]
    Superseded(Version),
    /// Another writer has replaced the head.
    #[error("another writer has taken the history")]
    Taken,
    /// An upload would go back, or give one number to two contents.
    #[error("version {0} does not continue the history, which has reached version {1}")]
    NotNext(Version, Version),
    /// The store cannot hold a history.
    #[error(transparent)]
    Unfit(#[from] Unfit),
}

/// The reason why a store cannot hold a history. No retry helps.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// The store has accepted a write whose condition fails.
    #[error("the store ignores the If-Match or If-None-Match of conditional writes")]
    IgnoresConditions,
    /// The store has sent this reply to a write with a condition.
    #[error("the store does not implement conditional writes: {0}")]
    RejectsConditions(String),
    /// The store has refused writes whose condition holds.
    #[error("the store refuses conditional writes whose If-Match or If-None-Match holds")]
    RefusesValidConditions,
    /// The store has returned the former content of an object after a write.
    #[error("the store returns an outdated object after a write")]
    StaleReads,
    /// The store has sent this reply to a write that had a checksum.
    #[error("the store requires a checksum, and does not accept the one that was sent: {0}")]
    RejectsChecksum(String),
}

impl Unfit {
    /// Returns the remedy.
    pub fn hint(&self) -> &'static str {
        match self {
            Self::IgnoresConditions | Self::RejectsConditions(_) | Self::RefusesValidConditions => {
                "use another store, or add conditional_put=disabled to its s3:// URL and write from only one machine; \
                 see docs/providers.md#stores-without-conditional-writes"
            }
            Self::StaleReads => "use an endpoint without a cache, in the bucket's own region; see docs/providers.md",
            Self::RejectsChecksum(_) => {
                "try checksum_algorithm=sha256 or crc64nvme in the URL, or use a bucket without Object Lock"
            }
        }
    }
}
