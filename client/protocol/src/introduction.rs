//! The first frame of a connection between programs of release 0.2.0 or newer. Its body is extensible JSON: unknown
//! fields are ignored.
//!
//! A client sends an introduction to use [`CairnJson`](crate::api::call::CairnJson). A member sends one once the
//! cluster's level is 3 or higher, so that a node whose program is too old is refused with a reason. All other
//! connections still start with a [`Greeting`]. The reply to either is a [`Welcome`](crate::wire::Welcome). A 0.1.0
//! node closes the connection when it receives an introduction.

use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::level::Level;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};

use crate::wire::{self, Body, Greeting, WireError};

/// The frame kind of an introduction. See [`wire::Kind`] for the other kinds.
pub const KIND: u16 = 15;
/// Maximum size of the body of a first frame, in bytes. Its sender has not been admitted yet.
const BODY_BYTES_MAX: usize = 16 << 10;

/// A description of the sender, sent as the first frame.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Introduction {
    /// The version of the sender's program.
    pub program: String,
    /// The highest level that the sender supports.
    pub supports: Level,
    /// The sender's membership. `None` for a client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member: Option<Membership>,
    /// Whether the client continues with an [upload](wire::upload) instead of JSON requests.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub uploads: bool,
    /// Whether the client continues with a [commit log](wire::commit_log) instead.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub appends: bool,
}

/// The membership of a node that introduces itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Membership {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The cluster's level, as known to the sender.
    pub level: Level,
    /// The sender.
    pub from: (NodeId, Incarnation),
    /// The intended recipient.
    pub to: (NodeId, Incarnation),
}

impl Introduction {
    /// Returns this program's introduction as a client.
    pub fn client() -> Self {
        Self {
            program: env!("CARGO_PKG_VERSION").into(),
            supports: Level::NEWEST,
            member: None,
            uploads: false,
            appends: false,
        }
    }

    /// Returns this program's introduction as a client that uploads a file.
    pub fn uploader() -> Self {
        Self { uploads: true, ..Self::client() }
    }

    /// Returns this program's introduction as an agent that opens a commit log.
    pub fn appender() -> Self {
        Self { appends: true, ..Self::client() }
    }

    /// Returns this program's introduction as a member.
    pub fn member(cluster: ClusterId, level: Level, from: (NodeId, Incarnation), to: (NodeId, Incarnation)) -> Self {
        Self { member: Some(Membership { cluster, level, from, to }), ..Self::client() }
    }

    async fn send(&self, stream: &mut (impl AsyncWrite + Unpin + ?Sized)) -> Result<(), WireError> {
        let body = serde_json::to_vec(self).map_err(|error| WireError::Body(error.to_string()))?;
        stream.write_all(&wire::encode_as(KIND, &body)?).await?;
        stream.flush().await?;
        Ok(())
    }
}

/// The first frame of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum First {
    /// The first frame used by 0.1.0.
    Greeting(Greeting),
    /// The first frame added in 0.2.0.
    Introduction(Introduction),
}

impl First {
    /// Sends the frame.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn send(&self, stream: &mut (impl AsyncWrite + Unpin + ?Sized)) -> Result<(), WireError> {
        match self {
            Self::Greeting(greeting) => wire::send(stream, greeting).await,
            Self::Introduction(introduction) => introduction.send(stream).await,
        }
    }

    /// Receives the first frame.
    ///
    /// # Errors
    /// The connection broke, or the frame is not a valid first frame.
    pub async fn receive(stream: &mut (impl AsyncRead + Unpin + ?Sized)) -> Result<Self, WireError> {
        let (kind, body) = wire::receive_at_most(stream, BODY_BYTES_MAX).await?;
        Self::decode(kind, &body)
    }

    /// Decodes the body of a frame of this kind.
    ///
    /// # Errors
    /// The frame is not a valid first frame.
    pub fn decode(kind: u16, body: &[u8]) -> Result<Self, WireError> {
        if kind == KIND {
            let introduction = serde_json::from_slice(body).map_err(|error| WireError::Body(error.to_string()))?;
            return Ok(Self::Introduction(introduction));
        }
        if kind != Greeting::KIND as u16 {
            return Err(WireError::Kind { found: kind, wanted: Greeting::KIND as u16 });
        }
        wire::decode(body).map(Self::Greeting)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use uuid::Uuid;

    use super::*;

    #[tokio::test]
    async fn unknown_fields_in_an_introduction_are_ignored() {
        let member = (NodeId(1), Incarnation(Uuid::from_u128(1)));
        let sent = Introduction::member(ClusterId(Uuid::from_u128(2)), Level(3), member, member);
        let mut bytes = Vec::new();
        sent.send(&mut bytes).await.unwrap();
        assert_eq!(First::receive(&mut bytes.as_slice()).await.unwrap(), First::Introduction(sent));

        let newer = br#"{"program":"0.9.0","supports":9,"region":"eu"}"#;
        let First::Introduction(read) = First::decode(KIND, newer).unwrap() else {
            panic!("expected an introduction")
        };
        assert_eq!((read.program.as_str(), read.supports, read.member), ("0.9.0", Level(9), None));
    }

    #[tokio::test]
    async fn long_first_frame_is_refused_by_its_header_alone() {
        let frame = wire::encode_as(KIND, &[b' '; BODY_BYTES_MAX + 1]).unwrap();
        let refused = First::receive(&mut &frame[..wire::HEADER_BYTES]).await.unwrap_err();
        assert!(refused.to_string().contains("more than the 16384"), "{refused}");
    }

    #[tokio::test]
    async fn a_greeting_of_0_1_0_is_understood() {
        let mut bytes = Vec::new();
        wire::send(&mut bytes, &Greeting::Client).await.unwrap();
        assert_eq!(First::receive(&mut bytes.as_slice()).await.unwrap(), First::Greeting(Greeting::Client));
        assert_matches!(First::decode(2, b""), Err(WireError::Kind { found: 2, wanted: 1 }));
    }
}
