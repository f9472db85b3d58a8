//! Loops that look after this node's disk and its copies.
//!
//! - [`collect`]: the only code that deletes published copies, once they can never be referenced again;
//! - `parents`: the unreferenced copies that the collector keeps for a later patch;
//! - `last_copies`: the released copies that the collector keeps, because their versions have no other;
//! - [`commit_logs`]: folds, closes and deletes the commit logs on this node; `surplus`: keeps those with records that no version has;
//! - [`journal`]: makes small copies durable, and later their files;
//! - [`stacks`]: compacts patches, and checks the copies that share a damaged base; `room`: frees space under `--to`;
//! - [`scrub`]: verifies every copy periodically; [`space`]: measures free disk space;
//! - [`repeats`]: logs the counts of frequent events; [`metadata`]: estimates the memory of the metadata;
//! - [`adopt`]: adopts this node's copies from a former cluster; [`log_size`]: bounds the Raft log in bytes.

pub mod adopt;
pub mod collect;
pub mod commit_logs;
pub mod journal;
mod last_copies;
pub mod log_size;
pub mod metadata;
mod parents;
pub mod repeats;
mod room;
pub mod scrub;
pub mod space;
pub mod stacks;
mod surplus;
