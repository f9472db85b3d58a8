//! The facts that only a container engine or systemd knows. The crate above this one finds them out.

use std::path::Path;
use std::{fs, io};

use cairn_client_protocol::api::apps::Disruption;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// The report of `cairn supervise` about one run. It reaches the agent through a file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Findings {
    /// The mounts outside the state to which containers can write.
    pub unsaved_mounts: Option<String>,
    /// The reason why the application serves no clients.
    pub disruption: Option<Disruption>,
}

impl Findings {
    /// Replaces the file atomically.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        let draft = file.with_extension("draft");
        fs::write(&draft, serde_json::to_vec(self)?)?;
        fs::rename(draft, file)
    }

    /// Reads the file. There is none without a supervisor, and between two runs.
    pub(crate) fn read(file: Option<&Path>) -> Self {
        file.and_then(|file| serde_json::from_slice(&fs::read(file).ok()?).ok()).unwrap_or_default()
    }
}

/// The application as this machine has it, whether it runs or not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// The reason why it could not start.
    pub obstacle: Option<String>,
    /// A digest of its program or its images, if they can be compared with those of another machine.
    pub release: Option<String>,
    /// Whether its unit starts containers that the agent cannot stop.
    pub is_unfenced: bool,
}

/// The latest [`Installation`]. It is `None` until the first check has finished.
pub type InstallationWatch = watch::Receiver<Option<Installation>>;
