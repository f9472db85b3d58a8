//! A node's memory use does not grow with the size of a segment.

use cairn_tests::run::peak_kib;
use cairn_tests::{Cluster, Run, files};

/// Segment size: far above the memory limit, but small enough for CI.
const SIZE: u64 = 512 << 20;
const PEAK_KIB_MAX: u64 = 128 << 10;

#[test]
fn memory_stays_bounded_while_a_large_segment_is_saved_and_loaded() {
    let cluster = Cluster::start(3, 1);
    let file = files::random(&cluster.scratch(), "large", SIZE, 1);
    let (digest, pids) = (files::digest(&file), cluster.nodes());
    let mut command = cluster.command("n1", ["save", "large", "--move", "--replicas", "1"]);
    let saved = Run::of(command.arg(&file)).expect(0).json();
    assert_eq!(saved["digest"], digest);
    let elsewhere = if saved["replicas"][0]["node"] == "n2" { "n3" } else { "n2" };
    // The load exercises the data plane of both the loading node and the holder.
    let loaded = cluster.cairn(elsewhere, ["load", "large"]).expect(0).json();
    assert_eq!((&loaded["digest"], &loaded["size"]), (&digest.into(), &SIZE.into()));
    let sources = loaded["sources"].as_array().unwrap();
    assert_eq!(sources.iter().map(|source| source["bytes"].as_u64().unwrap()).sum::<u64>(), SIZE, "{loaded}");
    for node in pids {
        let peak = peak_kib(node.pid.unsigned_abs());
        assert!(peak < PEAK_KIB_MAX, "{} used {} MiB", node.name, peak >> 10);
        assert!(peak > 1 << 10, "the peak memory of {} is implausibly low", node.name);
    }
}
