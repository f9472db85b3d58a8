//! Records what the agents of one name did and reported, and checks it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{bail, ensure};
use cairn_client::agent::machine::{Ended, Exit};
use cairn_store::digest::Digest;
use cairn_store::meta::Change;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Segment, Version};

use super::content::Content;
use super::site::Site;
use crate::cluster::Cluster;
use crate::invariants::bounded::{self, Bound};
use crate::invariants::continued::{self, Beginning};
use crate::invariants::whole;

/// Most pins on a name: six by its owner, plus those that former owners have not removed yet.
const PINS_MAX: u64 = 12;
/// Restarts that an agent needs to try its own state, the newest version, the previous one and a pinned one.
const RESTARTS_FOR_ALL: usize = 4;

/// The record of one name's agents, and the checks on it.
pub struct Ledger {
    name: Name,
    cluster: Cluster,
    /// Every state that an agent has tried to save.
    contents: RefCell<BTreeMap<Digest, Content>>,
    /// The newest version that was reported as saved.
    reported: Cell<Option<Version>>,
    last: RefCell<Option<Last>>,
    /// The newest version with a complete state that was reported as saved.
    whole: Cell<Option<Version>>,
    /// Whether the agent of the last command exited without reporting a failure.
    ended_well: Cell<bool>,
    /// The last revision that was checked.
    seen: Cell<u64>,
    /// Whether an agent has failed to write its mark.
    unmarked: Cell<bool>,
    wrong: RefCell<Vec<String>>,
}

/// The last command that ran on any machine.
struct Last {
    node: NodeName,
    epoch: Epoch,
    /// The complete state that the command left. `None` if it is still running, or if no later command has to
    /// continue from its state.
    left: Option<Vec<u64>>,
    /// For each command of this ownership, whether it started with a complete state.
    began: Vec<bool>,
}

impl Ledger {
    /// Creates an empty ledger for `name`.
    pub fn new(cluster: &Cluster, name: Name) -> Self {
        Self {
            name,
            cluster: cluster.clone(),
            contents: RefCell::default(),
            reported: Cell::default(),
            last: RefCell::default(),
            whole: Cell::default(),
            ended_well: Cell::default(),
            seen: Cell::default(),
            unmarked: Cell::default(),
            wrong: RefCell::default(),
        }
    }

    /// Returns the name that the agents run under.
    pub fn name(&self) -> &Name {
        &self.name
    }

    /// Whether a version with a complete state was ever reported as saved.
    pub fn had_whole(&self) -> bool {
        self.whole.get().is_some()
    }

    /// Checks the retained versions, if the cluster's state has changed.
    ///
    /// # Errors
    /// The versions violate an invariant, or an agent has violated one earlier.
    pub fn check(&self) -> anyhow::Result<()> {
        if let Some(wrong) = self.wrong.borrow().first() {
            bail!("{wrong}");
        }
        let revision = self.cluster.machines().iter().filter_map(|machine| machine.revision()).max().unwrap_or(0);
        if revision <= self.seen.get() {
            return Ok(());
        }
        self.seen.set(revision);
        let versions = self.kept();
        if let Some(wrong) = self.whole.get().and_then(|known| whole::lost(&self.name, known, &versions)) {
            bail!("{wrong}");
        }
        let bound =
            Bound { node: self.name.as_str(), what: "pins", found: self.pinned().len() as u64, most: PINS_MAX };
        let wrong = bounded::violations([bound]);
        ensure!(wrong.is_empty(), "{wrong:?}");
        Ok(())
    }

    /// Returns the segment from the newest state of any node.
    fn segment(&self) -> Option<Arc<Segment>> {
        let views = self.cluster.machines().iter().filter_map(|machine| machine.view());
        views.max_by_key(|view| view.state.revision)?.state.by_name(&self.name).cloned()
    }

    /// Returns each retained version and whether its state is complete.
    fn kept(&self) -> Vec<(Version, bool)> {
        let Some(segment) = self.segment() else { return Vec::new() };
        let contents = self.contents.borrow();
        let is_whole = |digest| contents.get(digest).is_some_and(|content: &Content| content.whole);
        segment.versions.iter().map(|(version, record)| (*version, is_whole(&record.digest))).collect()
    }

    fn pinned(&self) -> Vec<Version> {
        let Some(segment) = self.segment() else { return Vec::new() };
        segment.versions.iter().filter(|(_, record)| record.pinned).map(|(version, _)| *version).collect()
    }

    /// Returns the steps of every committed version, starting at `from`.
    fn committed_since(&self, from: Version) -> Vec<(Version, Vec<u64>)> {
        let (oracle, contents) = (self.cluster.oracle.borrow(), self.contents.borrow());
        let events = oracle.chronicle.events();
        let versions = events.filter(|event| event.change == Change::Version && event.name == self.name);
        let steps = versions.filter_map(|event| {
            let version = event.version.filter(|version| *version >= from)?;
            let record = oracle.chronicle.version(&self.name, event.epoch, version)?;
            Some((version, contents.get(&record.digest)?.steps.clone()))
        });
        steps.collect()
    }

    /// Whether another node has owned the name after this epoch.
    fn was_taken_over(&self, node: &NodeName, after: Epoch) -> bool {
        let oracle = self.cluster.oracle.borrow();
        let mut owners = oracle.chronicle.events().filter(|event| event.name == self.name && event.epoch > after);
        owners.any(|event| event.owner.is_some_and(|owner| oracle.chronicle.name_of(owner) != Some(node)))
    }

    /// Records a violation by an agent.
    pub(super) fn add_violation(&self, wrong: String) {
        self.wrong.borrow_mut().push(wrong);
    }

    /// Records a state that an agent is about to save.
    pub(super) fn staged(&self, digest: Digest, content: Content) {
        self.contents.borrow_mut().insert(digest, content);
    }

    /// Records that an agent reported `version` as saved.
    pub(super) fn reported(&self, version: Option<Version>) {
        self.reported.set(version);
        let versions = self.kept();
        if versions.iter().any(|(kept, whole)| Some(*kept) == version && *whole) {
            self.whole.set(version);
        }
    }

    /// Records and checks the start of a command.
    pub(super) fn began(&self, site: &Site, epoch: Epoch, found: &Content) {
        let saved = self.reported.get().map(|from| self.committed_since(from)).unwrap_or_default();
        let saved: Vec<_> = saved.iter().map(|(version, steps)| (*version, steps.as_slice())).collect();
        let mut last = self.last.borrow_mut();
        let left = last.as_ref().filter(|last| {
            last.epoch != epoch && last.node == site.node && !self.was_taken_over(&site.node, last.epoch)
        });
        let left = left.and_then(|last| last.left.as_deref());
        let beginning = Beginning { node: &site.machine.name, found: &found.steps, saved: &saved, left };
        self.wrong.borrow_mut().extend(continued::violations(&self.name, &beginning));
        tracing::info!(%epoch, steps = found.steps.len(), whole = found.whole, "command starting");
        let mut began = last.take().filter(|last| last.epoch == epoch).map(|last| last.began).unwrap_or_default();
        began.push(found.whole);
        *last = Some(Last { node: site.node.clone(), epoch, left: None, began });
    }

    /// Records that a command has exited or was killed.
    pub(super) fn ended(&self, site: &Site, ended: &Ended) {
        tracing::info!(?ended, "command ended");
        self.leave(site);
    }

    /// Records a boot. A power failure may have changed the state that the last command left.
    pub(super) fn rebooted(&self, site: &Site) {
        self.leave(site);
    }

    fn leave(&self, site: &Site) {
        let left = site.home.content();
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.node == site.node) {
            last.left = left.whole.then_some(left.steps);
        }
    }

    /// Records that an agent could not write its mark. The next agent cannot know where the state came from.
    pub(super) fn unmarked(&self, site: &Site) {
        self.unmarked.set(true);
        self.excuse(site);
    }

    /// Records that an agent moved its command's state aside and rolled back to `version`.
    pub(super) fn went_back(&self, site: &Site, version: Version) {
        self.excuse(site);
        for known in [&self.reported, &self.whole] {
            known.set(known.get().min(Some(version)));
        }
    }

    fn excuse(&self, site: &Site) {
        if let Some(last) = self.last.borrow_mut().as_mut().filter(|last| last.node == site.node) {
            last.left = None;
        }
    }

    /// Records that an agent could not roll back to an older version.
    pub(super) fn stayed(&self) {
        if let Some(last) = self.last.borrow_mut().as_mut() {
            last.began.clear();
        }
    }

    /// Runs the final checks. The state that the last command left must be the newest version, unless its agent
    /// reported a failure. Every pin must be known to an agent that will remove it.
    ///
    /// # Errors
    /// One of the checks fails.
    pub fn check_end(&self, sites: &[Rc<Site>]) -> anyhow::Result<()> {
        self.check()?;
        let marks = sites.iter().filter_map(|site| site.home.read_mark());
        let known: BTreeSet<Version> = marks.flat_map(|mark| mark.pins).collect();
        let unknown: Vec<Version> = self.pinned().into_iter().filter(|version| !known.contains(version)).collect();
        ensure!(
            unknown.is_empty() || self.unmarked.get(),
            "J: the pins on versions {unknown:?} are not known to any agent"
        );
        if !self.ended_well.get() {
            return Ok(());
        }
        let newest = self.committed_since(Version::NONE).pop();
        let last = self.last.borrow();
        let left = last.as_ref().and_then(|last| last.left.as_ref());
        let saved = newest.as_ref().map(|(_, steps)| steps);
        // An application that exits in the middle of a step leaves a torn state.
        ensure!(left.is_none() || left == saved, "J: the last state of {} was not saved", self.name);
        Ok(())
    }

    /// Records that an agent has exited on its own.
    pub(super) fn exited(&self, site: &Site, exit: &Exit) {
        let last = self.last.borrow();
        let Some(last) = last.as_ref().filter(|last| last.node == site.node) else { return };
        self.ended_well.set(*exit == Exit::Done);
        let restarts = site.options.settings.restarts as usize;
        if matches!(exit, Exit::Failed { .. }) && restarts >= RESTARTS_FOR_ALL && last.began.len() > restarts {
            let versions = self.kept();
            let wrong = whole::given_up(&self.name, &site.machine.name, &last.began, &versions);
            self.wrong.borrow_mut().extend(wrong);
        }
    }
}
