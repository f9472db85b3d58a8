//! Applications that save in a loop, on threads of the test, while something happens to the cluster.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::ScopedJoinHandle;

use crate::wait::until;
use crate::{Cluster, Run, bins, files, run};

/// An application that saves in a loop.
pub struct Saver {
    /// The name under which it saves.
    pub name: String,
    /// The `cairn` program that it uses.
    cairn: PathBuf,
    endpoint: String,
    /// The last acknowledged version.
    pub file: PathBuf,
    replicas: u8,
    /// Number of acknowledged saves.
    pub saves: AtomicU64,
}

impl Saver {
    /// Creates an application that uses this build of `cairn`.
    pub fn new(cluster: &Cluster, node: &str, app: &str, replicas: u8) -> Self {
        Self::by(&bins::cairn(), cluster, node, app, replicas)
    }

    /// Creates an application that uses the given `cairn` program.
    pub fn by(cairn: &Path, cluster: &Cluster, node: &str, app: &str, replicas: u8) -> Self {
        let (name, file) = (format!("app/{app}"), cluster.scratch().join(format!("{app}.state")));
        let (cairn, endpoint) = (cairn.to_owned(), cluster.node(node).endpoint);
        Self { name, cairn, endpoint, file, replicas, saves: AtomicU64::new(0) }
    }

    /// Saves until `ended` is set. `file` always holds the last acknowledged version.
    pub fn work(&self, scratch: &Path, ended: &AtomicBool) {
        while !ended.load(Ordering::Relaxed) {
            let number = self.saves.load(Ordering::Relaxed) + 1;
            let next = files::random(scratch, &format!("{}.next", self.name.replace('/', "-")), 100_000, number);
            // No save may fail within the default time-out.
            let replicas = self.replicas.to_string();
            let mut save = run::cairn_by(&self.cairn, &self.endpoint, ["save", &self.name, "--replicas", &replicas]);
            let saved = Run::of(save.arg(&next)).expect(0).json();
            assert_eq!(saved["version"], number, "each save made one version: {saved}");
            assert_eq!(saved["replicas"].as_array().map(Vec::len), Some(self.replicas.into()), "{saved}");
            std::fs::rename(&next, &self.file).unwrap();
            self.saves.store(number, Ordering::Relaxed);
        }
    }
}

/// Returns the number of acknowledged saves of each application.
pub fn counts(savers: &[Saver]) -> Vec<u64> {
    savers.iter().map(|saver| saver.saves.load(Ordering::Relaxed)).collect()
}

/// Waits until every application has saved once more. Panics if a save has failed.
pub fn until_all_saved(savers: &[Saver], workers: &[ScopedJoinHandle<'_, ()>]) {
    let before = counts(savers);
    until("every application has saved", || {
        assert!(!workers.iter().any(ScopedJoinHandle::is_finished), "a save failed");
        counts(savers).iter().zip(&before).all(|(now, before)| now > before).then_some(())
    });
}

/// Stops the applications when it is dropped, also after a panic.
pub struct Ending<'a>(pub &'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
