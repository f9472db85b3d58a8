//! The failover agent.
//!
//! - [`machine`]: its decisions, as a state machine without IO;
//! - [`cut`]: reads all files of a running program as of one instant;
//! - [`status_file`]: reports unsaved state to the node.
//!
//! `cairn run` executes the machine's actions.

pub mod cut;
pub mod machine;
pub mod status_file;
