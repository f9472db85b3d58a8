//! `--to` and `--from`: commands that need a bucket and no cluster.
//!
//! ```text
//! start a node ─► take the history ─► check the mark ─► run the agent ─► upload, confirm, release
//! ```
//!
//! - `args`: the flags; `node`: the embedded node, a child process; `query`: uses a store without a node;
//! - `lineage`: decides whether the local files continue the history;
//! - `session`: the steps before, during and after one run of the agent; `progress`: its lines about transfers;
//! - `traits`: the warnings about a store.

mod args;
mod lineage;
mod node;
mod progress;
mod query;
pub(crate) mod session;
mod traits;

pub use args::{Store, ToArgs, store_url};
pub use node::{Coupling, EmbeddedNode, LEASE_DEFAULT, connect, with_hint};
pub use query::Removal;
pub use traits::store_warnings;
