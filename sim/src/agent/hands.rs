//! An operator who stops machines, restores, copies or wipes their files and nodes, and starts them in any order (R28).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use cairn_client_agent::machine::{Ancestry, Held, KnownCluster};
use cairn_store::branch::BranchId;
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::Version;
use tokio::time::sleep;
use uuid::Uuid;

use super::content::Content;
use super::deployment::{RECOVERY_MAX, until};
use super::home::Backup;
use super::node_disk::{self, NodeBackup};
use super::site::Site;
use super::uploads::OlderStart;
use crate::rng::SplitMix;

/// Number of saves of the files from another cluster. It is above the counter of any run.
const FOREIGN_SAVES: u64 = 1000;
/// Longest time between the boots of two machines, in milliseconds.
const BOOT_GAP_MS_MAX: u64 = 4_000;

/// The files that a machine has after its next boot.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// Its own.
    None,
    /// Those of its last backup.
    Restore,
    /// The same, with a mark as release 0.4.0 writes it.
    RestoreWithOldMark,
    /// The state of that backup, beside the current mark.
    RestoreState,
    /// Those of any earlier backup of any machine.
    CopyAny,
    /// No state, beside its mark.
    WipeState,
    /// Its state, without a mark.
    WipeMark,
    /// Those of another cluster, in which the name has had the same epoch.
    BringForeign,
}

/// The data directory that a machine has after its next boot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeChange {
    /// Its own.
    None,
    /// That of its last backup. The manual allows this only under `--to`.
    Restore,
    /// An empty one.
    Wipe,
}

/// The operator, with the backups.
pub struct Hands<'a> {
    sites: &'a [Rc<Site>],
    rng: SplitMix,
    backups: RefCell<Vec<(Rc<Site>, Backup)>>,
    /// The node at the time of the last backup.
    node: RefCell<Option<NodeBackup>>,
}

impl<'a> Hands<'a> {
    /// Returns an operator without backups.
    pub fn new(sites: &'a [Rc<Site>], rng: SplitMix) -> Self {
        Self { sites, rng, backups: RefCell::default(), node: RefCell::default() }
    }

    /// Takes a backup of the machine, as of this instant.
    pub fn back_up(&self, site: &Rc<Site>) {
        self.backups.borrow_mut().push((site.clone(), site.home.backup()));
        self.node.replace(site.session.get().map(|_| NodeBackup::of(site)));
    }

    /// Switches off the machine of the last backup, or all machines. Changes that machine, and boots them.
    ///
    /// # Errors
    /// There is no backup, or the machine cannot be changed.
    pub async fn meddle(&self) -> anyhow::Result<()> {
        let (site, last) = self.backups.borrow().last().cloned().context("there is no backup")?;
        let (change, node_change) = self.choose(&site);
        tracing::info!(machine = site.machine.name, ?change, ?node_change, "the operator changes a machine");
        // The other members have to remove a wiped one.
        let needs_others = node_change == NodeChange::Wipe && site.session.get().is_none();
        if matches!(change, Change::RestoreState) && self.rng.below(2) == 0 {
            self.shut_down().await?;
        } else if needs_others || self.rng.below(4) > 0 {
            crash(&site).await;
        } else if self.rng.below(2) == 0 {
            self.shut_down().await?;
        } else {
            self.crash_all().await;
        }
        let files = self.change_files(&site, change, last);
        let own = site.home.backup();
        match node_change {
            NodeChange::None => {}
            NodeChange::Restore => self.node.take().context("the node has no backup")?.restore(&site),
            NodeChange::Wipe => node_disk::wipe(&site).await?,
        }
        site.home.restore(files.as_ref().unwrap_or(&own))?;
        if files.is_some() {
            site.ledger.outdated(&site.machine.name);
        }
        self.boot(|_| true).await;
        Ok(())
    }

    fn choose(&self, site: &Site) -> (Change, NodeChange) {
        use Change::{BringForeign, CopyAny, Restore, RestoreState, RestoreWithOldMark, WipeMark, WipeState};
        let rng = &self.rng;
        // The check of fsyncs allows no start on stale files.
        if !site.has_sync() && rng.below(6) == 0 {
            return (RestoreState, NodeChange::None);
        }
        let all = [Change::None, Change::None, Restore, Restore, Restore, CopyAny, WipeState, WipeMark, BringForeign];
        let change = if !site.has_sync() && rng.below(6) == 0 { RestoreWithOldMark } else { rng.one_of(all) };
        let node_change = match site.session.get() {
            Some(_) => rng.one_of([NodeChange::None, NodeChange::Restore, NodeChange::Wipe]),
            None if rng.below(8) == 0 => NodeChange::Wipe,
            None => NodeChange::None,
        };
        (change, node_change)
    }

    /// Returns the new files of a machine that is off, or `None` if they stay.
    fn change_files(&self, site: &Site, change: Change, last: Backup) -> Option<Backup> {
        let own = site.home.backup();
        match change {
            Change::None => None,
            Change::Restore => Some(last),
            Change::RestoreWithOldMark => {
                allow_older_start(site);
                Some(with_ancestry(last, None))
            }
            Change::RestoreState => {
                allow_older_start(site);
                Some(Backup { state: last.state, ..own })
            }
            Change::CopyAny => {
                let backups = self.backups.borrow();
                backups.get(self.rng.index(backups.len())).map(|(_, backup)| backup.clone())
            }
            Change::WipeState => Some(Backup { state: None, ..own }),
            Change::WipeMark => Some(Backup { mark: None, ..own }),
            Change::BringForeign => Some(self.foreign(own)),
        }
    }

    fn foreign(&self, own: Backup) -> Backup {
        let id = Uuid::from_u128(self.rng.below(u64::MAX).into());
        let cluster = KnownCluster { id: ClusterId(id), peers: Vec::new() };
        let mut ancestry = Ancestry::new(SegmentId(id), cluster, BranchId(self.rng.below(u64::MAX)));
        for version in 1..=FOREIGN_SAVES {
            ancestry.count_save(Version(version));
        }
        let state = Content { steps: vec![self.rng.below(u64::MAX) + 1], whole: true }.bytes();
        with_ancestry(Backup { state: Some(state), is_volatile: false, ..own }, Some(ancestry))
    }

    /// Asks all agents to exit, and then switches their machines off.
    ///
    /// # Errors
    /// An agent does not exit.
    pub async fn shut_down(&self) -> anyhow::Result<()> {
        self.sites.iter().for_each(|site| site.end());
        until("exited", RECOVERY_MAX, || self.sites.iter().all(|site| site.has_ended())).await?;
        self.crash_all().await;
        Ok(())
    }

    /// Cuts the power of all machines.
    pub async fn crash_all(&self) {
        futures::future::join_all(self.sites.iter().map(|site| crash(site))).await;
    }

    /// Boots the machines that are off, in any order, with the agents that `is_enabled` accepts.
    pub async fn boot(&self, is_enabled: impl Fn(&Site) -> bool) {
        let mut off: Vec<_> = self.sites.iter().filter(|site| site.is_off.get()).collect();
        while !off.is_empty() {
            let site = off.swap_remove(self.rng.index(off.len()));
            site.set_enabled(is_enabled(site));
            site.is_off.set(false);
            site.cluster.start(&[&site.machine.name]).await;
            if !off.is_empty() {
                sleep(Duration::from_millis(self.rng.below(BOOT_GAP_MS_MAX))).await;
            }
        }
    }

    /// Stops all agents, removes the name from their cluster, and starts the standbys again. Returns the steps of the
    /// files that must become the first version, or `None` if the manual leaves that open.
    ///
    /// # Errors
    /// An agent does not exit, or the removal fails.
    pub async fn remove_name(&self) -> anyhow::Result<Option<Vec<u64>>> {
        let Site { cluster, ledger, machine, .. } = &**self.sites.first().context("there is no agent")?;
        self.shut_down().await?;
        let is_copy = |site: &&Rc<Site>| {
            let mark = site.home.read_mark().filter(|mark| mark.held == Held::Copy);
            site.home.read().is_some() && mark.is_some_and(|mark| mark.ancestry.is_some())
        };
        let owner = match *Vec::from_iter(self.sites.iter().filter(|site| !is_copy(site))) {
            [owner] if owner.config.settings.standby => owner,
            _ => return Ok(None),
        };
        self.boot(|_| false).await;
        cluster.ready().await?;
        ledger.removed();
        cluster.client(&machine.name)?.remove(cluster.new_request(), ledger.name(), None).await?;
        self.crash_all().await;
        let steps = owner.content().steps;
        self.boot(|site| site.config.settings.standby).await;
        Ok(Some(steps))
    }
}

async fn crash(site: &Site) {
    site.is_off.set(true);
    site.cluster.crash(&[&site.machine.name]).await;
}

/// Records that the command may start on stale files. Only the safety pin is required.
fn allow_older_start(site: &Site) {
    site.ledger.went_back(&site.machine.name, Version::NONE);
    if let Some(session) = site.session.get() {
        session.uploads.older_starts.borrow_mut().push(OlderStart::On(site.machine.name.clone()));
    }
}

fn with_ancestry(mut backup: Backup, ancestry: Option<Ancestry>) -> Backup {
    if let Some(mark) = &mut backup.mark {
        mark.ancestry = ancestry.map(Box::new);
    }
    backup
}
