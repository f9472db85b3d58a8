//! The versions that a bucket has confirmed, and the checks on them (R26, R27, R28).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::{bail, ensure};
use cairn_node_history::{Choice, Error, History, Restore};
use cairn_store::name::Name;
use cairn_store::segment::Version;
use tokio::time::sleep;

use super::content::Content;
use crate::invariants::continued::{self, Beginning};
use crate::invariants::descended;

/// Interval between two reads of the head.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A reader of one history, which no fault of a machine affects.
pub(super) struct Uploads {
    name: Name,
    pub(super) history: History,
    /// The steps of each version that a head has confirmed.
    versions: RefCell<Vec<(Version, Vec<u64>)>>,
    /// Number of those, from the oldest, whose pins may have been lost with a head.
    unpinned: Cell<usize>,
    wrong: RefCell<Vec<String>>,
    /// Whether the operator has done something after which a command may start without the newest version.
    pub(super) allows_older: Cell<bool>,
}

impl Uploads {
    pub(super) fn new(name: Name, history: History) -> Self {
        Self {
            name,
            history,
            versions: RefCell::default(),
            unpinned: Cell::default(),
            wrong: RefCell::default(),
            allows_older: Cell::default(),
        }
    }

    /// Returns the newest version, with its steps.
    pub(super) fn newest(&self) -> Option<(Version, Vec<u64>)> {
        self.versions.borrow().last().cloned()
    }

    /// Records that the head is about to lose its pins.
    pub(super) fn forget_pins(&self) {
        self.unpinned.set(self.versions.borrow().len().saturating_sub(1));
    }

    /// Checks that a command starts with the version `taken` or a later one.
    pub(super) fn check_start(&self, machine: &str, found: &[u64], taken: Version) {
        let versions = self.versions.borrow();
        let since = versions.iter().filter(|(version, _)| *version >= taken);
        let saved: Vec<_> = since.map(|(version, steps)| (*version, steps.as_slice())).collect();
        if !self.allows_older.get() {
            let beginning = Beginning { node: machine, found, saved: &saved, left: None };
            self.wrong.borrow_mut().extend(continued::violations(&self.name, &beginning));
        }
    }

    /// Reads each new version, and returns the first violation.
    pub(super) async fn check_continuously<T>(&self) -> anyhow::Result<T> {
        loop {
            if let Err(error) = self.read_new().await {
                tracing::info!(%error, "the history cannot be read");
            }
            if let Some(wrong) = self.wrong.borrow().first() {
                bail!("{wrong}");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn read_new(&self) -> Result<(), Error> {
        let known = self.newest().map_or(Version::NONE, |(version, _)| version);
        let head = self.history.head().await?.map(|found| found.head);
        let Some(head) = head.filter(|head| head.confirmed() > known) else { return Ok(()) };
        for (version, _) in self.history.versions().await? {
            if known < version && version <= head.confirmed() {
                let steps = self.read(version).await?;
                self.versions.borrow_mut().push((version, steps));
            }
        }
        let versions = self.versions.borrow();
        let checked = versions.get(self.unpinned.get()..).unwrap_or_default();
        self.wrong.borrow_mut().extend(descended::violation(&self.name, checked, &head.pins));
        Ok(())
    }

    async fn read(&self, version: Version) -> Result<Vec<u64>, Error> {
        let mut restore = Restore::open(&self.history, Choice::Number(version)).await?;
        let mut bytes = Vec::new();
        while let Some(block) = restore.next_block().await? {
            bytes.extend(block);
        }
        Ok(Content::read(&bytes).steps)
    }

    /// Checks that every confirmed version still has its state.
    pub(super) async fn check_end(&self) -> anyhow::Result<()> {
        let versions = self.versions.borrow().clone();
        for (version, steps) in versions {
            let now = self.read(version).await;
            ensure!(
                now.is_ok_and(|now| now == steps),
                "R26: version {version} of {} was replaced or lost",
                self.name
            );
        }
        Ok(())
    }
}
