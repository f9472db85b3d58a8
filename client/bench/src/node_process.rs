//! One node of a cluster on this machine.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_terminal::report::Report;
use cairn_store::node::NodeName;
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;

use super::program::Running;

/// Time-out for the cluster to become ready. `cairnd dev` has a shorter one of its own.
pub(super) const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// A local node, as recorded by `cairnd dev`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct NodeProcess {
    pub(super) name: NodeName,
    pub(super) pid: Option<u32>,
    pub(super) endpoint: String,
    pub(super) dir: PathBuf,
}

impl NodeProcess {
    /// Kills the node with SIGKILL, as if its machine had failed.
    pub(super) fn kill(&self) -> Result<(), Report> {
        let pid = self.pid.and_then(|pid| Pid::from_raw(i32::try_from(pid).ok()?));
        let pid = pid.ok_or_else(|| Report::internal(format!("{} is not running", self.name)))?;
        kill_process(pid, Signal::KILL)
            .map_err(|error| Report::internal(format!("cannot kill {}: {error}", self.name)))
    }

    /// Restarts the node. Dropping the result stops it.
    pub(super) fn start(&mut self) -> Result<Running, Report> {
        let started = Running::node(&self.dir.join("cairnd.toml"))?;
        self.pid = Some(started.pid());
        Ok(started)
    }
}
