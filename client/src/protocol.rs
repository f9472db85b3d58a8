//! The contract between clients and nodes.
//!
//! - [`api`]: the requests, replies and errors of the RPC services; [`codec`]: their size-limited encoding;
//! - [`wire`]: the opening frames of every connection, and the frames of the data plane; [`introduction`]: the opening
//!   frame since release 0.2.0;
//! - [`key`]: secret keys and their files; [`tls`]: the handshake;
//! - [`request_id`]: ids that make a retry safe; [`lease`]: the deadlines that a lease's holder must keep;
//! - [`limits`]: the limits of a save, which both sides check;
//! - [`fault`]: the error of an operation that involves both a request and local files;
//! - [`authority`]: makes a kubelet's requests acceptable to the CSI driver's server.

pub mod api;
pub mod authority;
pub mod codec;
pub mod fault;
pub mod introduction;
pub mod key;
pub mod lease;
pub mod limits;
pub mod request_id;
pub mod tls;
pub mod wire;
