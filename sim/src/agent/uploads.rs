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
    /// Whether the head was put back, and no writer may have restored its pins yet.
    pub(super) may_lack_pins: Cell<bool>,
    wrong: RefCell<Vec<String>>,
    pub(super) older_starts: RefCell<Vec<OlderStart>>,
}

/// A start without the newest version, which an act of the operator allows.
pub(super) enum OlderStart {
    /// Any start on this machine, whose files were replaced without evidence.
    On(String),
    /// A start with these steps, to which the application was rolled back.
    From(Vec<u64>),
}

impl Uploads {
    pub(super) fn new(name: Name, history: History) -> Self {
        Self {
            name,
            history,
            versions: RefCell::default(),
            may_lack_pins: Cell::default(),
            wrong: RefCell::default(),
            older_starts: RefCell::default(),
        }
    }

    /// Returns the newest version, with its steps.
    pub(super) fn newest(&self) -> Option<(Version, Vec<u64>)> {
        self.versions.borrow().last().cloned()
    }

    /// Checks that a command starts with the version `taken` or a later one.
    pub(super) fn check_start(&self, machine: &str, found: &[u64], taken: Version) {
        let versions = self.versions.borrow();
        let since = versions.iter().filter(|(version, _)| *version >= taken);
        let saved: Vec<_> = since.map(|(version, steps)| (*version, steps.as_slice())).collect();
        let is_allowed = |older: &OlderStart| match older {
            OlderStart::On(allowed) => allowed == machine,
            OlderStart::From(steps) => found.starts_with(steps),
        };
        if !self.older_starts.borrow().iter().any(is_allowed) {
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
        if !self.may_lack_pins.get() {
            self.wrong.borrow_mut().extend(descended::violation(&self.name, &self.versions.borrow(), &head.pins));
        }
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
