//! The data plane: payloads travel directly between nodes, never through Raft.
//!
//! ```text
//! push   owner ──Push──► holder          pull   loader ──Pull──► holder
//!        owner ◄─PushAnswer─ holder             loader ◄─PullAnswer, table, payload─ holder
//!        owner ──payload, Sealed, table──► holder
//!        owner ◄─PushDone (receipt)─ holder
//! ```
//!
//! - [`port`]: serves the requests of a connection in sequence, after the handshake;
//! - [`push`] and [`receive`]: the two sides of sending a new version to a holder;
//! - `draft`: a copy that a push or a pull is writing;
//! - [`pull`] and [`serve`]: the two sides of a load's transfer, which can resume at any block;
//! - [`digest`]: computes the block table and digest of a source in one pass;
//! - [`stream`]: transfers payloads over any async stream, for connections without a faster method;
//! - [`snapshot`]: sends the replicated state to a member that is far behind;
//! - [`backup`]: sends the replicated state to a client;
//! - `pieces`: splits the records of a snapshot or backup into frames.

pub mod backup;
pub mod digest;
mod draft;
mod pieces;
pub mod port;
pub mod pull;
pub mod push;
pub mod receive;
pub mod serve;
pub mod snapshot;
pub mod stream;

use cairn_client::wire::{Refusal, RefusalCode};

/// Error text for a quarantined copy.
pub(crate) const QUARANTINED: &str = "its copy is in quarantine: its bytes failed verification";

pub(crate) fn refusal(code: RefusalCode, message: impl Into<String>) -> Refusal {
    Refusal { code, message: message.into() }
}
