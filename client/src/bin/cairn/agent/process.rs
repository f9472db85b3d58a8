//! The command's processes.
//!
//! ```text
//! host ──► child ──messages──► guard ──► the command and its descendants
//! ```
//!
//! - `child`: the agent's handle to the command; `link`: its connection to the guard; `pauser`: its handle for pauses;
//! - `guard`: the process between agent and command, which enforces the lease and performs pauses;
//! - `messages`: their protocol; `descendants`: finds and kills the command's descendants.
//! - `flusher`: writes the command's mapped pages through the mount.

pub(crate) mod child;
pub(crate) mod descendants;
pub(crate) mod flusher;
pub(crate) mod guard;
pub(crate) mod link;
pub(crate) mod messages;
pub(crate) mod pauser;
