//! Sending a request to whichever node replies.
//!
//! - [`dial`]: endpoint failover, and one shared connection; `json_calls`: the requests added since 0.2.0;
//! - [`retry`]: the deadline of a retried request; [`backoff`]: the delays of every retry loop;
//! - `poll`: long-running work on a node.

pub mod backoff;
pub mod dial;
pub(crate) mod json_calls;
pub(crate) mod poll;
pub mod retry;
