//! The contract between clients and nodes.
//!
//! - [`api`]: the requests, replies and errors of the RPC services; [`codec`]: their size-limited encoding;
//! - [`wire`]: the opening frames of every connection, and the frames of the data plane; [`introduction`]: the opening
//!   frame since release 0.2.0;
//! - [`key`]: secret keys and their files; [`tls`]: the handshake;
//! - [`request_id`]: ids that make a retry safe; [`lease`]: the deadlines that a lease's holder must keep;
//! - [`limits`]: the limits of a save, which both sides check;
//! - [`fault`]: the error of an operation that involves both a request and local files;
//! - [`status_file`]: an agent's report to its node;
//! - [`checkpoint`]: the list of a training job's parts, which a rollback checks.
//!
//! Both programs also share [`input`], the parsers of values that people type; [`backoff`], the delays of every retry
//! loop; and [`hangup`], the handling of SIGHUP.

pub mod api;
pub mod backoff;
pub mod checkpoint;
pub mod codec;
pub mod fault;
pub mod hangup;
pub mod input;
pub mod introduction;
pub mod key;
pub mod lease;
pub mod limits;
pub mod request_id;
pub mod status_file;
pub mod tls;
pub mod wire;
