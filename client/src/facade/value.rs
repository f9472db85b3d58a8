//! Version numbers, epochs, digests and kinds, and conversions from the types of the contract.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;
use std::time::{Duration, SystemTime};

use cairn_client_protocol::api::Replica;
use cairn_store::node::NodeName;
use cairn_store::time::WallTime;
use cairn_store::{digest, segment};

/// Defines a public number that wraps the type of the same name in `cairn_store::segment`.
macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub(super) segment::$name);

        impl $name {
            /// Wraps a number.
            pub const fn new(number: u64) -> Self {
                Self(segment::$name(number))
            }

            /// Returns the number.
            pub const fn get(self) -> u64 {
                self.0.0
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self::new)
            }
        }
    };
}

number! {
    /// The number of a version. The versions of a segment count 1, 2, 3… in commit order.
    Version
}

number! {
    /// The fencing token of a segment. Every claim raises it, and a save that names an older epoch is refused.
    Epoch
}

/// The BLAKE3 digest of a version's content. It is displayed as `b3sum` prints it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(pub(super) digest::Digest);

impl Digest {
    /// Returns the bytes of the digest.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0.0
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// The kind of content that a segment holds. It is fixed when the name is registered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Kind {
    /// The bytes of one file.
    File,
    /// A directory tree, stored as a tar stream.
    Tree,
}

impl Kind {
    pub(super) fn wrap(kind: segment::Kind) -> Self {
        match kind {
            segment::Kind::File => Self::File,
            segment::Kind::Tree => Self::Tree,
        }
    }

    pub(super) fn into_inner(self) -> segment::Kind {
        match self {
            Self::File => segment::Kind::File,
            Self::Tree => segment::Kind::Tree,
        }
    }
}

pub(super) fn system_time(time: WallTime) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(time.0)
}

pub(super) fn node_name(node: &Option<NodeName>) -> Option<&str> {
    node.as_ref().map(NodeName::as_str)
}

/// Returns the names of the nodes whose copy is durable.
pub(super) fn durable_nodes(copies: &[Replica]) -> Vec<&str> {
    copies.iter().filter(|copy| copy.state == segment::CopyState::Durable).map(|copy| copy.node.as_str()).collect()
}
