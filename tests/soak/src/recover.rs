//! Crash points of a recovery. A node joins a new cluster with its old copies and repeatedly crashes while adopting
//! them. Every version must survive.

use std::path::Path;

use anyhow::Context;
use cairn_tests::run::cairn;
use cairn_tests::site::{Host, SETTLE_TIMEOUT, Site};
use cairn_tests::wait::within;
use cairn_tests::{Run, files};
use serde_json::Value;

use crate::crash::count_hit;
use crate::ground::Ground;
use crate::report::note;

/// Extra copies, so that some are left to adopt after all crash points have been hit.
const SPARE: u64 = 5;
/// Size of each copy, in bytes.
const BYTES: u64 = 20_000;

pub(crate) fn run(ground: &mut Ground, points: &[String], hits: u64) -> anyhow::Result<()> {
    let root = ground.root().join("recovery");
    std::fs::create_dir_all(&root)?;
    let mut site = Site::found(Site::plan(&root, 2, 0, &[], ".")?)?;
    let seeds: Vec<u64> = (0..hits + SPARE).collect();
    for seed in &seeds {
        let file = files::random(&root, "state", BYTES, *seed);
        ask(&site.hosts[0], &["save", &name(*seed), "--replicas", "1", text(&file)?]);
    }
    let backup = root.join("metadata");
    ask(&site.hosts[0], &["meta", "backup", text(&backup)?]);
    site.stop_all()?;

    Run::of(site.hosts[0].cairnd("init").arg("--adopt")).expect(0);
    site.start(0)?;
    ask(&site.hosts[0], &["meta", "restore", "--yes", text(&backup)?]);
    let seed = site.hosts[0].addresses.rpc.clone();
    Run::of(site.hosts[1].cairnd("join").args(["--adopt", "--seed", &seed])).expect(0);
    for point in points {
        for _ in 0..hits {
            let host = &mut site.hosts[1];
            host.spawn(&[("CAIRN_CRASH_POINT", &format!("{point}:1"))])?;
            let status = within(SETTLE_TIMEOUT, &format!("{point} is hit"), || Ok(host.ended()))?;
            count_hit(ground, host, point, 1, status)?;
        }
        ground.count(&format!("hits of {point}"), hits);
        note(&format!("{hits} hits of {point}"));
    }

    site.start(1)?;
    within(SETTLE_TIMEOUT, "all old copies are adopted", || {
        let output = ask(&site.hosts[0], &["cluster", "recovery"]);
        let nodes = output["nodes"].as_array().context("nodes")?;
        Ok((nodes.len() == 2 && nodes.iter().all(|node| node["waiting"] == 0)).then_some(()))
    })?;
    ask(&site.hosts[0], &["cluster", "recovery", "--end", "--yes"]);
    for seed in &seeds {
        let out = root.join("loaded");
        ask(&site.hosts[1], &["load", &name(*seed), "--force", "--out", text(&out)?]);
        files::same(&out, &files::random(&root, "state", BYTES, *seed));
    }
    ground.count("versions that survived the recovery", seeds.len() as u64);
    site.stop_all()
}

fn name(seed: u64) -> String {
    format!("recovery/{seed}")
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().context("the path is not valid UTF-8")
}

/// Runs `cairn` against a node and returns its JSON output.
fn ask(at: &Host, args: &[&str]) -> Value {
    Run::of(&mut cairn(&at.addresses.rpc, args)).expect(0).json()
}
