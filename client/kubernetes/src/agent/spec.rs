//! A volume's name and parameters, and the agent's settings that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_agent::driver::{AgentConfig, SaveTerms};
use cairn_client_agent::machine::{Capture, Settings};
use cairn_client_files::tree::Selection;
use cairn_store::name::Name;
use cairn_store::segment::KEEP_DEFAULT;
use cairn_store::steering::Retention;
use serde::{Deserialize, Serialize};

/// Time that evicted pods get to shut down before they are killed.
pub(crate) const POD_GRACE: Duration = Duration::from_secs(20);
pub(crate) const REPLICAS_DEFAULT: u8 = 2;

/// A staged volume. The driver of the next release reads this record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Spec {
    pub(crate) name: Name,
    pub(crate) parameters: Parameters,
}

/// The parameters of a storage class, or the attributes of a static volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Parameters {
    /// Interval between saves. `None`: only when the volume leaves its host.
    pub(crate) every: Option<Duration>,
    /// `None`: two, or fewer while a node is down.
    pub(crate) replicas: Option<u8>,
    /// `None`: as many versions as before.
    pub(crate) keep: Option<u32>,
    pub(crate) retention: Retention,
    pub(crate) lease: Duration,
    pub(crate) pause_max: Duration,
    /// Whether the pods write through the agent's file system.
    pub(crate) has_mount: bool,
    /// Whether each fsync waits for a commit. Implies `has_mount`.
    pub(crate) is_synced: bool,
    /// Whether writes fail beyond the volume's size. Implies `has_mount`.
    pub(crate) enforces_size: bool,
    /// Whether the volume starts empty if its name has no version, and no pod has used it yet.
    pub(crate) may_create: bool,
    /// Time for which the data outlives its claim under the policy `Delete`.
    pub(crate) keep_deleted: Option<Duration>,
    /// `None`: a new claim starts empty, even if an earlier one had its name.
    pub(crate) restore: Option<Restore>,
    /// Patterns of the entries that are not saved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) exclude: Vec<String>,
}

/// The way in which a claim takes over a backup that another cluster has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Restore {
    Auto,
    /// Only after an operator has adopted it.
    Confirm,
}

impl Parameters {
    /// Returns the entries that are saved, or the reason why a pattern is wrong.
    pub(crate) fn selection(&self) -> Result<Selection, String> {
        let exclude = self.exclude.iter().map(|pattern| pattern.parse()).collect::<Result<_, _>>()?;
        Ok(Selection { exclude, dereference: false })
    }
}

impl Default for Parameters {
    fn default() -> Self {
        Self {
            every: Some(Duration::from_secs(10)),
            replicas: None,
            keep: None,
            retention: Retention::default(),
            lease: Duration::from_secs(15),
            pause_max: Duration::from_secs(2),
            has_mount: false,
            is_synced: false,
            enforces_size: false,
            may_create: false,
            keep_deleted: None,
            restore: None,
            exclude: Vec::new(),
        }
    }
}

impl Spec {
    pub(super) fn config(&self, state: PathBuf) -> AgentConfig {
        let Parameters { every, replicas, keep, lease, has_mount, is_synced, .. } = self.parameters;
        let capture = match (is_synced, has_mount) {
            (true, _) => Capture::Sync,
            (false, true) => Capture::Mount,
            // Like a disk, a volume keeps whatever a killed pod has left.
            (false, false) => Capture::Pause,
        };
        let settings = Settings {
            standby: true,
            state,
            every,
            capture,
            // The guard kills the pods first.
            grace: POD_GRACE * 2,
            // A run never fails because of its state, so it must not reach the restarts that use older versions.
            restarts: u32::MAX,
            must_save: true,
            // Kubernetes decides whether the volume still exists, and where it is used.
            accepts_orphans: true,
            hand_over_after: None,
            ..Settings::default()
        };
        let terms = SaveTerms {
            replicas: replicas.unwrap_or(REPLICAS_DEFAULT),
            may_degrade: replicas.is_none(),
            keep: keep.unwrap_or(KEEP_DEFAULT),
            keep_as_before: keep.is_none(),
            archive: None,
            retention: Default::default(),
        };
        AgentConfig { name: self.name.clone(), settings, lease: Some(lease), terms }
    }
}

#[cfg(test)]
mod tests {
    use cairn_client_agent::machine::{Action, Ended, Event, Here, Lease, Machine, Order, Unsaved};
    use cairn_client_protocol::api::{Code, Error};
    use cairn_store::segment::Epoch;

    use super::*;

    #[test]
    fn volume_keeps_its_lease_and_retries_after_any_failure_of_its_last_save() {
        let spec = Spec { name: "a".parse().unwrap(), parameters: Parameters::default() };
        let mut now = Duration::ZERO;
        let (mut machine, _) = Machine::start(now, spec.config("/data".into()).settings, spec.name, None);
        let hour = Duration::from_secs(3600);
        for event in [
            Event::Seen(None, Here::Foreign),
            Event::Claimed { registered: None, epoch: Epoch(1), head: None },
            Event::Renewed(Lease { renew_at: hour, stop_at: hour, kill_at: hour }),
            Event::Inspected(None),
            Event::Started(1),
            Event::Order(Order::End(15)),
            Event::Ended(Ended { code: Some(0), ..Ended::default() }, None),
        ] {
            machine.handle(now, event);
        }
        for code in [Code::Invalid, Code::Unavailable] {
            machine.handle(now + hour / 4, Event::NotSaved(Unsaved::Failed(Error::new(code, "why").into())));
            machine.handle(now + hour / 4, Event::OtherWriter(None));
            now = machine.wake_at().unwrap();
            assert_eq!(machine.handle(now, Event::Tick), [Action::Inspect { live: false }]);
        }
        machine.handle(now, Event::Inspected(None));
        assert!(machine.handle(now, Event::OtherWriter(None)).contains(&Action::Release(Epoch(1))));
    }
}
