//! One application under `--to`: each machine has a cluster of its own, and all share one history.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use cairn_client_agent::machine::Capture;
use cairn_node_history::repair_head;
use cairn_store::name::Name;
use tokio::time::sleep;

use super::application::{Behaviour, WriteMode};
use super::deployment::{POLL_INTERVAL, RECOVERY_MAX, config, until};
use super::ledger::Ledger;
use super::mount::Acknowledgements;
use super::session::Session;
use super::site::Site;
use super::supervisor;
use super::uploads::{OlderStart, Uploads};
use crate::cluster::Cluster;
use crate::invariants::alone;
use crate::objects::{Fault, Store};
use crate::rng::SplitMix;
use crate::world::HEAD_LEASE;

const NAME: &str = "app/state";
const HEAD: &str = "names/app=state/head";
/// Time-out of a rollback.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(15);

/// An application with an agent on each rival. The agents are standbys if the rivals are fenced.
///
/// The checks of a `Ledger` assume one cluster whose disks never go back, so those of `Uploads` replace them.
pub struct BucketDeployment {
    /// The agent of each machine.
    pub sites: Vec<Rc<Site>>,
    name: Name,
    objects: Store,
    uploads: Rc<Uploads>,
    /// The contents that the head has had.
    heads: RefCell<Vec<Bytes>>,
    /// Whether the head's lease keeps a second command from running.
    is_fenced: Cell<bool>,
    rng: SplitMix,
}

impl BucketDeployment {
    /// Starts the agents.
    ///
    /// # Errors
    /// A machine cannot take the first state.
    pub fn start(cluster: &Cluster, rng: SplitMix) -> anyhow::Result<Self> {
        let name: Name = NAME.parse()?;
        let uploads = Rc::new(Uploads::new(name.clone(), cluster.objects.history(&name, &rng)));
        let behaviour = Rc::new(Behaviour {
            mode: Some(rng.one_of([WriteMode::Renames, WriteMode::Journal])),
            synced: rng.below(4) > 0,
            acknowledgements: Acknowledgements::default(),
            calm: Cell::new(true),
            must_survive: None,
            obstacle: Cell::default(),
        });
        let mut config = config(name.clone(), rng.one_of([Capture::Auto, Capture::Pause, Capture::Mount]), &rng);
        config.lease = Some(HEAD_LEASE);
        config.settings.standby = cluster.spec.are_rivals_fenced;
        config.settings.freezes = config.settings.standby && rng.below(2) == 0;
        let mut sites = Vec::new();
        for rival in cluster.rivals.iter() {
            let machine = &rival.machines().first().context("the cluster has no machine")?.name;
            let ledger = Rc::new(Ledger::new(rival, name.clone()));
            let site = Site::new(rival, machine, config.clone(), &behaviour, &ledger, rng.below(u64::MAX))?;
            site.session.get_or_init(|| Session::new(uploads.clone()));
            site.put_first_state()?;
            supervisor::install(&site);
            sites.push(site);
        }
        let (objects, heads) = (cluster.objects.clone(), RefCell::default());
        Ok(Self { sites, name, objects, uploads, heads, is_fenced: Cell::default(), rng })
    }

    /// Runs `script`, and checks the history and the commands meanwhile.
    ///
    /// # Errors
    /// The script fails, or an invariant is violated.
    pub async fn watch(&self, script: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
        tokio::select! {
            biased;
            wrong = self.uploads.check_continuously() => wrong,
            wrong = self.check_commands() => wrong,
            result = script => result,
        }?;
        self.uploads.check_end().await
    }

    async fn check_commands(&self) -> anyhow::Result<()> {
        loop {
            self.sites.iter().for_each(|site| site.report_status());
            let commands: Vec<_> = self.sites.iter().filter_map(|site| site.command()).collect();
            if let Some(wrong) = alone::violations(&self.name, &commands).first().filter(|_| self.is_fenced.get()) {
                bail!("{wrong}");
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the site on which a command runs, if there is exactly one.
    pub fn running(&self) -> Option<&Rc<Site>> {
        let mut running = self.sites.iter().filter(|site| site.command().is_some());
        running.next().filter(|_| running.next().is_none())
    }

    /// Makes the store unreachable for one machine.
    pub fn cut_off(&self, site: &Site) {
        site.session.get().iter().for_each(|session| session.has_outage.set(true));
        self.objects.fail(Some(&site.machine.name), self.rng.one_of([Fault::Down, Fault::Down, Fault::Silent]));
    }

    /// Ends that outage.
    pub fn reconnect(&self, site: &Site) {
        self.objects.clear_fault(&site.machine.name);
    }

    /// Rolls the running application back to a version that its node has.
    pub async fn roll_back(&self) {
        let Some(site) = self.running() else { return };
        let Some(state) = site.ledger.state() else { return };
        let kept: Vec<_> = state.by_name(&self.name).into_iter().flat_map(|segment| &segment.versions).collect();
        if let Some(&(version, record)) = kept.get(self.rng.index(kept.len())) {
            let steps = self.sites.iter().find_map(|site| site.ledger.steps_of(record.digest));
            self.uploads.older_starts.borrow_mut().extend(steps.map(OlderStart::From));
            let rolled_back = site.client(1, ROLLBACK_TIMEOUT).roll_back(&self.name, *version).await;
            tracing::info!(%version, ?rolled_back, "the rollback has ended");
        }
    }

    /// Gives the head an earlier content, which has the lease and the pins of its own time.
    ///
    /// With `is_recent`, that is the content from before the last recovery. Otherwise it is any.
    pub fn put_head_back(&self, is_recent: bool) {
        let heads = self.heads.borrow();
        if let Some(head) =
            heads.get(if is_recent { heads.len().saturating_sub(2) } else { self.rng.index(heads.len()) })
        {
            tracing::info!("the operator puts an old head back");
            self.is_fenced.set(false);
            self.uploads.may_lack_pins.set(true);
            self.objects.put_back(HEAD, head.clone());
        }
    }

    /// Returns whether the commands refuse the head.
    pub async fn is_head_refused(&self) -> bool {
        self.uploads.history.versions().await.is_err()
    }

    /// Rebuilds the head. The agents must be stopped.
    ///
    /// # Errors
    /// The repair fails.
    pub async fn repair_head(&self) -> anyhow::Result<()> {
        Ok(repair_head(&self.uploads.history).await.map(drop)?)
    }

    /// Waits until only one command runs, and the bucket has a new version with its writes.
    ///
    /// # Errors
    /// That takes too long.
    pub async fn until_recovered(&self) -> anyhow::Result<()> {
        let known = self.uploads.newest().map(|(version, _)| version);
        let is_uploaded = |site: &Rc<Site>, (version, steps): (_, Vec<u64>)| {
            let has_own_step = site.session.get().is_some_and(|session| session.found.get() < steps.len());
            Some(version) > known && has_own_step && site.content().steps.starts_with(&steps)
        };
        let has_recovered = || self.running().zip(self.uploads.newest()).is_some_and(|(a, b)| is_uploaded(a, b));
        until("uploaded its writes after all faults", RECOVERY_MAX, has_recovered).await?;
        self.sites.iter().filter_map(|site| site.session.get()).for_each(|session| session.has_outage.set(false));
        self.is_fenced.set(self.sites.iter().all(|site| site.config.settings.standby));
        self.uploads.older_starts.take();
        self.uploads.may_lack_pins.set(false);
        self.heads.borrow_mut().extend(self.objects.bytes(HEAD));
        Ok(())
    }
}
