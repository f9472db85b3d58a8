//! Identifiers. None of them depends on an address or a location.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

macro_rules! uuid_id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub Uuid);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.hyphenated().fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = uuid::Error;

            fn from_str(text: &str) -> Result<Self, uuid::Error> {
                text.parse().map(Self)
            }
        }
    };
}

uuid_id! {
    /// The permanent id of a cluster. A restored cluster gets a new one.
    ClusterId
}
uuid_id! {
    /// The random id that a data directory gets when it is created. Every port identifies a node by its id *and* its
    /// incarnation.
    Incarnation
}
uuid_id! {
    /// The id of one registration of a name. Registering the name again creates another segment.
    SegmentId
}
uuid_id! {
    /// The id of one version's bytes on one node. It is new for each target and attempt, and never reused.
    CopyId
}
uuid_id! {
    /// The id of a base and its patches on one node.
    StackId
}
uuid_id! {
    /// The id of a commit log. No application learns it, so none can forge a record inside its own bytes.
    CommitLogId
}

uuid_id! {
    /// The id of a global storage. It comes from the marker stored there and is independent of the address.
    TierId
}
uuid_id! {
    /// The id of a client's request. A retry with the same id gets the same result.
    RequestId
}

impl RequestId {
    /// Derives the id of one step of this request. It is the same for every retry.
    pub fn step(&self, step: &str) -> Self {
        let mut hasher = blake3::Hasher::new_derive_key("cairn 2026 request step");
        hasher.update(self.0.as_bytes()).update(step.as_bytes());
        let mut bytes = [0; 16];
        hasher.finalize_xof().fill(&mut bytes);
        Self(uuid::Builder::from_custom_bytes(bytes).into_uuid())
    }
}

/// A node's number in the cluster. It is assigned when the node joins, and never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "#{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_are_stable_and_differ() {
        let request = RequestId(Uuid::from_u128(7));
        assert_eq!(request.step("commit"), request.step("commit"));
        assert_ne!(request.step("commit"), request.step("register"));
        assert_ne!(request.step("commit"), RequestId(Uuid::from_u128(8)).step("commit"));
    }
}
