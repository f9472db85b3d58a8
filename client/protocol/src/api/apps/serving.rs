//! Whether an application serves its clients, and whether its standbys could.

use cairn_store::segment::Epoch;
use serde::{Deserialize, Serialize};

/// The reason why an application that has been started serves no clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disruption {
    /// The kind of cause.
    #[serde(rename = "type")]
    pub kind: DisruptionKind,
    /// A clause such as "the container db keeps crashing".
    pub reason: String,
}

/// The kind of a [`Disruption`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DisruptionKind {
    /// The link of its address is down.
    Link,
    /// An fsync has been waiting for its commit for a long time.
    Commits,
    /// The package manager has stopped its unit.
    Update,
    /// A container keeps crashing, or has crashed and is not restarted.
    Crashes,
    /// The engine's health check of a container fails, and has passed before.
    Unhealthy,
    /// A health check has not passed since the start. The application may still be recovering.
    NotReady,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl Disruption {
    /// Creates a disruption.
    pub fn new(kind: DisruptionKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into() }
    }
}

/// An agent's evidence that its machine could run the application.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Readiness {
    /// The reason why it could not, such as a missing image.
    pub obstacle: Option<String>,
    /// A digest of the program or the images that it would start. `None` if they cannot be compared.
    pub release: Option<String>,
    /// The application's history on that machine.
    pub track_record: TrackRecord,
}

/// The last ownerships of a machine in which an application has served, and has not.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TrackRecord {
    /// The last epoch in which it has served for an hour.
    pub served_in: Option<Epoch>,
    /// The last epoch that the agent has ended because the application served no clients.
    pub gave_up_in: Option<Epoch>,
}

/// The numbers of starts that followed an interruption, since an agent or a node has started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Starts {
    /// The claims of a name that another machine has had.
    pub takeovers: u64,
    /// The starts on the machine that has had the name before.
    pub restarts: u64,
}
