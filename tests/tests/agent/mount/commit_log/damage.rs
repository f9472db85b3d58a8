//! A keeper's disk loses records of a commit log, and the status of a takeover says what is known.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::Command;

use cairn_store::disk::log_records;
use cairn_tests::agent::Agent;
use cairn_tests::lines::{assert_refused, cairn};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, mounts, prepared};
use serde_json::Value;

use super::{Machine, SYNC, WRITER, acknowledged, assert_has, parts_on, until_appending};

const VOTERS: [&str; 3] = ["s1", "s2", "s3"];

/// An owner on n1 and a standby on n2, which are the keepers.
struct Pair {
    owner: Agent,
    standby: Agent,
    machines: [Machine; 2],
    cluster: Cluster,
}

impl Pair {
    fn start(cluster: Cluster) -> Self {
        let machines = ["n1", "n2"].map(|node| Machine::new(&cluster, "app", node));
        let flags = [SYNC, &["--standby", "--replicas", "1"]].concat();
        let owner = machines[0].start(&cluster, &flags);
        machines[0].begin(WRITER);
        let mut standby = Agent::start(machines[1].command(&cluster, &flags));
        standby.until("applied");
        until_appending(&cluster, &owner, "n2");
        Self { owner, standby, machines, cluster }
    }

    /// Kills all nodes while the log has records that no fold can have, because the quorum has ended first.
    fn after_power_failure() -> Option<Self> {
        let settings = VOTERS.map(|node| (node, "node.capacity", "0"));
        let cluster = mounts::can_use_fuse().then(|| prepared::start(2, 3, &settings))?;
        let voters = || cairn(&cluster, "n1", "node ls").text().matches(r#""voter": true"#).count();
        until("all nodes vote", || (voters() == 5).then_some(()));
        let mut pair = Self::start(cluster);
        VOTERS.iter().for_each(|node| pair.cluster.kill(node));
        let before = acknowledged(&pair.owner);
        until("more records are acknowledged", || (acknowledged(&pair.owner) > before + 10).then_some(()));
        ["n1", "n2"].iter().for_each(|node| pair.cluster.kill(node));
        pair.owner.kill();
        Some(pair)
    }

    /// Returns the part and the offset of the patch of each record on n2, the newest first.
    fn records(&self) -> Vec<(PathBuf, u64)> {
        let mut records = Vec::new();
        for part in parts_on(&self.cluster, "n2") {
            let log = part.file_name().unwrap().to_str().unwrap().split('.').next().unwrap().parse().unwrap();
            let bytes = fs::read(&part).unwrap();
            for (header, patch) in log_records(log, &bytes) {
                let offset = (patch.as_ptr().addr() - bytes.as_ptr().addr()) as u64;
                records.push((header.base.version, header.position, part.clone(), offset));
            }
        }
        records.sort();
        records.into_iter().rev().map(|(.., part, offset)| (part, offset)).collect()
    }

    fn start_all_but_n1(&mut self) {
        VOTERS.iter().chain(&["n2"]).for_each(|node| self.cluster.spawn_node(&bins::cairnd(), node));
        self.cluster.until_state("n2", "n1", "down");
    }

    fn take_over(&self) {
        let epoch = &self.cluster.show("n2", "app")["epoch"];
        cairn(&self.cluster, "n2", &format!("release app --epoch {epoch}")).expect(0);
        self.standby.until_output("serving");
    }

    #[track_caller]
    fn until_app(&self, what: &str, condition: impl Fn(&Value) -> bool) {
        until(what, || condition(&cairn(&self.cluster, "n2", "apps").json()["apps"][0]).then_some(()));
    }
}

#[test]
fn running_keeper_proves_that_no_synced_write_was_lost() {
    let Some(cluster) = mounts::can_use_fuse().then(crate::agent::witness::cluster) else { return };
    let mut pair = Pair::start(cluster);
    pair.cluster.kill("n1");
    pair.owner.kill();
    pair.take_over();
    pair.until_app("the takeover has lost nothing", |app| app["takeover"]["lost_ms"] == 0);
}

#[test]
fn shortened_log_waits_for_the_other_keeper() {
    let Some(mut pair) = Pair::after_power_failure() else { return };
    let (part, offset) = pair.records().swap_remove(2);
    File::options().write(true).open(part).unwrap().set_len(offset).unwrap();
    pair.start_all_but_n1();
    assert_refused(cairn(&pair.cluster, "n2", "load app --timeout 5s"), 5, "n2: its log is damaged");

    pair.cluster.revive("n1");
    let loaded = until("the log is closed", || pair.machines[1].load(&pair.cluster));
    assert_has(&fs::read_to_string(loaded.join("log")).unwrap(), acknowledged(&pair.owner));
}

#[test]
fn keeper_that_returns_with_more_records_keeps_them_for_an_export() {
    let Some(mut pair) = Pair::after_power_failure() else { return };
    pair.records().iter().take(3).for_each(|(part, offset)| files::flip(part, *offset));
    pair.start_all_but_n1();
    pair.take_over();
    let is_unproven =
        |app: &Value, why: &str| app["takeover"]["unproven"] == why && app["takeover"]["lost_ms"].is_null();
    pair.until_app("the loss is unknown", |app| is_unproven(app, "restarted_keepers"));
    // The replicated state forgets the log at the next save, which needs a replica.
    pair.cluster.kill("s1");
    pair.cluster.set_env(vec![("CAIRN_NODE_CAPACITY".into(), "1GiB".into())]);
    pair.cluster.revive("s1");
    pair.machines[1].execute(&pair.standby, "echo later > later; sync later");

    pair.cluster.revive("n1");
    let is_warned = |app: &Value| app["warnings"].to_string().contains("surplus_records");
    pair.until_app("the records are reported", |app| is_warned(app) && is_unproven(app, "surplus_records"));
    let health = cairn(&pair.cluster, "n2", "cluster health");
    assert!(health.code != 0 && health.json()["reasons"].to_string().contains("--surplus"), "{}", health.text());

    pair.cluster.kill("n1");
    let tar = pair.machines[0].home.join("exported");
    let mut export = Command::new(bins::cairnd());
    export.args(["export", "app", "--surplus", "--out"]).arg(&tar).arg("--dir").arg(pair.cluster.node("n1").dir);
    Run::of(&mut export).expect(0);
    assert_has(&Run::of(Command::new("tar").arg("-xOf").arg(tar)).expect(0).text(), acknowledged(&pair.owner));

    pair.cluster.revive("n1");
    pair.until_app("the warning outlasts a restart", is_warned);
    parts_on(&pair.cluster, "n1").into_iter().for_each(|part| fs::remove_file(part).unwrap());
    pair.until_app("the warning has ended", |app| !is_warned(app));
}
