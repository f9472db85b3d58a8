//! The failover agent.
//!
//! ```text
//! machine ──actions──► driver ──► the cluster
//!    ▲                   │ └────► host: processes, pauses, files, clock
//!    └─────events────────┘
//! ```
//!
//! - [`machine`]: its decisions, as a state machine without IO;
//! - [`driver`]: executes them. `cairn run`, `cairn attend` and the simulation all run it;
//! - [`host`]: the traits through which the driver reaches the machine that it runs on.
//!
//! # Design
//!
//! **The agent proves, and the nodes locate.** An agent reports only that a version has every write before some time
//! (`machine::proof`). Repairs, uploads and losses change where that version is, so each node derives the ages from the
//! replicated state. Proofs change with every interval, and therefore stay out of the log.
//!
//! **Standbys defer to the former owner, and the log does not enforce that.** The owner learns that it has unsaved files
//! while there is no quorum to record it. A standby's node therefore asks the owner's node, and `machine::turn` decides.
//! A fixed head start would delay the failover of every dead owner.
//!
//! **The next agent may run on another machine**, so a command's failures are counted in the log, and a version's origin
//! is a label.
//!
//! **Interrupted work leaves nothing to undo.** A hand-over from a dead node commits through a deputy, while owner and
//! epoch stay. A standby whose patch was interrupted reloads from its node, and needs only a marker.

pub mod driver;
pub mod host;
pub mod machine;
