//! Sending a request to whichever node replies.
//!
//! - `send`: the one way to send a request; `poll`: long-running work on a node;
//! - `client`: the endpoints, and the choice among them; `resident`: the additions for a long-running program;
//! - `spares`: the endpoints that an agent learns from its node;
//! - `session`: the connection to one node; `v0_1`: the forms in which older nodes know a request;
//! - [`dial`]: opens a connection;
//! - `retry`: the deadline of a retried request.

mod client;
pub mod dial;
pub(crate) mod poll;
mod resident;
pub mod retry;
mod send;
mod session;
mod spares;
mod v0_1;

pub(crate) use client::shortened;
pub use client::{Client, Contact, OnContact, TIMEOUT_MAX};
pub use session::{Session, is_unknown_request};
pub(crate) use v0_1::too_old;
