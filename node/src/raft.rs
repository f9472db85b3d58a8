//! Consensus. openraft runs the protocol; this module gives it storage, messages and a state machine.
//! [`crate::cluster`] carries the messages.
//!
//! - [`types`]: openraft's type parameters;
//! - [`log`]: the log and the vote on disk (the simulation has its own);
//! - [`machine`]: entries applied to [`cairn_store::meta::State`], snapshots, and the [`machine::View`] that
//!   the rest of the node reads;
//! - [`message`]: Raft's messages in their frozen wire format;
//! - [`rpc`]: the contract between members.

pub mod log;
pub mod machine;
pub mod message;
pub mod rpc;
pub mod types;

pub use machine::{Machine, View};
pub use types::Types;

/// This node's Raft instance.
pub type Raft = openraft::Raft<Types, Machine>;
