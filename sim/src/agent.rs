//! Failover agents on simulated machines.
//!
//! ```text
//! supervisor ─────restarts──────► driver ──orders──► guard ──► application
//!                                   │ the real cairn_client::agent::machine::Machine: events in, actions out
//!                                   ├─ name, keeper, saver: the cluster's own client requests
//!                                   └─ home: the path of the state and its mark, on the machine's disk
//! ```
//!
//! - [`Site`]: the agent of one machine. A scenario can kill it, suspend it for a given time, or ask it to exit.
//! - `driver`: executes the actions, as `cairn run` does. `guard`: terminates the application as R5 requires.
//! - `application`: writes its state in one of several modes, and crashes, hangs or exits. [`Content`]: that state.
//! - [`Ledger`]: records what the agents did and reported, and checks it.

mod application;
mod content;
mod driver;
mod guard;
mod home;
mod keeper;
mod ledger;
mod name;
mod pause;
mod saver;
mod site;

pub use application::{Behaviour, WriteMode};
pub use content::Content;
pub use ledger::Ledger;
pub use site::{Options, Site};
