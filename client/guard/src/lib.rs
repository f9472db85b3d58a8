//! The guard: a process between the agent and its command, which enforces the lease (R5) and performs pauses.
//!
//! ```text
//! host ──► child ──messages──► guard ──► the command and its descendants
//! ```
//!
//! The agent may hang or die, whereas the guard waits only for a timer and a socket. It pauses the command with signals,
//! parents first, and resumes it on request or on its own timer. If agent and guard are both killed during a pause, a
//! pipe signals SIGCONT to the command.
//!
//! - [`child`]: the agent's handle to the command; [`link`]: its connection to the guard; [`pauser`]: its handle for pauses;
//! - [`process`]: the guard itself; [`args`]: its arguments; [`messages`]: the protocol between the two;
//! - [`descendants`]: finds and kills the command's descendants; [`orphans`]: reaps the other processes that an agent adopts;
//! - [`lock`]: allows one agent and one guard for each name;
//! - [`ward`]: executes the command; [`address`]: an IP address that follows it;
//! - [`enclosure`]: fences containers, units and pods, with a [`gate`] and a [`cgroup`]; [`slice`](mod@slice): that of the first two.

pub mod address;
pub mod args;
pub mod cgroup;
pub mod child;
pub mod descendants;
pub mod enclosure;
pub mod gate;
pub mod link;
pub mod lock;
pub mod messages;
pub mod orphans;
pub mod pauser;
pub mod process;
pub mod slice;
pub mod ward;

use std::io::Write;

fn print_error(what: std::fmt::Arguments<'_>) {
    // A failed write to stderr cannot be reported.
    let _ = writeln!(cairn_client_terminal::streams::stderr(), "{what}");
}
