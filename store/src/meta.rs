//! The replicated state machine. It is pure, and the only place where the cluster's metadata changes.
//!
//! ```text
//! Entry (stamp, Command) ──apply──► State, Reply
//! ```
//!
//! - [`command`] and [`reply`]: its input and output;
//! - [`state`]: the metadata, in persistent maps, so that a clone is a snapshot;
//! - [`apply`]: one function per command. Placement, time and liveness are arguments of the command. Nothing else is
//!   read, so every node reaches the same state. A rejection is part of the reply;
//! - [`event`]: the changes that an entry made, for watchers; [`history`]: the most recent events;
//! - [`footprint`]: the memory that the state takes; [`shares`]: each caller's part of the table of replies;
//! - [`query`]: read-only queries; [`subset`]: a query that is kept up to date; [`rights`]: who may do what;
//! - [`keepers`]: the queries about a commit log; [`outages`]: the time for which members have been down;
//! - [`snapshot`]: encoding of a state as a stream of records; [`backup`]: a state as a file, from which a new
//!   cluster can be restored;
//! - [`salvage`]: rebuilding a backup from the manifests in global storage;
//! - [`invariant`]: conditions that every state must satisfy.

pub mod apply;
pub mod backup;
pub mod command;
pub mod event;
pub mod footprint;
pub mod history;
pub mod invariant;
pub mod keepers;
pub mod outages;
pub mod query;
pub mod reply;
pub mod rights;
pub mod salvage;
pub mod shares;
pub mod snapshot;
pub mod state;
pub mod subset;

pub use backup::{Backup, BackupError, RestoreStep};
pub use command::{
    AccessCommand, Command, Commit, Entry, Finding, Fold, Kept, LogCommand, NewKey, Request, RollBack, SafetyCommand,
    Scope, Source, Stamp, SteerCommand,
};
pub use event::{Change, Event, Watched};
pub use history::History;
pub use reply::{KeyRejection, Outcome, Rejection, Reply, SteerRejection};
pub use state::{Access, Answer, Origin, Phase, State, Usage};

#[cfg(test)]
mod tests;
