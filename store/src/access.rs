//! Keys and their rights. Only public keys appear here, so a log, a snapshot or a backup lets nobody in.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::id::{Incarnation, NodeId};
use crate::name::Name;
use crate::node::NodeName;
use crate::time::LogTime;

/// Maximum number of names to which a key can be limited.
pub const KEY_NAMES_MAX: usize = 16;

/// An Ed25519 public key. JSON shows it in hex.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Returns the first 16 hex digits, which identify the key in tables and logs.
    pub fn fingerprint(&self) -> String {
        self.to_string().chars().take(16).collect()
    }
}

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&blake3::Hash::from_bytes(self.0).to_hex())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.fingerprint())
    }
}

impl Serialize for PublicKey {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de> Deserialize<'de> for PublicKey {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return <[u8; 32]>::deserialize(deserializer).map(Self);
        }
        let bytes = blake3::Hash::from_hex(String::deserialize(deserializer)?).map_err(serde::de::Error::custom)?;
        Ok(Self(*bytes.as_bytes()))
    }
}

/// The public keys of one incarnation of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeKeys {
    /// The key with which the node identifies itself to other members.
    pub member: PublicKey,
    /// The key for the node's own user and root.
    pub operator: PublicKey,
    /// The key for the applications on the node's machine.
    pub application: PublicKey,
}

/// The caller of a request, as the node that received it has authenticated it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Who {
    /// A caller without a key.
    Anonymous,
    /// A caller with a key that does not belong to a node.
    Key(PublicKey),
    /// A caller with this node's operator key.
    Operator(NodeId),
    /// A caller with this node's application key, or on its Unix socket.
    Application(NodeId),
}

/// A kind of request that a key may make. New variants must be added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// List, show and watch segments.
    Watch,
    /// Read the bytes of versions.
    Load,
    /// Save, pin and unpin versions.
    Save,
    /// Take, renew and release ownership.
    Claim,
    /// Remove segments and versions.
    Rm,
    /// Read the state of the cluster, without the names of segments.
    Monitor,
    /// Add a node. A member can read and change everything.
    Join,
    /// Make any request, including those that change members and keys.
    Operate,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 8] =
        [Self::Watch, Self::Load, Self::Save, Self::Claim, Self::Rm, Self::Monitor, Self::Join, Self::Operate];

    /// Returns the word for the right on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Watch => "watch",
            Self::Load => "load",
            Self::Save => "save",
            Self::Claim => "claim",
            Self::Rm => "rm",
            Self::Monitor => "monitor",
            Self::Join => "join",
            Self::Operate => "operate",
        }
    }

    /// Whether the right applies to segments, and not to the cluster as a whole.
    pub fn is_about_names(self) -> bool {
        matches!(self, Self::Watch | Self::Load | Self::Save | Self::Claim | Self::Rm)
    }
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The names that a request is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Names<'a> {
    /// Every name. Also used for requests about the cluster as a whole.
    All,
    /// At least one name that starts with this text. The reply must leave out the others.
    Some(&'a str),
    /// Exactly this name.
    One(&'a Name),
}

/// The requests that a key may make.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rights {
    /// The kinds of request.
    pub may: BTreeSet<Right>,
    /// The names to which the key is limited, each with the names below it. Empty means all names.
    pub on: BTreeSet<Name>,
}

impl Rights {
    /// Returns the rights of an invitation.
    pub fn to_join() -> Self {
        Self { may: BTreeSet::from([Right::Join]), on: BTreeSet::new() }
    }

    /// Whether these rights cover a request.
    pub fn allow(&self, right: Right, names: Names<'_>) -> bool {
        if self.may.contains(&Right::Operate) {
            return true;
        }
        let is_covered = |scope: &Name| match names {
            Names::All => false,
            Names::Some(prefix) => scope.as_str().starts_with(prefix) || is_within(prefix, scope),
            Names::One(name) => is_within(name.as_str(), scope),
        };
        self.may.contains(&right) && (!right.is_about_names() || self.on.is_empty() || self.on.iter().any(is_covered))
    }

    /// Checks that the rights are bounded and mean what they appear to.
    ///
    /// # Errors
    /// The rule that they violate.
    pub fn check(&self) -> Result<(), String> {
        if self.may.is_empty() {
            Err("a key needs at least one right".into())
        } else if self.on.len() > KEY_NAMES_MAX {
            Err(format!("a key can be limited to at most {KEY_NAMES_MAX} names, not {}", self.on.len()))
        } else if !self.on.is_empty() && (self.may.contains(&Right::Join) || self.may.contains(&Right::Operate)) {
            Err("the rights join and operate give access to all names, so they cannot be limited to some".into())
        } else {
            Ok(())
        }
    }
}

/// Whether `name` is `scope` or lies below it. `app/web` does not cover `app/webshop`.
fn is_within(name: &str, scope: &Name) -> bool {
    name.strip_prefix(scope.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// A key's name. It follows the same rules as a node's.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct KeyName(NodeName);

/// The text is not a valid key name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a key name: use 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or a digit")]
pub struct InvalidKeyName(String);

impl FromStr for KeyName {
    type Err = InvalidKeyName;

    fn from_str(text: &str) -> Result<Self, InvalidKeyName> {
        text.parse().map(Self).map_err(|_| InvalidKeyName(text.into()))
    }
}

impl fmt::Display for KeyName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The cluster's record of a client's key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The key's name. It is unique among the keys that have not been replaced.
    pub name: KeyName,
    /// The requests that the key may make.
    pub rights: Rights,
    /// The cluster key that the holder trusts.
    pub pin: PublicKey,
    /// The lifetime with which the key was issued. `None` if it never expires.
    pub span: Option<Duration>,
    /// Log time from which the key is refused.
    pub expires: Option<LogTime>,
    /// The kind of key.
    pub kind: KeyKind,
}

impl Grant {
    /// Whether the key has expired at this log time.
    pub fn has_expired(&self, now: LogTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }

    /// Returns the log time left until the key expires. `None` if it never does.
    pub fn remaining(&self, now: LogTime) -> Option<Duration> {
        self.expires.map(|expires| Duration::from_millis(expires.0.saturating_sub(now.0)))
    }
}

/// The kind of a client's key. New variants must be added at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyKind {
    /// A key that is valid until it is removed or expires.
    Regular,
    /// The predecessor of a renewed key, during its grace period.
    Replaced,
    /// A key with which one node can join.
    Invitation,
    /// An invitation with which this incarnation has joined. It can only repeat that join.
    Used(Incarnation),
}

/// Reason why a caller may not make a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Denial {
    /// The cluster is closed, and the caller has no key.
    #[error("this cluster is closed, and no key was presented")]
    NoKey,
    /// The key is not in the replicated state.
    #[error("the cluster does not know this key: it was removed or renewed")]
    Unknown,
    /// The key's lifetime is over.
    #[error("the key {0} has expired")]
    Expired(KeyName),
    /// Another node has joined with the invitation.
    #[error("this invitation has already been used")]
    Used,
    /// The key belongs to a node that was removed.
    #[error("this key belongs to node {0}, which was removed from the cluster")]
    Removed(NodeId),
    /// The key lacks a right.
    #[error("{}", describe_lack(.key.as_ref(), *.right, .names.as_deref()))]
    Lacks {
        /// The key's name. `None` for a local application.
        key: Option<KeyName>,
        /// The right that the request needs.
        right: Right,
        /// The name or prefix that the request is about.
        names: Option<String>,
    },
}

fn describe_lack(key: Option<&KeyName>, right: Right, names: Option<&str>) -> String {
    let holder = key.map_or_else(|| "a local application".into(), |name| format!("the key {name}"));
    let on = names.map_or_else(String::new, |names| format!(" on {names}"));
    format!("{holder} lacks the right \"{right}\"{on}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(may: &[Right], on: &[&str]) -> Rights {
        Rights { may: may.iter().copied().collect(), on: on.iter().map(|name| name.parse().unwrap()).collect() }
    }

    #[test]
    fn name_covers_itself_and_the_names_below_it() {
        let web = rights(&[Right::Save], &["app/web"]);
        let allows = |name: &str| web.allow(Right::Save, Names::One(&name.parse().unwrap()));
        assert!(allows("app/web") && allows("app/web/state"));
        assert!(!allows("app/webshop") && !allows("app") && !allows("other/app/web"));
        assert!(!web.allow(Right::Load, Names::One(&"app/web".parse().unwrap())));
        assert!(!web.allow(Right::Save, Names::All));
    }

    #[test]
    fn prefix_is_allowed_if_a_covered_name_can_start_with_it() {
        let web = rights(&[Right::Watch], &["app/web"]);
        for prefix in ["", "ap", "app/", "app/web", "app/web/", "app/web/st"] {
            assert!(web.allow(Right::Watch, Names::Some(prefix)), "{prefix}");
        }
        for prefix in ["b", "app/webs", "app/db"] {
            assert!(!web.allow(Right::Watch, Names::Some(prefix)), "{prefix}");
        }
    }

    #[test]
    fn rights_over_the_whole_cluster_cannot_be_limited_to_names() {
        assert!(rights(&[Right::Operate], &["app"]).check().is_err());
        assert!(rights(&[Right::Join], &["app"]).check().is_err());
        assert!(rights(&[], &[]).check().is_err());
        assert!(rights(&[Right::Monitor, Right::Load], &["app"]).allow(Right::Monitor, Names::All));
        assert!(Right::ALL.iter().all(|right| rights(&[Right::Operate], &[]).allow(*right, Names::All)));
    }

    #[test]
    fn public_key_is_hex_in_json() {
        let key = PublicKey([0xab; 32]);
        let json = serde_json::to_string(&key).unwrap();
        assert_eq!(json, format!("\"{}\"", "ab".repeat(32)));
        assert_eq!(serde_json::from_str::<PublicKey>(&json).unwrap(), key);
        assert!(serde_json::from_str::<PublicKey>("\"ab\"").is_err());
    }
}
