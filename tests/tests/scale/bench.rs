//! `cairn bench`: its output, its usage errors and its clean-up. No test asserts a minimum speed.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cairn_client_protocol::key::{Key, Secret};
use cairn_store::access::PublicKey;
use cairn_tests::cluster::gone;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, ports, skipped};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

/// Returns a benchmark command that starts its own nodes and works in `dir`. It must ignore its `CAIRN_KEY`, which
/// names a missing file.
fn standalone(dir: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(bins::cairn());
    command.env("CAIRN_KEY", dir.join("missing.key"));
    command.env_remove("CAIRN_ENDPOINTS").arg("bench").args(args).arg("--dir").arg(dir).stdin(Stdio::null());
    command
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    let mut entries: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    entries.sort();
    entries
}

/// Asserts that each figure is a number, and that those in `every_run` also have a minimum and a maximum.
fn assert_figures(report: &Value, every_run: &[&str], once: &[&str]) {
    for key in every_run {
        let [median, min, max] = ["", "_min", "_max"].map(|end| report[format!("{key}{end}")].as_f64());
        assert!(min.is_some() && min <= median && median <= max, "{key}: {report}");
    }
    for key in once {
        assert!(report[*key].is_number(), "{key}: {report}");
    }
    for key in [
        "cpu",
        "cores",
        "memory_bytes",
        "kernel",
        "file_system",
        "load_average_before",
        "load_average_after",
        "stolen_share",
    ] {
        assert!(report["machine"].get(key).is_some(), "{key}: {report}");
    }
}

#[test]
fn save_and_load_benchmarks_start_their_own_nodes_and_clean_up() {
    let dir = tempfile::tempdir().unwrap();
    for (bench, copies) in [("save", 2), ("load", 1)] {
        let args = [bench, "--size", "1MiB", "--runs", "1", "--without-peers", "-o", "json"];
        let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
        assert_eq!((&report["bench"], &report["copies"]), (&bench.into(), &copies.into()));
        assert_eq!((&report["size_bytes"], &report["runs"]), (&(1 << 20).into(), &1.into()));
        assert_eq!((&report["worth_keeping"], &report["closed"]), (&false.into(), &true.into()));
        let took = format!("{bench}_ms");
        let cpu = ["cpu_seconds_per_gb_and_copy", "limit_cpu_seconds_per_gb_and_copy"];
        assert_figures(&report, &[&took, "limit_ms", cpu[0], cpu[1]], &["limit_ratio", "peak_bytes"]);
        for absent in ["rsync_ms", "rsync_ms_min", "rsync_ratio", "rsync_cpu_seconds_per_gb_and_copy"] {
            assert_eq!(report.get(absent), Some(&Value::Null), "{absent}: {report}");
        }
        assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
    }
}

#[test]
fn handshake_benchmark_runs_on_a_closed_cluster_unless_open_is_given() {
    let dir = tempfile::tempdir().unwrap();
    for (flags, is_closed) in [(&[][..], true), (&["--open"][..], false)] {
        let args = ["handshake", "--clients", "2", "--seconds", "1", "-o", "json"];
        let report = Run::of(standalone(dir.path(), &args).args(flags)).expect(0).json();
        assert_eq!((&report["bench"], &report["closed"]), (&"handshake".into(), &is_closed.into()));
        assert_figures(&report, &["handshakes_per_second", "p50_ms", "p99_ms"], &["clients", "seconds", "runs"]);
        assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
    }
}

#[test]
fn endpoints_in_a_key_file_do_not_select_the_cluster() {
    let (dir, keys) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let endpoints = vec![format!("127.0.0.1:{}", ports::reserve(1).start)];
    let file = keys.path().join("other.key");
    fs::write(&file, Key { secret: Secret([1; 32]), cluster: PublicKey([2; 32]), endpoints }.to_line()).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let mut bench = standalone(dir.path(), &["handshake", "--clients", "1", "--seconds", "1", "-o", "json"]);
    assert_eq!(Run::of(bench.env("CAIRN_KEY", file)).expect(0).json()["closed"], true);
}

/// Returns whether this machine can set up rate-limited links. If not, reports the test as skipped.
fn can_limit_links() -> bool {
    let script = "nsenter --version && ip link add bridge0 type bridge && ip link add port0 type veth peer name eth0 \
                  && tc qdisc add dev port0 root tbf rate 1mbit burst 9kb latency 1s";
    let done = Command::new("unshare").args(["--net", "sh", "-c", script]).output();
    let is_possible = done.is_ok_and(|done| done.status.success());
    if !is_possible {
        skipped("rate-limited links need root, and unshare, nsenter, ip and tc");
    }
    is_possible
}

fn is_installed(program: &str) -> bool {
    Command::new(program).arg("--version").output().is_ok_and(|done| done.status.success())
}

#[test]
fn shaped_benchmark_limits_the_rate_of_its_own_links() {
    if !can_limit_links() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let args = ["shaped", "--rate", "8MiB", "--size", "4MiB", "--runs", "1", "--without-peers", "-o", "json"];
    let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
    assert_eq!((&report["bench"], &report["rate_bytes_per_second"]), (&"shaped".into(), &(8 << 20).into()));
    assert_figures(&report, &["save_ms", "limit_ms", "once_ms"], &["limit_ratio", "once_ratio", "peak_bytes"]);
    assert_eq!(report["closed"], true);
    assert_eq!(report["bytes_sent"], 8 << 20);
    // Two copies take half a second each, minus the link's initial burst.
    for took in ["save_ms", "limit_ms"] {
        assert!(report[took].as_f64() > Some(900.0), "{took}: {report}");
    }
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
    let elsewhere = ["shaped", "--endpoint", "127.0.0.1:1", "-o", "json"];
    let refused = Run::of(&mut standalone(dir.path(), &elsewhere)).expect(2).error();
    assert!(refused["message"].as_str().unwrap().contains("cluster that the benchmark starts"), "{refused}");
}

#[test]
fn delta_benchmark_reports_the_bytes_of_a_full_and_a_changed_version() {
    let dir = tempfile::tempdir().unwrap();
    let mut modes = vec![(&["--unshaped", "--copy"][..], Value::Null, true)];
    if can_limit_links() {
        modes.push((&["--open"][..], Value::from(125_000_000), false));
    }
    let has_rsync = is_installed("rsync");
    for (flags, rate, is_closed) in modes {
        let args = ["delta", "--size", "4MiB", "--changed", "25", "--runs", "1", "-o", "json"];
        let mut bench = standalone(dir.path(), &args);
        let report = Run::of(bench.args(flags).args((!has_rsync).then_some("--without-peers"))).expect(0).json();
        assert_eq!((&report["bench"], &report["closed"]), (&"delta".into(), &is_closed.into()));
        assert_eq!((report.get("rate_bytes_per_second"), &report["changed_blocks"]), (Some(&rate), &1.into()));
        let every_run = ["full_ms", "delta_ms", "load_ms", "full_node_cpu_seconds", "node_cpu_seconds"];
        assert_figures(&report, &every_run, &["time_ratio", "bytes_ratio"]);
        assert_eq!((report["rsync_ms"].is_number(), report["rsync_ratio"].is_number()), (has_rsync, has_rsync));
        let bytes = |key: &str| report[key].as_u64().unwrap();
        // The file is too small for a chain, so the owner sends to both replicas.
        assert_eq!(["full_bytes_sent", "bytes_sent", "load_bytes_received"].map(bytes), [8 << 20, 2 << 20, 1 << 20]);
        assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
    }
}

#[test]
fn patch_benchmark_measures_saves_through_a_compaction_and_loads() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["patch", "--size", "4MiB", "--changed", "256KiB", "--ranges", "8", "-o", "json"];
    let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
    assert_figures(&report, &["save_ms", "node_cpu_ms_per_save"], &["first_save_ms", "peak_bytes"]);
    let report = Run::of(standalone(dir.path(), &args).arg("--load")).expect(0).json();
    let loads = ["local_ms", "plain_local_ms", "remote_ms", "plain_remote_ms"];
    assert_figures(&report, &loads, &["local_ratio", "remote_ratio"]);
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
}

#[test]
fn small_benchmark_measures_etcd_if_it_is_installed() {
    if !is_installed("etcd") {
        skipped("etcd is not installed");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let args = ["small", "--size", "4KiB", "--clients", "2", "--replicas", "0", "--seconds", "1", "-o", "json"];
    let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
    let every_run = ["node_cpu_ms_per_save", "etcd_puts_per_second", "etcd_p50_ms", "etcd_one_client_p50_ms"];
    assert_figures(&report, &every_run, &["etcd_ratio", "etcd_one_client_p50_ratio"]);
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
}

/// Returns the port of the rsync daemon that a benchmark runs in this directory.
fn rsync_port(work_dir: &Path) -> Option<String> {
    let config = format!("--config={}", work_dir.join("rsyncd.conf").display());
    fs::read_dir("/proc").unwrap().flatten().find_map(|process| {
        let words = String::from_utf8(fs::read(process.path().join("cmdline")).ok()?).ok()?;
        let port = words.split('\0').find_map(|word| word.strip_prefix("--port="))?;
        words.split('\0').any(|word| word == config).then(|| port.to_owned())
    })
}

#[test]
fn rsync_daemon_refuses_a_wrong_password() {
    if !is_installed("rsync") {
        skipped("rsync is not installed");
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let save = |runs| standalone(dir.path(), &["save", "--size", "1MiB", "--runs", runs, "-o", "json"]);
    assert_figures(&Run::of(&mut save("1")).expect(0).json(), &["rsync_ms"], &["rsync_ratio"]);

    let mut bench = save("1000").stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let port = until("the rsync daemon is running", || rsync_port(&entries(dir.path()).pop()?));
    let refused = until("the daemon listens", || {
        let mut rsync = Command::new("rsync");
        rsync.arg(bins::cairn()).arg(format!("rsync://bench@127.0.0.1:{port}/m0/")).env("RSYNC_PASSWORD", "guessed");
        Some(Run::of(&mut rsync)).filter(|run| !run.stderr.contains("Connection refused"))
    });
    kill_process(Pid::from_child(&bench), Signal::INT).unwrap();
    bench.wait().unwrap();
    assert!(refused.code != 0 && refused.stderr.contains("auth failed"), "{refused:?}");
}

#[test]
fn benchmark_of_an_existing_cluster_leaves_its_contents_unchanged() {
    let cluster = Cluster::start(3, 0);
    let kept = cluster.scratch().join("kept");
    fs::write(&kept, "kept").unwrap();
    cluster.cairn("n1", ["save", "kept", kept.to_str().unwrap()]).expect(0);
    let before = entries(&cluster.node("n1").dir);
    for (args, every_run, once) in [
        (
            &["small", "--size", "4KiB", "--clients", "2", "--seconds", "1", "--runs", "1", "--without-peers"][..],
            &["saves_per_second", "p50_ms", "p99_ms", "one_client_p50_ms", "limit_per_second", "limit_p50_ms"][..],
            &["limit_ratio"][..],
        ),
        (
            &["meta", "--clients", "2", "--seconds", "1", "--runs", "1", "--without-peers"],
            &["claims_per_second", "p50_ms", "p99_ms", "one_client_claims_per_second", "one_client_p50_ms"],
            &["limit_p50_ms", "limit_ratio"],
        ),
        (&["memory", "--size", "5MiB"], &[], &["peak_bytes"]),
    ] {
        let report = cluster.cairn("n1", ["bench"].iter().chain(args)).expect(0).json();
        assert_eq!(report["bench"], args[0]);
        assert_figures(&report, every_run, once);
        if args[0] == "memory" {
            let nodes = report["nodes"].as_array().unwrap();
            assert!(nodes.len() == 3 && nodes.iter().all(|node| node["peak_bytes"].is_u64()), "{report}");
            assert_eq!(report["ready_ms"], Value::Null);
        }
    }
    let args = ["bench", "small", "--size", "1KiB", "--clients", "1", "--seconds", "1", "--runs", "1", "-o", "table"];
    // The benchmark must also work without etcd on `PATH`.
    let mut small = Command::new(bins::cairn());
    small.args(args).args(["--endpoint", &cluster.node("n1").endpoint]).env("PATH", cluster.scratch().join("empty"));
    let small = Run::of(&mut small).expect(0);
    assert!(small.stderr.contains("note: etcd is not measured"), "{small:?}");
    let table = small.text();
    assert!(table.starts_with("small: size_bytes 1024"), "{table}");
    for word in ["FIGURE", "MEDIAN", "saves_per_second", "limit_ratio", "load average", "worth_keeping false"] {
        assert!(table.contains(word), "{word}: {table}");
    }
    let left = cluster.cairn("n1", ["ls"]).expect(0).json();
    let names: Vec<&Value> = left["segments"].as_array().unwrap().iter().map(|segment| &segment["name"]).collect();
    assert_eq!(names, ["kept"]);
    assert_eq!(entries(&cluster.node("n1").dir), before);
    assert_eq!(cluster.spooled("n1"), Vec::<String>::new());
}

#[test]
fn missing_peer_program_gives_an_error_that_names_its_package() {
    let (dir, empty) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    for (bench, package) in [("save", "apt-get install rsync"), ("meta", "apt-get install etcd-server")] {
        let mut command = standalone(dir.path(), &[bench, "-o", "json"]);
        let error = Run::of(command.env("PATH", empty.path())).expect(1).error();
        let hint = error["hint"].as_str().unwrap();
        assert!(hint.contains(package) && hint.contains("--without-peers"), "{error}");
        assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
    }
}

#[test]
fn invalid_arguments_are_a_usage_error() {
    let dir = tempfile::tempdir().unwrap();
    for args in [
        &["save", "--runs", "0"][..],
        &["save", "--size", "2TB"],
        &["save", "--size", "0"],
        &["save", "--replicas", "0"],
        &["small", "--seconds", "0"],
        &["small", "--clients", "0"],
        &["meta", "--size", "1MiB"],
        &["memory", "--runs", "2"],
        &["shaped", "--rate", "1000"],
        &["delta", "--changed", "101"],
        &["delta", "--unshaped", "--rate", "8MiB"],
        &["handshake", "--clients", "0"],
        &[],
    ] {
        Run::of(&mut standalone(dir.path(), args)).expect(2);
    }
    let missing = dir.path().join("missing");
    let refused = Run::of(&mut standalone(&missing, &["small", "-o", "json"])).expect(1).error();
    assert!(refused["hint"].as_str().unwrap().contains("--dir"), "{refused}");
}

/// Starts a long-running benchmark and returns it with the process ids of its nodes.
fn start_long_run(dir: &Path, flags: &[&str]) -> (Child, Vec<i32>) {
    let mut bench = standalone(dir, &["small", "--seconds", "600", "--runs", "1", "-o", "json"]);
    let bench = bench.args(flags).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let pids = until("the benchmark is running", || {
        let work_dir = entries(dir).pop()?;
        // The benchmark has started writing to the spools.
        fs::metadata(work_dir.join("source")).ok()?;
        let record = fs::read_to_string(work_dir.join("cluster/cluster.json")).ok()?;
        let record: Value = serde_json::from_str(&record).unwrap();
        let pid = |node: &Value| i32::try_from(node["pid"].as_i64().unwrap()).unwrap();
        Some(record["nodes"].as_array().unwrap().iter().map(pid).collect::<Vec<_>>())
    });
    assert_eq!(pids.len(), 3);
    (bench, pids)
}

/// A client that used the nodes' local keys would go on working.
#[test]
fn open_benchmark_is_denied_once_its_cluster_is_closed() {
    let dir = tempfile::tempdir().unwrap();
    let (mut bench, _) = start_long_run(dir.path(), &["--open", "--clients", "1"]);
    let record = fs::read_to_string(entries(dir.path())[0].join("cluster/cluster.json")).unwrap();
    let record: Value = serde_json::from_str(&record).unwrap();
    let mut close = Command::new(bins::cairn());
    close.args(["access", "close", "--yes", "--endpoint", record["nodes"][0]["endpoint"].as_str().unwrap()]);
    // Closing fails until every node has a key.
    until("the benchmark has ended", || {
        Run::of(close.env_remove("CAIRN_KEY"));
        bench.try_wait().unwrap()
    });
    assert_eq!(Run::from(bench.wait_with_output().unwrap()).expect(8).error()["code"], "denied");
}

#[test]
fn killing_the_benchmark_kills_its_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let (mut bench, pids) = start_long_run(dir.path(), &[]);
    bench.kill().unwrap();
    bench.wait().unwrap();
    until("the benchmark's nodes have exited", || pids.iter().all(|pid| gone(*pid)).then_some(()));
}

#[test]
fn sigint_stops_the_benchmark_and_cleans_up() {
    let dir = tempfile::tempdir().unwrap();
    let (bench, pids) = start_long_run(dir.path(), &[]);
    kill_process(Pid::from_raw(i32::try_from(bench.id()).unwrap()).unwrap(), Signal::INT).unwrap();
    let ended = Run::from(bench.wait_with_output().unwrap()).expect(130);
    assert_eq!(ended.error()["code"], "interrupted");
    until("the benchmark's nodes have exited", || pids.iter().all(|pid| gone(*pid)).then_some(()));
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());
}

#[test]
fn many_benchmark_runs_only_on_its_own_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["many", "--segments", "1000", "--clients", "2", "--seconds", "1", "-o", "json"];
    let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
    assert_eq!((&report["bench"], &report["segments"]), (&"many".into(), &1000.into()));
    let figures =
        ["registered_per_second", "peak_bytes", "lookups_per_second", "lookup_p99_ms", "backup_ms", "backup_bytes"];
    assert_figures(&report, &[], &figures);
    assert_figures(&report, &[], &["restart_ms", "restart_peak_bytes", "join_ms", "join_peak_bytes"]);
    // Too few entries to trigger a snapshot.
    assert!(["snapshot_ms", "snapshot_bytes"].iter().all(|key| report.get(*key) == Some(&Value::Null)), "{report}");
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());

    let cluster = Cluster::start(1, 0);
    let refused = cluster.cairn("n1", ["bench", "many", "--segments", "10"]).expect(2).error();
    assert!(refused["message"].as_str().unwrap().contains("cluster that the benchmark starts"), "{refused}");
    let refused = cluster.cairn("n1", ["bench", "handshake", "--open"]).expect(2).error();
    assert!(refused["message"].as_str().unwrap().starts_with("--open can be used only"), "{refused}");
    assert_eq!(cluster.cairn("n1", ["cluster", "status"]).expect(0).json()["segments"], 0);
}

#[test]
fn repair_and_lead_benchmarks_run_only_on_their_own_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let args = ["repair", "--segments", "6", "--size", "300KiB", "--clients", "2", "--seconds", "1", "-o", "json"];
    let report = Run::of(&mut standalone(dir.path(), &args)).expect(0).json();
    assert_eq!((&report["bench"], &report["repaired_bytes"]), (&"repair".into(), &((6 * 300) << 10).into()));
    assert_figures(&report, &["limit_bytes_per_second"], &["repair_ms", "repair_bytes_per_second", "limit_ratio"]);
    assert_figures(&report, &[], &["saves_per_second", "p50_ms", "p99_ms"]);
    // The repair may finish before the concurrent saves yield a figure, so check only that the keys exist.
    assert!(["repairing_p99_ms", "p99_ratio"].iter().all(|key| report.get(*key).is_some()), "{report}");
    let report = Run::of(&mut standalone(dir.path(), &["lead", "--runs", "1", "-o", "json"])).expect(0).json();
    assert_figures(&report, &["killed_ms", "handed_over_ms"], &["runs"]);
    assert_eq!(entries(dir.path()), Vec::<PathBuf>::new());

    let cluster = Cluster::start(1, 0);
    for bench in ["repair", "lead"] {
        let refused = cluster.cairn("n1", ["bench", bench]).expect(2).error();
        assert!(refused["message"].as_str().unwrap().contains("cluster that the benchmark starts"), "{refused}");
    }
}
