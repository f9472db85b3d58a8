//! Requests of operators about the cluster's members.
//!
//! - [`status`]: members and health; [`peers`]: which members this node can reach directly;
//! - [`join`]: adds a node; [`drain`], [`removal`]: draining, removing or temporarily stopping one;
//! - [`upgrade`]: which releases the members run.

pub mod drain;
pub mod join;
pub mod peers;
pub mod removal;
pub mod status;
pub mod upgrade;
