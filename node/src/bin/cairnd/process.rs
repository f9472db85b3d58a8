//! The set-up of the daemon's process.
//!
//! - `descriptors`: the limit on open files;
//! - `signals`: shutdown signals; `parent`: exit with the parent process;
//! - `crash`: crash points, in test builds.

#[cfg(all(feature = "crash-points", debug_assertions))]
pub(crate) mod crash;
pub(crate) mod descriptors;
pub(crate) mod parent;
pub(crate) mod signals;
