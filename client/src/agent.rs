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
//! A driver passes each [`Event`] and the current time to [`Machine::handle`], and executes the [`Action`]s that it
//! returns. The machine has no IO, clock or randomness. `cairn run`, `cairn attend` and the simulation are drivers.
//!
//! - `machine`: the phases and their transitions. `standby`, `claimed`, `expecting`, `running`, `saving`: one phase
//!   each.
//! - `saves`: when to save the state and when to defer a save. `good`: which versions to pin.
//! - `restarts`: when to restart a failed command, and from which state.
//! - [`Mark`]: the file next to the state that records its origin.

mod action;
mod claimed;
mod event;
mod expecting;
mod health;
mod machine;
mod mark;
mod pins;
mod restarts;
mod role;
mod running;
mod saves;
mod saving;
mod settings;
mod standby;
#[cfg(test)]
mod tests;

pub use action::{Action, Exit, Note, Topic};
pub use event::{Ended, Event, Lease, Look, Order, Print, Seen, Unsaved, Writer};
pub use machine::Machine;
pub use mark::{Found, Held, Here, Mark};
pub use role::Role;
pub use saves::Status;
pub use settings::Settings;
