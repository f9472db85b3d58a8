//! Requests about segments that transfer no bytes.
//!
//! - [`ownership`]: claims, leases, pins and removals;
//! - `orders`: a segment's rules, and the orders to its agent; `rollback`: commits an older version's bytes again;
//! - `agents`: the reports of agents, and the facts on which they decide; `former_owner`: whether a standby must wait;
//! - [`show`]: lists and describes segments; [`watch`]: reports their changes as they are committed.

mod agents;
mod former_owner;
pub(crate) mod orders;
pub mod ownership;
pub(crate) mod rollback;
pub mod show;
pub mod watch;
