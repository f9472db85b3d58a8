//! The handshake of every connection, and the frames of the data plane.
//!
//! Every connection to the RPC port or the data port starts with a [`Greeting`] frame from the connecting side and a
//! [`Welcome`] frame in reply. An unknown node, a removed node or another protocol is refused before anything else is
//! decoded. On the RPC port, tarpc messages follow. On the data port, request and reply frames follow. Some of them
//! precede a raw payload whose length they specify.
//!
//! The frame format is `"CRN1" | protocol u16 | kind u16 | length u32 | crc32c u32 | body`, little-endian. The length
//! is at most [`BODY_BYTES_MAX`]. The checksum covers the preceding header fields and the body. The body is
//! size-limited bincode.
//!
//! - [`ranges`]: the frames of transfers in which the receiver requests only the bytes that it lacks;
//! - [`patches`]: those of transfers in which the receiver gets only the changes since its version;
//! - [`commit_log`]: those that carry the fsyncs of `--sync`;
//! - [`upload`]: those with which a client without a spool sends its file.

/// Implements [`Frame`] for each `Type = number`.
macro_rules! frames {
    ($($frame:ident = $number:literal),*) => { $(impl super::Frame for $frame { const NUMBER: u16 = $number; })* };
}

pub mod commit_log;
pub mod patches;
pub mod ranges;
pub mod upload;

use std::time::Duration;

use bincode::Options;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Receipt, Version};
use cairn_store::time::LogTime;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The first bytes of every frame.
pub const MAGIC: [u8; 4] = *b"CRN1";
/// The protocol version. It is raised when old and new nodes become incompatible.
pub const PROTOCOL: u16 = 2;
/// Size of a frame's header, in bytes.
pub const HEADER_BYTES: usize = 16;
/// Maximum size of a frame's body, in bytes.
pub const BODY_BYTES_MAX: usize = 1 << 20;

/// The type of a frame. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u16)]
pub enum Kind {
    /// [`Greeting`].
    Greeting = 1,
    /// [`Welcome`].
    Welcome = 2,
    /// [`Push`].
    Push = 3,
    /// [`PushAnswer`].
    PushAnswer = 4,
    /// [`Sealed`].
    Sealed = 5,
    /// [`PushDone`].
    PushDone = 6,
    /// [`Pull`].
    Pull = 7,
    /// [`PullAnswer`].
    PullAnswer = 8,
    /// A snapshot of the replicated state. Sent only between nodes.
    Snapshot = 9,
    /// A chunk of a snapshot.
    SnapshotPiece = 10,
    /// The reply to a snapshot.
    SnapshotDone = 11,
    /// [`AskBackup`].
    AskBackup = 12,
    /// [`BackupAnswer`].
    BackupAnswer = 13,
    /// A chunk of a backup. An empty chunk marks the end.
    BackupPiece = 14,
}

/// A message that is sent as the body of a frame.
pub trait Body: Serialize + DeserializeOwned {
    /// The kind of frame that carries the message.
    const KIND: Kind;
}

/// A message with a numeric kind. Those added since 0.2.0 have no [`Kind`] variant.
pub trait Frame: Serialize + DeserializeOwned {
    /// The number of the frame's kind.
    const NUMBER: u16;
}

impl<B: Body> Frame for B {
    const NUMBER: u16 = B::KIND as u16;
}

/// An [`AskBackup`] from a client that can read the formats of level 3.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskWholeBackup(pub AskBackup);

impl Frame for AskWholeBackup {
    // The other numbers from 16 on are in `ranges`, `upload`, `patches` and `commit_log`.
    const NUMBER: u16 = 21;
}

macro_rules! bodies {
    ($($body:ident),*) => { $(impl Body for $body { const KIND: Kind = Kind::$body; })* };
}
bodies!(Greeting, Welcome, Push, PushAnswer, Sealed, PushDone, Pull, PullAnswer, AskBackup, BackupAnswer);

/// The first frame of a connection, which identifies the sender and the intended recipient.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Greeting {
    /// An application, an operator, or a node that is about to join.
    Client,
    /// A member.
    Node {
        /// The sender's cluster.
        cluster: ClusterId,
        /// The sender.
        from: (NodeId, Incarnation),
        /// The intended recipient.
        to: (NodeId, Incarnation),
    },
}

/// The result of a greeting.
pub type WelcomeResult = Result<(), Refusal>;

/// The reply to a greeting, which accepts or refuses the connection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome(pub WelcomeResult);

/// A request to store a copy of a version. The payload follows if the reply accepts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Push {
    /// The id of the client's request, for tracing one save across nodes.
    pub request: RequestId,
    /// The segment's id.
    pub segment: SegmentId,
    /// The segment's name.
    pub name: Name,
    /// The version that the content belongs to or will become.
    pub version: Version,
    /// The epoch of the save. A holder that knows a newer epoch refuses a save.
    pub epoch: Epoch,
    /// Whether this is a save rather than a repair.
    pub save: bool,
    /// The id of the new copy.
    pub copy: CopyId,
    /// Size of the payload, in bytes.
    pub size: u64,
}

/// The reply to a [`Push`], which accepts or refuses the payload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushAnswer(pub Result<(), Refusal>);

/// The frame after the payload of a push. The raw block table follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed {
    /// The digest of the payload.
    pub digest: Digest,
    /// The length of the table that follows, in bytes.
    pub table: u64,
    /// The sender's log time. It keeps a holder whose log lags from issuing a receipt that has already expired.
    pub time: LogTime,
}

/// The holder's receipt, once the copy is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushDone(pub Result<Receipt, Refusal>);

/// A request for a copy. A successful reply is followed by the block table, and then by the payload starting at
/// `from_block`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pull {
    /// The id of the client's request.
    pub request: RequestId,
    /// The copy's id.
    pub copy: CopyId,
    /// The first block to send.
    pub from_block: u64,
}

/// The reply to a [`Pull`], which describes the copy or refuses to send it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PullAnswer(pub Result<Offer, Refusal>);

/// A copy that is about to be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    /// Size of the copy, in bytes.
    pub size: u64,
    /// Digest of the copy's content.
    pub digest: Digest,
    /// The length of the table that follows, in bytes.
    pub table: u64,
}

/// A request for a backup of a cluster's metadata ([`cairn_store::meta::Backup`]). A backup of this cluster is
/// current as of the request. A successful reply is followed by the backup's records, in chunks of any length.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AskBackup {
    /// Maximum time to wait for a quorum.
    pub wait: Duration,
    /// The source of the backup.
    pub of: BackupOf,
}

/// The source of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupOf {
    /// The current state of this cluster.
    Cluster,
    /// The newest backup that a cluster has uploaded to global storage. `None` means this cluster, or else the only
    /// other one that has uploaded a backup.
    Stored(Option<ClusterId>),
    /// A backup reconstructed from a cluster's manifests in global storage.
    Manifests(Option<ClusterId>),
}

/// The reply to an [`AskBackup`]. The backup follows if it is `Ok`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupAnswer(pub Result<(), Refusal>);

/// The reason why the peer refused a connection or a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    /// The category of the refusal.
    pub code: RefusalCode,
    /// Human-readable description.
    pub message: String,
}

/// The category of a refusal. New variants are only appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RefusalCode {
    /// The cluster, node id or incarnation does not match.
    Stranger,
    /// The protocol version differs.
    Protocol,
    /// The node has reached its limit of connections or transfers.
    Busy,
    /// The node has no free space.
    Full,
    /// The node knows a newer epoch.
    StaleEpoch,
    /// The copy does not exist.
    Gone,
    /// The data does not match its digest.
    Corrupt,
    /// Any other reason.
    Other,
    /// The connecting node has been removed from the cluster, or the client's key is no longer valid.
    Removed,
}

/// An error in sending or receiving a frame.
#[derive(Debug, thiserror::Error)]
pub enum WireError {
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Io(#[from] std::io::Error),
    /// The peer does not use Cairn's protocol.
    #[error("the other side does not speak Cairn's protocol")]
    Magic,
    /// The peer uses another protocol version.
    #[error("the other side speaks protocol {0}, this one speaks {PROTOCOL}")]
    Protocol(u16),
    /// The frame has an unexpected kind.
    #[error("expected a frame of kind {wanted}, but received kind {found}")]
    Kind {
        /// The kind that was received.
        found: u16,
        /// The kind that was expected.
        wanted: u16,
    },
    /// The frame's length exceeds [`BODY_BYTES_MAX`].
    #[error("a frame of {0} bytes exceeds the limit of {BODY_BYTES_MAX}")]
    TooLong(u32),
    /// The frame was corrupted in transit.
    #[error("a frame's checksum does not match")]
    Checksum,
    /// The body cannot be decoded.
    #[error("a frame's body cannot be decoded: {0}")]
    Body(String),
}

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(BODY_BYTES_MAX as u64)
}

/// Encodes a frame with this kind and body.
pub fn encode(kind: Kind, body: &[u8]) -> Result<Vec<u8>, WireError> {
    encode_as(kind as u16, body)
}

/// Encodes a frame with a numeric kind. Kinds added since 0.2.0 have no [`Kind`] variant.
pub(crate) fn encode_as(kind: u16, body: &[u8]) -> Result<Vec<u8>, WireError> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    if body.len() > BODY_BYTES_MAX {
        return Err(WireError::TooLong(length));
    }
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(&MAGIC);
    bytes.extend_from_slice(&PROTOCOL.to_le_bytes());
    bytes.extend_from_slice(&kind.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), body);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(body);
    Ok(bytes)
}

/// A frame's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// The frame's kind, as a number.
    pub kind: u16,
    /// Length of the body in bytes, at most [`BODY_BYTES_MAX`].
    pub length: usize,
    seed: u32,
    crc: u32,
}

impl Header {
    /// Decodes and validates a header. The checksum is verified separately by [`Header::check`].
    pub fn decode(bytes: &[u8; HEADER_BYTES]) -> Result<Self, WireError> {
        let [m0, m1, m2, m3, p0, p1, k0, k1, l0, l1, l2, l3, c0, c1, c2, c3] = *bytes;
        if [m0, m1, m2, m3] != MAGIC {
            return Err(WireError::Magic);
        }
        let (protocol, length) = (u16::from_le_bytes([p0, p1]), u32::from_le_bytes([l0, l1, l2, l3]));
        if protocol != PROTOCOL {
            return Err(WireError::Protocol(protocol));
        }
        if length as usize > BODY_BYTES_MAX {
            return Err(WireError::TooLong(length));
        }
        let covered = [m0, m1, m2, m3, p0, p1, k0, k1, l0, l1, l2, l3];
        Ok(Self {
            kind: u16::from_le_bytes([k0, k1]),
            length: length as usize,
            seed: crc32c::crc32c(&covered),
            crc: u32::from_le_bytes([c0, c1, c2, c3]),
        })
    }

    /// Verifies the checksum of the header and `body`.
    pub fn check(&self, body: &[u8]) -> Result<(), WireError> {
        if crc32c::crc32c_append(self.seed, body) == self.crc { Ok(()) } else { Err(WireError::Checksum) }
    }
}

/// Sends one frame.
pub async fn send<B: Frame>(stream: &mut (impl AsyncWrite + Unpin + ?Sized), body: &B) -> Result<(), WireError> {
    let body = options().serialize(body).map_err(|e| WireError::Body(e.to_string()))?;
    send_as(stream, B::NUMBER, &body).await
}

/// Sends one frame whose body is already encoded.
pub async fn send_bytes(
    stream: &mut (impl AsyncWrite + Unpin + ?Sized),
    kind: Kind,
    body: &[u8],
) -> Result<(), WireError> {
    send_as(stream, kind as u16, body).await
}

async fn send_as(stream: &mut (impl AsyncWrite + Unpin + ?Sized), kind: u16, body: &[u8]) -> Result<(), WireError> {
    stream.write_all(&encode_as(kind, body)?).await?;
    stream.flush().await?;
    Ok(())
}

/// Receives one frame, which must be of the kind of `B`.
pub async fn receive<B: Frame>(stream: &mut (impl AsyncRead + Unpin + ?Sized)) -> Result<B, WireError> {
    let (kind, body) = receive_bytes(stream).await?;
    if kind != B::NUMBER {
        return Err(WireError::Kind { found: kind, wanted: B::NUMBER });
    }
    decode(&body)
}

/// Receives a frame of any kind and verifies its checksum. Returns the numeric kind and the body.
pub async fn receive_bytes(stream: &mut (impl AsyncRead + Unpin + ?Sized)) -> Result<(u16, Vec<u8>), WireError> {
    receive_at_most(stream, BODY_BYTES_MAX).await
}

/// Works like [`receive_bytes`], but refuses a body of more than `bytes_max` before it allocates.
pub async fn receive_at_most(
    stream: &mut (impl AsyncRead + Unpin + ?Sized),
    bytes_max: usize,
) -> Result<(u16, Vec<u8>), WireError> {
    let mut header = [0; HEADER_BYTES];
    stream.read_exact(&mut header).await?;
    let header = Header::decode(&header)?;
    if header.length > bytes_max {
        return Err(WireError::Body(format!(
            "it has {} bytes, more than the {bytes_max} allowed here",
            header.length
        )));
    }
    let mut body = vec![0; header.length];
    stream.read_exact(&mut body).await?;
    header.check(&body)?;
    Ok((header.kind, body))
}

/// Decodes a body.
pub fn decode<B: Frame>(body: &[u8]) -> Result<B, WireError> {
    options().deserialize(body).map_err(|e| WireError::Body(e.to_string()))
}

#[cfg(test)]
mod tests;
