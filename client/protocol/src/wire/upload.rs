//! The frames with which a client writes a file into the spool of a node that is not on its machine. They were added in
//! 0.2.0.
//!
//! ```text
//! client ──Introduction, Upload──► node
//!        ◄─UploadAnswer, Ask…───         the client replies with the bytes, as in a push
//!        ──UploadEnd─────────────►
//!        ◄─UploadDone───────────         the client now saves the file, on its usual connection
//!        ──Hold…─────────────────►       the node removes the file when this connection ends
//! ```
//!
//! An upload uses the RPC port, so it works wherever the client's other requests do: through a Unix socket or a
//! forwarded port too.

use std::time::Duration;

use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::Epoch;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::ranges::HoleList;
use crate::api::Error;

/// A request to create a file in the spool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The name under which the file will be saved.
    pub name: Name,
    /// The epoch of that save, if it names one.
    pub epoch: Option<Epoch>,
    /// The node's process, from its [`Hello`](crate::api::Hello). Any other one refuses.
    pub process: Uuid,
    /// Size of the file, in bytes.
    pub size: u64,
    /// The holes of the file, which are not sent.
    pub holes: HoleList,
}

/// The reply to an [`Upload`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadAnswer(pub Result<Admission, Error>);

/// A node's forecast for the save, which spares the client a useless upload. The save makes the binding check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admission {
    /// The node requests the bytes.
    Accepted,
    /// Only another node could commit them.
    Elsewhere,
    /// No node could: the epoch is stale or missing, or the name has no owner.
    Nowhere,
}

/// The digest of the whole file, after its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadEnd(pub Digest);

/// The reply to an [`UploadEnd`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadDone(pub Result<Held, Error>);

/// A verified file in the spool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The `file` for the [save](crate::api::SaveRequest).
    pub ticket: String,
    /// Interval at which the node expects a [`Hold`].
    pub hold_every: Duration,
}

/// A sign that the client still needs the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold;

frames!(Upload = 27, UploadAnswer = 28, UploadEnd = 29, UploadDone = 30, Hold = 31);
