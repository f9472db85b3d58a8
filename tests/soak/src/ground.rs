//! State and steps shared by all soaks: the directory, the random generator, the history and the checker.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cairn_sim::history::{Call, History, Reply};
use cairn_store::name::Name;
use cairn_tests::chance::Chance;
use cairn_tests::site::{Counter, SETTLE_TIMEOUT, Site};
use cairn_tests::wait::within;
use tempfile::TempDir;

use crate::checker::Checker;
use crate::load::{Load, Workload};
use crate::recorder::Book;
use crate::report::{Report, note};

/// Setting for the number of log entries between snapshots. It is low enough that every soak takes several.
pub(crate) const SNAPSHOT_EVERY: (&str, &str) = ("raft.snapshot_every", "300");
/// Variables for builds with crash points: small log chunks, and few entries retained behind a snapshot.
pub(crate) const SMALL_LOG: [(&str, &str); 2] = [("CAIRN_CRASH_CHUNK", "8000"), ("CAIRN_CRASH_KEPT", "40")];

/// First log message of a node that stops because of a local fault.
pub(crate) const LOCAL_FAULT_MESSAGE: &str = "local fault: the node stops";

pub(crate) struct Ground {
    pub(crate) chance: Chance,
    pub(crate) book: Arc<Book>,
    pub(crate) checker: Checker,
    /// Whether the clusters are open, and so send copies with `sendfile` instead of TLS.
    pub(crate) is_open: bool,
    report: Report,
    /// Calls made to earlier clusters of this soak.
    earlier: Vec<Call>,
    dir: TempDir,
}

impl Ground {
    pub(crate) fn new(name: &'static str, seed: u64, dir: Option<&Path>) -> anyhow::Result<Self> {
        let prefix = format!("cairn-soak-{name}-");
        let mut builder = tempfile::Builder::new();
        let builder = builder.prefix(&prefix);
        let dir = match dir {
            Some(dir) => {
                std::fs::create_dir_all(dir)?;
                builder.tempdir_in(dir)?
            }
            None => builder.tempdir()?,
        };
        let book = Arc::default();
        let checker = Checker::default();
        let report = Report::new(name, seed);
        Ok(Self { chance: Chance::new(seed), book, checker, is_open: false, report, earlier: Vec::new(), dir })
    }

    /// Resets the history and the checker for a new cluster.
    pub(crate) fn reset_for_new_cluster(&mut self) {
        self.earlier.extend(std::mem::take(&mut self.book).history().calls);
        self.checker.reset_for_new_cluster();
    }

    /// Returns the nodes' settings: those of the fault, and the kind of cluster.
    pub(crate) fn settings<'a>(&self, of_fault: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
        of_fault.iter().copied().chain(self.is_open.then_some(("listen.insecure", "true"))).collect()
    }

    /// Returns the root directory of this soak.
    pub(crate) fn root(&self) -> PathBuf {
        self.dir.path().to_owned()
    }

    /// Adds `count` to the counter `what` in the report.
    pub(crate) fn count(&mut self, what: &str, count: u64) {
        self.report.add(what, count);
    }

    /// Marks the soak as skipped.
    pub(crate) fn skip(&mut self, why: impl Into<String>) {
        self.report.skipped = Some(why.into());
    }

    /// Starts the client workload on `site`.
    pub(crate) fn load(&mut self, site: &Site, workload: Workload) -> anyhow::Result<Load> {
        let workload = Workload { seed: self.chance.draw(), ..workload };
        Load::start(site, &self.book, &self.dir.path().join("clients"), workload)
    }

    /// Sleeps for a random time between `least` and `most` milliseconds.
    pub(crate) fn pause(&mut self, least: u64, most: u64) -> anyhow::Result<()> {
        cairn_tests::wait::pause(Duration::from_millis(self.chance.between(least, most)))
    }

    /// Counts the bytes that a node moved on the IO paths that the simulation does not cover, and its patches. Call it
    /// before killing the node.
    pub(crate) fn gather(&mut self, site: &Site, index: usize) {
        for (counter, what) in [(Counter::Sendfile, "MiB by sendfile"), (Counter::Direct, "MiB by O_DIRECT")] {
            self.count(what, site.hosts[index].counted(counter) >> 20);
        }
        for (counter, what) in [(Counter::Patches, "patched copies"), (Counter::Compactions, "compactions")] {
            self.count(what, site.hosts[index].counted(counter));
        }
    }

    /// Restarts a node if a fault made it stop. Checks that it exited with a non-zero code and an error message, and
    /// did not panic.
    pub(crate) fn restart_if_stopped(&mut self, site: &mut Site, index: usize) -> anyhow::Result<()> {
        let host = &mut site.hosts[index];
        let name = host.name.clone();
        let status = within(SETTLE_TIMEOUT, &format!("{name} has exited or has no fault"), || {
            let ended = host.ended();
            // The process exits shortly after it logs the fault.
            let ends = host.output().contains(LOCAL_FAULT_MESSAGE);
            Ok(if ended.is_none() && ends { None } else { Some(ended) })
        })?;
        let Some(status) = status else { return Ok(()) };
        let output = host.output();
        let end = host.log_tail();
        ensure!(status.code().is_some_and(|code| code != 0), "{name} exited with {status}: {end}");
        ensure!(
            output.lines().any(|line| line.starts_with("error: ")),
            "{name} exited without an error message: {end}"
        );
        ensure!(!output.contains("panicked"), "{name} panicked: {end}");
        self.count("nodes that stopped with an error message", 1);
        site.start(index)
    }

    /// Pauses the clients, audits all names that earlier audits have not removed, and resumes the clients.
    pub(crate) fn audit(&mut self, site: &mut Site, load: &Load) -> anyhow::Result<()> {
        let begun = Instant::now();
        load.halt()?;
        site.start_all()?;
        let done = load.take_done();
        let all: Vec<Name> = done.iter().cloned().chain(load.active()).collect();
        self.checker.audit(site, &self.book.history(), &all, self.chance.draw())?;
        self.checker.close(site, &done)?;
        load.resume();
        self.count("audits", 1);
        let (loaded, wrong) = (self.checker.loaded, self.checker.wrong.len());
        note(&format!(
            "  audit of {} names in {:?}: {loaded} loads so far, {wrong} violations",
            all.len(),
            begun.elapsed()
        ));
        self.fail_on_violation()
    }

    /// Runs the final checks: a last audit, a save to each active name, and `fsck` on each node after stopping it.
    pub(crate) fn finish(&mut self, site: &mut Site, load: Load) -> anyhow::Result<()> {
        self.audit(site, &load)?;
        load.halt()?;
        let active = load.active();
        drop(load);
        self.checker.progress(site, &active)?;
        for index in 0..site.hosts.len() {
            self.gather(site, index);
        }
        site.stop_all()?;
        for index in 0..site.hosts.len() {
            self.checker.check_data_dir(site, index)?;
        }
        let history = self.book.history();
        self.checker.read(&history);
        self.fail_on_violation()
    }

    /// Fails if a check has failed, because further faults would destroy the evidence.
    fn fail_on_violation(&self) -> anyhow::Result<()> {
        anyhow::ensure!(self.checker.wrong.is_empty(), "stopped because a check failed");
        Ok(())
    }

    /// Builds the report. Keeps the directory if a check failed.
    pub(crate) fn report(mut self) -> Report {
        self.reset_for_new_cluster();
        let history = History { calls: std::mem::take(&mut self.earlier), ..History::default() };
        let answered = |is: fn(&Reply) -> bool| history.calls.iter().filter(|call| is(call.result())).count() as u64;
        let lines = [
            ("calls", history.calls.len() as u64),
            ("  saves acknowledged", answered(|told| matches!(told, Reply::Saved { .. }))),
            ("  loads answered", answered(|told| matches!(told, Reply::Loaded { .. }))),
            ("  claims acknowledged", answered(|told| matches!(told, Reply::Claimed { .. }))),
            ("  refused or absent", answered(|told| matches!(told, Reply::Refused(_) | Reply::Absent))),
            ("  unknown", answered(|told| *told == Reply::Unknown)),
            ("loads of acknowledged versions", self.checker.loaded),
            ("copies compared on disks", self.checker.copies),
            ("names checked for linearizability", self.checker.searched as u64),
        ];
        lines.into_iter().for_each(|(what, count)| self.report.add(what, count));
        self.report.wrong = self.checker.wrong;
        self.report.end();
        if !self.report.wrong.is_empty() && self.report.skipped.is_none() {
            let write = |call: &Call| format!("{call:?}\n");
            let text: String = history.calls.iter().map(write).collect();
            let kept = self.dir.keep();
            let _ = std::fs::write(kept.join("history"), text);
            self.report.kept = Some(kept);
        }
        self.report
    }
}
