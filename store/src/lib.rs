//! Cairn's data model, state machine, planners and on-disk storage. No network, no async, no clock.
//!
//! - basic types, one per file: [`name`], [`id`], [`time`], [`digest`], [`patch`], [`segment`], [`attributes`], [`lease`],
//!   [`archive`] (global storage), [`node`], [`access`] (keys and rights), [`steering`] (rules and orders),
//!   [`application`] (names with agents), [`branch`] (the descent of their files), [`safety`] (their safety pins),
//!   [`commit_log`] (the fsyncs of `--sync`);
//! - [`level`]: the commands, rules and formats that a cluster may use during an upgrade;
//! - [`meta`]: the replicated state machine. Only its commands change the state;
//! - [`plan`]: every decision (where to place copies, whether enough are durable, which holder to try first) as a
//!   pure function from a view to a plan;
//! - [`record`]: the envelope of every durable record;
//! - [`crash`]: crash points, where tests can end the process in builds that enable them;
//! - [`disk`]: a node's data directory, on a replaceable file system;
//! - [`proc`]: the kernel's `/proc`, for all crates.
//!
//! The rules R1 to R28 are defined in `ARCHITECTURE.md`.
//!
//! `meta` and `plan` import only the basic types, iterate only over ordered maps, and take time, liveness and
//! randomness as arguments. As a result, every node that applies the same log reaches the same state, and any
//! decision can be tested without IO.

pub mod access;
pub mod application;
pub mod archive;
pub mod attributes;
pub mod branch;
pub mod commit_log;
pub mod crash;
pub mod digest;
pub mod disk;
pub mod id;
pub mod lease;
pub mod level;
pub mod meta;
pub mod name;
pub mod node;
pub mod patch;
pub mod plan;
pub mod proc;
pub mod record;
pub mod safety;
pub mod segment;
pub mod steering;
pub mod time;
