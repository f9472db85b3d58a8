//! The commands that change keys, and the wrapper that carries a command's caller. Since level 3.

use std::cell::Cell;
use std::time::Duration;

use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize};

use super::{Command, Request, Source};
use crate::access::{Grant, KeyName, NodeKeys, PublicKey, Rights, Who};
use crate::id::{Incarnation, NodeId};
use crate::time::LogTime;

/// A command that changes keys. New variants must be added at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Closes a cluster before it is created, so that it is never open.
    Begin {
        /// The keys of the first node.
        keys: NodeKeys,
        /// The cluster's key.
        cluster_key: PublicKey,
        /// A key with which any number of nodes can join.
        invitation: Option<PublicKey>,
    },
    /// Records the keys of a member of an open cluster.
    Enroll {
        /// The member.
        node: NodeId,
        /// The member's incarnation.
        incarnation: Incarnation,
        /// The member's keys.
        keys: NodeKeys,
    },
    /// Sets the key of a cluster that has none.
    FirstKey(PublicKey),
    /// Replaces the cluster's key.
    Rotate {
        /// The client's request.
        request: Request,
        /// The new key.
        key: PublicKey,
    },
    /// Adds a client's key.
    Grant {
        /// The client's request.
        request: Request,
        /// The key.
        key: NewKey,
        /// The requests that the key may make.
        rights: Rights,
        /// Whether the key is an invitation for one node.
        is_invitation: bool,
    },
    /// Replaces a client's key by one with the same name and rights.
    Renew {
        /// The client's request.
        request: Request,
        /// The new key. Without a lifetime, it gets that of the old one.
        key: NewKey,
        /// Time for which the old key stays valid.
        grace: Duration,
    },
    /// Removes all keys with a name.
    Revoke {
        /// The client's request.
        request: Request,
        /// The name.
        name: KeyName,
    },
    /// Closes the cluster to callers without a key. A cluster is never opened again.
    Close,
    /// Restores keys from a backup. Keys and names that are already known are left unchanged.
    Restore {
        /// The state that is being restored.
        source: Source,
        /// Log time of that state.
        time: LogTime,
        /// A batch of its keys.
        grants: Vec<(PublicKey, Grant)>,
    },
    /// Replaces the cluster's key after the removal of a node, unless it has been replaced already.
    NextKey {
        /// The key that the removed node holds.
        old: PublicKey,
        /// The new key.
        new: PublicKey,
    },
}

/// A key that is being issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKey {
    /// The key's name.
    pub name: KeyName,
    /// The public key.
    pub public: PublicKey,
    /// The cluster key that the holder will trust.
    pub pin: PublicKey,
    /// The key's lifetime, in log time.
    pub span: Option<Duration>,
}

impl Command {
    /// Returns the command as made by `who`. A command without the wrapper has no caller, or one without a key.
    #[must_use]
    pub fn by(self, who: Who) -> Self {
        if who == Who::Anonymous { self } else { Self::As { who, command: Box::new(self) } }
    }

    /// Returns the command in a form that is rejected once the cluster is closed.
    #[must_use]
    pub fn while_open(self) -> Self {
        if matches!(self, Self::WhileOpen(_)) { self } else { Self::WhileOpen(Box::new(self)) }
    }

    /// Returns the caller and the command inside the wrappers.
    pub fn unwrapped(&self) -> (Who, &Self) {
        match self {
            Self::WhileOpen(command) => command.unwrapped(),
            Self::As { who, command } => (*who, command),
            bare => (Who::Anonymous, bare),
        }
    }
}

/// The wrappers of a command, outermost first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Wrapper {
    WhileOpen,
    As,
}

pub(super) fn decode_while_open<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Command>, D::Error> {
    decode_inside(Wrapper::WhileOpen, deserializer)
}

pub(super) fn decode_as<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<Command>, D::Error> {
    decode_inside(Wrapper::As, deserializer)
}

/// Decodes the command inside a wrapper. Fails unless the wrappers are in order, because deep nesting would overflow
/// the stack.
fn decode_inside<'de, D: Deserializer<'de>>(wrapper: Wrapper, deserializer: D) -> Result<Box<Command>, D::Error> {
    thread_local!(static INNERMOST: Cell<Option<Wrapper>> = const { Cell::new(None) });
    let outer = INNERMOST.get();
    if outer >= Some(wrapper) {
        return Err(D::Error::custom("a command has too many wrappers"));
    }
    INNERMOST.set(Some(wrapper));
    let decoded = Box::deserialize(deserializer);
    INNERMOST.set(outer);
    decoded
}

#[cfg(test)]
mod tests {
    use bincode::Options;

    use super::*;
    use crate::record::bincode_options;

    #[test]
    fn only_wrappers_in_order_are_decoded() {
        let who = Who::Operator(NodeId(1));
        let decoded = |command: &Command| {
            bincode_options().deserialize::<Command>(&bincode_options().serialize(command).unwrap()).ok()
        };
        let (called, open) = (Command::Tick.by(who), Command::Tick.while_open());
        for bad in [called.clone().by(who), open.clone().by(who), Command::WhileOpen(Box::new(open.clone()))] {
            assert_eq!(decoded(&bad), None);
        }
        for good in [called.clone().while_open(), called, open.while_open()] {
            assert_eq!(decoded(&good), Some(good));
        }
    }
}
