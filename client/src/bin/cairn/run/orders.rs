//! Messages between an agent and its guard: one JSON object per line, over a socket pair.

use cairn_client::agent::Ended;
use cairn_client::lease::Moment;
use serde::{Deserialize, Serialize};

/// A message from the agent to the guard. Closing the socket has the same effect as `Kill`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Order {
    /// Sets the lease deadlines: send SIGTERM to the command at `stop` and kill it at `kill`, unless they are
    /// extended. The first such order starts the command.
    Until { stop: Moment, kill: Moment },
    /// Forwards a signal to the command.
    Signal(i32),
    /// Kills the command and all its descendants.
    Kill,
}

/// A message from the guard to the agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Word {
    /// The command has started.
    Started { pid: i32 },
    /// The lease was not renewed in time, so the command is being sent SIGTERM.
    Stopping,
    /// The command and all its descendants have exited.
    Ended(Ended),
    /// The command could not be started.
    Failed(String),
}
