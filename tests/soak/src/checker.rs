//! Checks the invariants of `cairn_sim` against a real cluster, from the outside.
//!
//! - `healed`: all nodes have the same state, and every version is fully replicated;
//! - `copies`: the copies on disk match the cluster's metadata;
//! - `bounds`: each node's resource use is within its limits;
//! - this module: audits of a running, idle cluster, and the final check of its data directories.

mod bounds;
mod copies;
mod healed;

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use cairn_client_protocol::api::{Code, SegmentDetail};
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::request_id;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_sim::expect::{Expected, Listed};
use cairn_sim::history::History;
use cairn_sim::invariants::acknowledged::{self, Kept};
use cairn_sim::invariants::ids::Ids;
use cairn_sim::invariants::{bytes, owner, request as requests};
use cairn_sim::linear::model;
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use cairn_tests::bins;
use cairn_tests::chance::Chance;
use cairn_tests::run::Run;
use cairn_tests::site::{SETTLE_TIMEOUT, Site};
use cairn_tests::wait::within;

/// Time-out of one call in an audit, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of concurrent loads.
const CONCURRENT_LOADS: usize = 4;

fn listed(detail: &SegmentDetail) -> Listed {
    Listed {
        segment: detail.segment,
        head: detail.summary.head.unwrap_or_default(),
        versions: detail.versions.iter().map(|found| (found.version, found.digest)).collect(),
    }
}

/// Runs the checks, and collects their counters and violations.
#[derive(Debug, Default)]
pub(crate) struct Checker {
    /// Descriptions of all violations.
    pub(crate) wrong: Vec<String>,
    /// Number of loads of acknowledged versions, over all audits.
    pub(crate) loaded: u64,
    /// Number of copies whose bytes were compared on disk.
    pub(crate) copies: u64,
    /// Number of names that were checked for linearizability.
    pub(crate) searched: usize,
    /// Number of files that clients may leave in a spool. It is 0 unless a fault can undo or prevent their clean-up.
    pub(crate) spooled_max: u64,
    /// Whether disks may lose data. If so, only the contents of copies are checked, not their number.
    pub(crate) disks_lose: bool,
    ids: Ids,
}

impl Checker {
    /// Audits an idle cluster without active faults. Waits until it has recovered, then checks that every
    /// acknowledged version of `names` loads and has its copies on disk.
    ///
    /// # Errors
    /// The audit cannot continue, for example because the cluster does not recover.
    pub(crate) fn audit(
        &mut self,
        site: &mut Site,
        history: &History,
        names: &[Name],
        seed: u64,
    ) -> anyhow::Result<()> {
        let nodes = site.until_whole()?;
        healed::wait(site)?;
        let mut incarnations = Vec::new();
        for host in &site.hosts {
            let hello = site.wait(host.client(CALL_TIMEOUT).hello())?;
            incarnations.push((hello.id, hello.incarnation));
        }
        self.ids.see(incarnations);
        self.wrong.extend(self.ids.violations().iter().cloned());

        let by_name = history.by_name();
        let client = site.client(CALL_TIMEOUT);
        let (mut shown, mut jobs) = (BTreeMap::new(), Vec::new());
        for name in names {
            let expected = by_name.get(name).map(|calls| Expected::of(calls, history)).unwrap_or_default();
            let detail = match site.wait(client.show(name)) {
                Ok(detail) => Some(detail),
                Err(error) if error.code == Code::NotFound => None,
                Err(error) => return Err(error).with_context(|| format!("G: {name} cannot be looked up")),
            };
            let (due, wrong) = expected.due(name, detail.as_ref().map(listed).as_ref());
            self.wrong.extend(wrong);
            jobs.extend(due.iter().map(|(version, digest)| (name.clone(), *version, *digest)));
            shown.insert(name.clone(), (expected, detail));
        }
        self.load_all(site, jobs, &shown, seed);
        let (compared, wrong) = copies::check(site, &nodes, &shown, self.disks_lose)?;
        self.copies += compared;
        self.wrong.extend(wrong);
        self.wrong.extend(bounds::check(site, self.spooled_max));
        Ok(())
    }

    /// Removes audited names to limit disk usage, and waits until their copies are deleted.
    ///
    /// # Errors
    /// A name cannot be removed.
    pub(crate) fn close(&mut self, site: &mut Site, names: &[Name]) -> anyhow::Result<()> {
        let client = site.client(CALL_TIMEOUT);
        for name in names {
            match site.wait(client.remove(request_id::new_id(), name, None)) {
                Err(error) if error.code != Code::NotFound => {
                    return Err(error).with_context(|| format!("G: {name} cannot be removed"));
                }
                _ => {}
            }
        }
        let mut left = Vec::new();
        let gone = within(SETTLE_TIMEOUT, "unreferenced copies are deleted", || {
            left = copies::leftovers(site)?;
            Ok(left.is_empty().then_some(()))
        });
        if let Err(error) = gone {
            ensure!(!left.is_empty(), error);
            self.wrong.extend(left);
        }
        Ok(())
    }

    /// Resets the per-cluster state for a new cluster.
    pub(crate) fn reset_for_new_cluster(&mut self) {
        self.ids = Ids::default();
    }

    /// Checks the complete history of calls and replies.
    pub(crate) fn read(&mut self, history: &History) {
        self.wrong.extend(owner::violations(history));
        self.wrong.extend(bytes::violations(history));
        self.wrong.extend(requests::violations(history));
        let searched = model::search(history);
        self.searched += searched.names;
        self.wrong.extend(searched.wrong);
    }

    /// Checks that the cluster makes progress: a save to each name succeeds, and the cluster then becomes healthy.
    ///
    /// # Errors
    /// A save fails, or the cluster does not become healthy.
    pub(crate) fn progress(&mut self, site: &mut Site, names: &[Name]) -> anyhow::Result<()> {
        for name in names {
            let client = site.client(CALL_TIMEOUT);
            let owner = match site.wait(client.show(name)) {
                Ok(detail) => detail.summary.owner,
                Err(error) if error.code == Code::NotFound => None,
                Err(error) => return Err(error).context("G: the cluster does not reply"),
            };
            let index = owner.as_ref().map_or(Ok(0), |owner| site.index(owner))?;
            let at = site.hosts[index].client(CALL_TIMEOUT);
            if owner.is_none() {
                // The name has no owner or does not exist.
                let _ = site.wait(at.claim(ClaimOptions::new(name.clone())));
            }
            let source = Source::stream(std::io::Cursor::new(format!("the last of {name}").into_bytes()));
            let saved = site.wait(at.save_version(SaveOptions::new(name.clone(), source)));
            saved.with_context(|| format!("G: {name} can no longer be saved"))?;
        }
        let client = site.client(CALL_TIMEOUT);
        let mut reasons = Vec::new();
        let healthy = within(SETTLE_TIMEOUT, "the cluster is healthy", || {
            reasons = site.wait(client.health())?.reasons;
            Ok(reasons.is_empty().then_some(()))
        });
        healthy.with_context(|| format!("G: {reasons:?}"))
    }

    /// Runs `cairnd fsck` on the data directory of a stopped node.
    ///
    /// # Errors
    /// `cairnd fsck` cannot be started.
    pub(crate) fn check_data_dir(&mut self, site: &Site, index: usize) -> anyhow::Result<()> {
        let host = &site.hosts[index];
        let run =
            Run::from(Command::new(bins::cairnd()).args(["fsck", "-o", "jsonl", "--dir"]).arg(&host.dir).output()?);
        if run.code != 0 {
            self.wrong.push(format!(
                "D: fsck of {} exited with {}: {}{}",
                host.name,
                run.code,
                run.text(),
                run.stderr
            ));
        }
        Ok(())
    }

    fn load_all(
        &mut self,
        site: &Site,
        jobs: Vec<(Name, Version, Digest)>,
        shown: &BTreeMap<Name, (Expected, Option<SegmentDetail>)>,
        seed: u64,
    ) {
        let mut chance = Chance::new(seed);
        let executors: Vec<(NodeName, Client)> = site
            .executors()
            .iter()
            .map(|index| &site.hosts[*index])
            .map(|host| (host.name.clone(), host.client(CALL_TIMEOUT)))
            .collect();
        let holds = |name: &Name, version, node: &NodeName| {
            let detail = shown.get(name).and_then(|(_, detail)| detail.as_ref());
            let found = detail.and_then(|detail| detail.versions.iter().find(|found| found.version == version));
            found.is_some_and(|found| found.holders.iter().any(|holder| holder.node == *node))
        };
        let mut kept = Vec::new();
        site.wait(async {
            let mut running = tokio::task::JoinSet::new();
            for (name, version, digest) in jobs {
                // Prefer a holder: on any other node, a load leaves an unreferenced copy behind.
                let holders: Vec<_> = executors.iter().filter(|(node, _)| holds(&name, version, node)).collect();
                let near = chance.percent(75) && !holders.is_empty();
                let (_, client) = if near { *chance.one(&holders) } else { chance.one(&executors) };
                let client = client.clone();
                if running.len() >= CONCURRENT_LOADS {
                    kept.extend(running.join_next().await.map(|done| done.expect("a load does not panic")));
                }
                running.spawn(async move {
                    let loaded = load(&client, &name, version).await;
                    Kept { name, version, digest, intact: true, loaded }
                });
            }
            while let Some(done) = running.join_next().await {
                kept.push(done.expect("a load does not panic"));
            }
        });
        self.loaded += kept.len() as u64;
        self.wrong.extend(acknowledged::violations(&kept));
    }
}

async fn load(client: &Client, name: &Name, version: Version) -> Result<Digest, Code> {
    let sink = crate::load::Sink::default();
    let output = Some(Output::stream(sink.clone()));
    let options = LoadOptions { version: Some(version), output, ..LoadOptions::new(name.clone()) };
    match client.load(options).await {
        Ok(_) => Ok(sink.digest()),
        Err(Fault::Request(error)) => Err(error.code),
        Err(Fault::File(_)) => Err(Code::Internal),
    }
}
