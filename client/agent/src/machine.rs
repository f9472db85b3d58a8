//! The life cycle of a failover agent, as a pure function of events.
//!
//! ```text
//! standby ──claim──► claimed ──state at the path──► running ──asked to end──► stopping
//!    ▲                  │                              │                         │
//!    │◄────lease lost───┴──────────────────────────────┤ command done            │
//!    │                                                 ▼                         ▼
//!    └◄──────(a cluster manager demoted it)────────── saving ──release──► done ◄─┘
//! ```
//!
//! An operator's [`Task`] also stops the command and saves. A hand-over then releases the name. A rollback keeps it, and
//! continues at `claimed`. The agent also hands over by itself if its node is down, or if it serves no clients.
//!
//! The [driver](super::driver) passes each [`Event`] and the current time to [`Machine::handle`], and executes the
//! [`Action`]s that it returns. The machine has no IO, clock or randomness.
//!
//! - `standby`, `claimed`, `expecting`, `running`, `saving`, `executing`, `abandoning`, `leaving`, `lost`: one phase
//!   each. No phase imports another. `turn`: which agent claims first. `up`: the running command.
//! - `transition`: the value with which a phase names its successor. `phase` starts that phase.
//! - `context`: the time, settings and actions of one event. `own`: the state of one ownership. `memory`: the state
//!   that outlives it.
//! - `saves`: when to save the state and when to defer a save. `capture`: how to read it. `changes`: how long it has
//!   been unsaved. `pins`: which versions to pin. [`Origin`]: the labels of a version. `checkpoints`: whether it may
//!   be half-written.
//! - `restarts`: when to restart a failed command, and from which state. `fall_back`: whether it may go back to an
//!   older version. `health`: when it counts as failed.
//! - `serving`: when a command that serves no clients moves. `precedence`: which standby is better off.
//! - [`Mark`]: the file next to the state that records its origin. [`Ancestry`]: the versions that the state has
//!   passed. [`decide`]: which files a command starts on.
//! - [`Observed`]: the facts about the command that operators see. [`Proof`]: the writes that are certainly saved.
//!   [`Incident`]: a takeover or a restart.

mod abandoning;
mod action;
mod ancestry;
mod capture;
mod changes;
mod checkpoints;
mod claimed;
mod context;
mod event;
mod executing;
mod expecting;
mod fall_back;
mod health;
mod incidents;
mod leaving;
mod lost;
mod mark;
mod memory;
mod observed;
mod origin;
mod own;
mod phase;
mod pins;
mod precedence;
mod proof;
mod restarts;
mod role;
mod running;
mod saves;
mod saving;
mod serving;
mod settings;
mod standby;
mod start;
mod takeover;
#[cfg(test)]
mod tests;
mod transition;
mod turn;
mod up;

pub use action::{Action, Exit, Note, Topic};
pub use ancestry::{Ancestry, Descent, Head, KnownCluster, Outline};
pub use changes::Status;
pub use event::{
    Cut, Ended, Event, Here, Lease, Look, Open, Order, OtherWriter, Print, Refusal, Seen, Task, Unsaved, Writer,
};
pub use fall_back::{History, Kept, Pin};
pub use incidents::Incident;
pub use mark::{Held, Left, Mark};
pub use observed::Observed;
pub use origin::Origin;
pub use phase::Machine;
pub use precedence::{better_standby, is_outranked};
pub use proof::Proof;
pub use role::Role;
pub use serving::Relocation;
pub use settings::{Capture, Settings};
pub use start::{Circumstances, Facts, Files, Lineage, Orphan, Promotion, decide};
