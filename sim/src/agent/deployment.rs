//! One application with its agents, whose settings are drawn from the seed.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{bail, ensure};
use cairn_client_agent::driver::{AgentConfig, SaveTerms};
use cairn_client_agent::machine::{Capture, Settings};
use cairn_store::application::FellBack;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use tokio::time::{Instant, sleep};

use super::application::{Behaviour, Obstacle, WriteMode};
use super::ledger::Ledger;
use super::mount::Acknowledgements;
use super::operator::Operator;
use super::site::Site;
use super::supervisor;
use crate::cluster::Cluster;
use crate::invariants::{alone, descended};
use crate::rng::SplitMix;

/// Most machines with an agent.
const SITES_MAX: usize = 3;
/// Time limit for a first save, for the recovery after all faults, and for an exit. A save whose receipt a fault has
/// dropped waits two minutes for it, as for a slow disk.
pub(super) const RECOVERY_MAX: Duration = Duration::from_secs(180);
/// How long a command must run to count as recovered.
const STEADY: Duration = Duration::from_secs(10);
/// The lease of `cairn run`.
const DEFAULT_LEASE: Duration = Duration::from_secs(5);
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The failures that a deployment is made for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Conditions {
    /// The application fails on its own, and the lease may end at any election.
    Rough,
    /// The application fails only at an [`Obstacle`].
    Calm,
    /// Like `Calm`, and no write may be lost.
    Lossless,
}

/// An application that runs under a name, on one of several machines.
pub struct Deployment {
    /// The agent of each of these machines.
    pub sites: Vec<Rc<Site>>,
    cluster: Cluster,
    ledger: Rc<Ledger>,
    behaviour: Rc<Behaviour>,
    rng: SplitMix,
}

impl Deployment {
    /// Starts agents on the first executors.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        use WriteMode::{InPlace, Journal, KeepsOpen, Renames};
        let mode = rng.one_of([None, Some(Renames), Some(InPlace), Some(KeepsOpen), Some(Journal), Some(Journal)]);
        let capture = match mode {
            Some(Journal | Renames) => {
                rng.one_of([Capture::Auto, Capture::Auto, Capture::Pause, Capture::Mount, Capture::Sync])
            }
            // These applications do not survive a kill in the middle of a write.
            Some(InPlace | KeepsOpen) | None => Capture::Closed,
        };
        Self::start_as(cluster, rng, (mode, capture), Conditions::Rough)
    }

    /// Like [`Deployment::start`], with `--sync`.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start_synced(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        let mode = rng.one_of([WriteMode::Renames, WriteMode::Journal]);
        Self::start_as(cluster, rng, (Some(mode), Capture::Sync), Conditions::Rough)
    }

    /// Like [`Deployment::start`], for an application that survives `kill -9` and fails only at an [`Obstacle`].
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start_calm(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        let mode = rng.one_of([WriteMode::Renames, WriteMode::Journal]);
        let capture = rng.one_of([Capture::Auto, Capture::Auto, Capture::Pause]);
        Self::start_as(cluster, rng, (Some(mode), capture), Conditions::Calm)
    }

    /// Like [`Deployment::start_calm`], in any mode that such an application can use.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start_surviving(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        let mode = rng.one_of([WriteMode::Renames, WriteMode::Journal]);
        let capture = rng.one_of([Capture::Auto, Capture::Auto, Capture::Pause, Capture::Mount, Capture::Sync]);
        Self::start_as(cluster, rng, (Some(mode), capture), Conditions::Calm)
    }

    /// Like [`Deployment::start_calm`], for an application that cannot start from a torn state.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start_checkpointing(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        Self::start_as(cluster, rng, (Some(WriteMode::Renames), Capture::Auto), Conditions::Calm)
    }

    /// Like [`Deployment::start_calm`], with the default times of `cairn run`. Each command must start with all earlier
    /// writes, so the scenario must neither crash the owner's machine nor cut it off from a quorum.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start_lossless(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        let mode = rng.one_of([WriteMode::Renames, WriteMode::Journal]);
        let capture = rng.one_of([Capture::Auto, Capture::Auto, Capture::Pause, Capture::Mount, Capture::Sync]);
        Self::start_as(cluster, rng, (Some(mode), capture), Conditions::Lossless)
    }

    fn start_as(
        cluster: &Cluster,
        rng: SplitMix,
        (mode, capture): (Option<WriteMode>, Capture),
        conditions: Conditions,
    ) -> anyhow::Result<Self> {
        let name: Name = "app/state".parse()?;
        let ledger = Rc::new(Ledger::new(cluster, name.clone()));
        let synced = rng.below(4) > 0 && capture != Capture::Sync;
        let behaviour = Rc::new(Behaviour {
            mode,
            synced,
            acknowledgements: Acknowledgements::default(),
            calm: Cell::new(conditions != Conditions::Rough),
            must_survive: (conditions == Conditions::Lossless).then(RefCell::default),
            obstacle: Cell::default(),
        });
        let mut config = config(name, capture, &rng);
        match conditions {
            Conditions::Rough => config.settings.freezes = rng.below(3) == 0,
            // The lease outlasts an election.
            Conditions::Calm => config.lease = Some(STEADY),
            Conditions::Lossless => {
                let Settings { every, grace, .. } = Settings::default();
                config.settings = Settings { every, grace, ..config.settings };
                config.lease = Some(DEFAULT_LEASE);
            }
        }
        let mut sites = Vec::new();
        for machine in cluster.executors_without(&[]).iter().take(SITES_MAX) {
            let mut config = config.clone();
            // At least two agents are standbys. The third may refuse to run while another node holds the lease.
            config.settings.standby = sites.len() < 2 || conditions == Conditions::Lossless || rng.below(3) > 0;
            sites.push(Site::new(cluster, machine, config, &behaviour, &ledger, rng.below(u64::MAX))?);
        }
        // The state that an agent finds at its path becomes the first version.
        if let Some(site) = sites.get(rng.index(sites.len())) {
            site.put_first_state()?;
        }
        sites.iter().for_each(supervisor::install);
        Ok(Self { sites, cluster: cluster.clone(), ledger, behaviour, rng })
    }

    /// Returns the application's name.
    pub fn name(&self) -> &Name {
        self.ledger.name()
    }

    /// Runs `script`, and checks the invariants of the agents meanwhile.
    ///
    /// # Errors
    /// The script fails, or an invariant is violated.
    pub async fn watch<T>(&self, script: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            wrong = self.check_continuously() => wrong,
            result = script => self.ledger.check().and(result),
        }
    }

    async fn check_continuously<T>(&self) -> anyhow::Result<T> {
        loop {
            for site in &self.sites {
                site.report_status();
                site.ages.check(&site.machine.name, &self.ledger);
            }
            self.ledger.check()?;
            let commands: Vec<_> = self.sites.iter().filter_map(|site| site.command()).collect();
            // Each command must obey its own lease in any case.
            let together = if self.ledger.are_leases_exclusive() { SITES_MAX } else { 1 };
            let mut wrong = commands.chunks(together).flat_map(|commands| alone::violations(self.name(), commands));
            if let Some(wrong) = wrong.next() {
                bail!("{wrong}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Checks after each commit that every version continues the one before it, or that one has a safety pin.
    ///
    /// # Errors
    /// That is not so.
    pub async fn check_descent<T>(&self) -> anyhow::Result<T> {
        let mut checked = None;
        loop {
            let state = self.ledger.state().unwrap_or_default();
            if let Some(segment) = state.by_name(self.name()).filter(|it| Some((it.id, it.head)) != checked) {
                let mut versions = self.ledger.committed_since(Version::NONE);
                versions.retain(|(version, _)| *version <= segment.head);
                checked = versions.last().map(|(version, _)| (segment.id, *version));
                let pinned = state.safety_pins_of(segment).map(|(version, _)| version);
                let pinned = pinned.filter(|version| segment.versions.contains_key(version)).collect();
                // The ledger lags by a step. It may still lack a rollback that has just ended its target's pin.
                let is_current = checked == Some((segment.id, segment.head));
                if is_current && let Some(wrong) = descended::violation(self.name(), &versions, &pinned) {
                    bail!("{wrong}");
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn operator(&self) -> Operator<'_> {
        let machines = self.sites.iter().map(|site| site.machine.name.as_str()).collect();
        let rng = SplitMix::new(self.rng.below(u64::MAX));
        Operator { cluster: &self.cluster, ledger: &self.ledger, machines, rng }
    }

    /// Lets an operator run one random command. Returns its name if it has succeeded.
    ///
    /// # Errors
    /// The command has reported a wrong result.
    pub async fn steer(&self) -> anyhow::Result<Option<&'static str>> {
        self.operator().steer().await
    }

    /// Sets or removes the reason for which the application fails.
    pub fn obstruct(&self, obstacle: Option<Obstacle>) {
        self.behaviour.obstacle.set(obstacle);
    }

    /// Returns the site on which the command runs, and the steps of its state.
    pub fn running(&self) -> Option<(&Rc<Site>, Vec<u64>)> {
        self.sites.iter().find(|site| site.command().is_some()).map(|site| (site, site.content().steps))
    }

    /// Returns the first site that has a state, and the steps of that state.
    pub fn with_state(&self) -> Option<(&Rc<Site>, Vec<u64>)> {
        self.sites.iter().map(|site| (site, site.content().steps)).find(|(_, steps)| !steps.is_empty())
    }

    /// Returns the owner of the name, once that has been claimed.
    pub fn claimant(&self) -> Option<NodeName> {
        let state = self.ledger.state()?;
        let segment = state.by_name(self.name()).filter(|segment| segment.claimed.is_some())?;
        state.name_of(segment.owner?).cloned()
    }

    /// Returns the step back that the cluster has recorded, unless it skips only half checkpoints.
    pub fn fell_back(&self) -> Option<FellBack> {
        self.ledger.application()?.fell_back.filter(|step| Some(step.to) < self.ledger.newest_closed())
    }

    /// Returns the newest version, if its state is torn.
    pub fn torn_head(&self) -> Option<u64> {
        self.ledger.kept().pop().filter(|(_, is_whole)| !is_whole).map(|(version, _)| version.0)
    }

    /// Returns whether an agent has saved a cut.
    pub fn has_saved_cut(&self) -> bool {
        self.ledger.had_cut()
    }

    /// Waits until an fsync has returned under `--sync`, and returns the machine on which the command then runs.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn until_fsync(&self) -> anyhow::Result<String> {
        let has_returned = || self.behaviour.acknowledgements.count() > 0 && self.running().is_some();
        until("completed an fsync", RECOVERY_MAX, has_returned).await?;
        Ok(self.running().map(|(site, _)| site.machine.name.clone()).unwrap_or_default())
    }

    /// Waits until a complete state has been saved.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn until_saved(&self) -> anyhow::Result<()> {
        until("saved its first state", RECOVERY_MAX, || self.ledger.had_whole()).await
    }

    /// Ends the application's own failures and the operator's rules, and waits until it runs steadily.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn until_recovered(&self) -> anyhow::Result<()> {
        self.behaviour.calm.set(true);
        let deadline = Instant::now() + RECOVERY_MAX;
        // The order of a killed operator has to expire first.
        while let Err(error) = self.operator().clear_rules().await {
            ensure!(Instant::now() < deadline, "R20: the rules cannot be removed: {error}");
            sleep(STEADY / 10).await;
        }
        let is_steady = || self.sites.iter().any(|site| site.steady() >= STEADY);
        until("ran steadily after all faults", RECOVERY_MAX, is_steady).await
    }

    /// Asks the agents to exit, and waits until they have.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn end(&self) -> anyhow::Result<()> {
        self.sites.iter().for_each(|site| site.end());
        until("exited", RECOVERY_MAX, || self.sites.iter().all(|site| site.has_ended())).await
    }

    /// Checks that the agents, which have exited, have saved the last state and know their pins.
    ///
    /// # Errors
    /// They have not.
    pub fn check_end(&self) -> anyhow::Result<()> {
        self.ledger.check_end(self.sites.iter().filter_map(|site| site.home.read_mark()))
    }
}

pub(super) fn config(name: Name, capture: Capture, rng: &SplitMix) -> AgentConfig {
    let seconds = |most: u64| Duration::from_millis(1_000 + rng.below(most * 1_000));
    let has_hooks = rng.below(4) == 0;
    let settings = Settings {
        state: "/srv/state".into(),
        every: Some(seconds(4)),
        capture,
        before_save: has_hooks,
        after_save: has_hooks,
        grace: seconds(3),
        restarts: rng.one_of([4, 5, 5]),
        last_save: Duration::from_secs(10),
        health_every: (rng.below(2) == 0).then_some(Duration::from_secs(2)),
        // The wall clocks of the machines are set by up to three hours.
        fall_back: Duration::from_hours(24),
        hand_over_after: Some(seconds(6)),
        ..Settings::default()
    };
    // Keep at least two versions. Otherwise a save whose reply was lost could displace the last complete version.
    let (keep, replicas) = (rng.one_of([2, 2, 3]), rng.one_of([1, 2]));
    let terms = SaveTerms {
        replicas,
        may_degrade: true,
        keep,
        keep_as_before: true,
        archive: None,
        retention: Default::default(),
    };
    AgentConfig { name, settings, lease: Some(seconds(5)), terms }
}

pub(super) async fn until(what: &str, limit: Duration, condition: impl Fn() -> bool) -> anyhow::Result<()> {
    let deadline = Instant::now() + limit;
    while !condition() {
        ensure!(Instant::now() < deadline, "J: no command {what} within {limit:?}");
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
