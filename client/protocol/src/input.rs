//! Values as people type them. Every flag, configuration key and variable uses the one parser of its kind.
//!
//! - [`size`], [`duration`], [`time`], [`address`], [`path`]: one kind of value each;
//! - [`bucket`], [`credentials`]: the URL and the variables of an object store;
//! - [`secret`]: the secret that the nodes of a cluster share;
//! - [`text`]: the quotes, byte order marks and encodings that editors and shells add.
//!
//! An error says what is expected. The caller adds the value, and the flag or key that it came from.

pub mod address;
pub mod bucket;
pub mod credentials;
pub mod duration;
pub mod path;
pub mod secret;
pub mod size;
pub mod text;
pub mod time;

#[cfg(test)]
mod tests;
