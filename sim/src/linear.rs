//! Linearisability of the clients' history: each call took effect at one moment between its request and its reply.
//!
//! - [`revisions`]: uses the cluster's commit order. Cheap, so it checks every name.
//! - [`model`]: searches for an order, as an outside observer would. Exponential, so it checks only names with few
//!   calls.

pub mod model;
pub mod revisions;
