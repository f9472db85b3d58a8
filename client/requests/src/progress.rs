//! Progress reports for saves and loads.

use std::sync::Arc;

/// The phase of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// Writing the source into the spool, on this machine or over the network.
    Spooling,
    /// Transferring data between nodes.
    Sending,
    /// Copying from a node's local storage or data plane to the output.
    Delivering,
}

/// A progress report.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// The current phase.
    pub phase: Phase,
    /// Bytes processed so far.
    pub done: u64,
    /// Total bytes; 0 while unknown.
    pub total: u64,
}

/// A callback for progress reports. It is called frequently and from any thread.
pub type Observer = Arc<dyn Fn(Step) + Send + Sync>;
