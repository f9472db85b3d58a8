//! Loops that look after this node's disk and its copies.
//!
//! - [`collect`]: the only code that deletes published copies, once they can never be referenced again;
//! - [`journal`]: makes small copies durable, and later their files;
//! - [`scrub`]: verifies every copy periodically; [`space`]: measures free disk space;
//! - [`adopt`]: adopts this node's copies from a former cluster.

pub mod adopt;
pub mod collect;
pub mod journal;
pub mod scrub;
pub mod space;
