//! Admission of connections, and the rights of callers (R19).
//!
//! - [`admit`]: accepts or refuses a connection by its first frame;
//! - [`gate`]: identifies the caller by its key, and checks its rights for each request;
//! - [`quota`]: the share of the node's limits that one caller may use.

pub mod admit;
pub mod gate;
pub mod quota;
