//! An operator who restores, copies and wipes the files of machines, and the check that no version is lost to that (R28).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use cairn_client_agent::machine::{Ancestry, KnownCluster};
use cairn_store::branch::BranchId;
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::Version;
use tokio::time::sleep;
use uuid::Uuid;

use super::content::Content;
use super::home::Backup;
use super::site::Site;
use crate::cluster::Cluster;
use crate::invariants::descended::{self, Succession};
use crate::rng::SplitMix;

/// Interval between two checks of the versions.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Number of saves of the files from another cluster. It is above the counter of any run.
const FOREIGN_SAVES: u64 = 1000;

/// The files that a machine has after its next boot.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// Its own.
    None,
    /// Those of its last backup.
    Restore,
    /// The same, with a mark as release 0.4.0 writes it.
    RestoreWithOldMark,
    /// Those of any earlier backup of any machine.
    CopyAny,
    /// No state, beside its mark.
    WipeState,
    /// Its state, without a mark.
    WipeMark,
    /// Those of another cluster, in which the name has had the same epoch.
    BringForeign,
}

/// The operator, with the backups.
pub struct Hands<'a> {
    cluster: &'a Cluster,
    rng: SplitMix,
    backups: RefCell<Vec<(Rc<Site>, Backup)>>,
    /// The newest version whose predecessor has been checked.
    checked: Cell<Version>,
}

impl<'a> Hands<'a> {
    /// Returns an operator without backups.
    pub fn new(cluster: &'a Cluster, rng: SplitMix) -> Self {
        Self { cluster, rng, backups: RefCell::default(), checked: Cell::default() }
    }

    /// Takes a backup of the state and its mark, as of this instant.
    pub fn back_up(&self, site: &Rc<Site>) {
        self.backups.borrow_mut().push((site.clone(), site.home.backup()));
    }

    /// Cuts the power of the machine of the last backup, changes its files, and boots it.
    ///
    /// # Errors
    /// There is no backup, or the disk cannot take the files.
    pub async fn meddle(&self) -> anyhow::Result<()> {
        let (site, last) = self.backups.borrow().last().cloned().context("there is no backup")?;
        let name = site.machine.name.as_str();
        self.cluster.crash(&[name]).await;
        let change = self.choose(&site);
        tracing::info!(machine = name, ?change, "the operator changes the files");
        let own = site.home.backup();
        let files = match change {
            Change::None => None,
            Change::Restore => Some(last),
            Change::RestoreWithOldMark => {
                // The command may now start on stale files. Only the pin is required.
                site.ledger.went_back(name, Version::NONE);
                Some(with_ancestry(last, None))
            }
            Change::CopyAny => {
                let backups = self.backups.borrow();
                backups.get(self.rng.index(backups.len())).map(|(_, backup)| backup.clone())
            }
            Change::WipeState => Some(Backup { state: None, ..own }),
            Change::WipeMark => Some(Backup { mark: None, ..own }),
            Change::BringForeign => Some(self.foreign(own)),
        };
        if let Some(files) = files {
            site.home.restore(&files)?;
            site.ledger.outdated(name);
        }
        self.cluster.start(&[name]).await;
        Ok(())
    }

    fn choose(&self, site: &Site) -> Change {
        use Change::{BringForeign, CopyAny, Restore, RestoreWithOldMark, WipeMark, WipeState};
        let all = [Change::None, Change::None, Restore, Restore, Restore, CopyAny, WipeState, WipeMark, BringForeign];
        // The check of fsyncs allows no start on stale files.
        if !site.has_sync() && self.rng.below(6) == 0 { RestoreWithOldMark } else { self.rng.one_of(all) }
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

    /// Checks each new version of the site's name.
    ///
    /// # Errors
    /// A version does not continue the one before it, and that one has no pin.
    pub async fn check_continuously<T>(&self, site: &Site) -> anyhow::Result<T> {
        loop {
            if let Some(wrong) = self.check(site) {
                bail!("{wrong}");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn check(&self, site: &Site) -> Option<String> {
        let (name, state) = (site.ledger.name(), site.ledger.state()?);
        let segment = state.by_name(name)?;
        let mut versions = site.ledger.committed_since(self.checked.get());
        versions.retain(|(version, _)| *version <= segment.head);
        self.checked.set(versions.last()?.0);
        versions.windows(2).find_map(|pair| {
            let [(version, before), (next, after)] = pair else { return None };
            let has_pin = segment.versions.get(version).is_some_and(|record| record.pinned);
            let is_pinned = has_pin || state.safety_pins.contains_key(&(segment.id, *version));
            let succession = Succession { version: *version, before, after, is_pinned };
            descended::violation(name, &succession).filter(|_| version.next() == *next)
        })
    }
}

fn with_ancestry(mut backup: Backup, ancestry: Option<Ancestry>) -> Backup {
    if let Some(mark) = &mut backup.mark {
        mark.ancestry = ancestry.map(Box::new);
    }
    backup
}
