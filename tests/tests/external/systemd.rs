//! Checks the units in `deploy/systemd` with `systemd-analyze`, and that the programs accept their command lines.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::{Cluster, Run, bins, ports, skipped};
use tempfile::TempDir;

const UNITS: [&str; 2] = ["cairnd.service", "cairn-run@.service"];
/// The service that mounts as root, in the host's namespace.
const MOUNT_UNITS: [&str; 2] = ["cairn-mount.socket", "cairn-mount@.service"];

/// The first systemd version whose `systemd-analyze` works without a running systemd.
const OFFLINE_SINCE: u32 = 250;

/// Maximum exposure level, in tenths: 0 is fully sandboxed and 100 is unrestricted.
const EXPOSURE_MAX_TENTHS: u32 = 20;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("deploy/systemd")
}

fn text(file: &str) -> String {
    fs::read_to_string(folder().join(file)).unwrap()
}

/// Returns the value of `key`, which must occur exactly once in the unit.
fn value(unit: &str, key: &str) -> String {
    let text = text(unit);
    let found: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('=')).collect();
    assert_eq!(found.len(), 1, "{unit}: {key}");
    found[0].to_owned()
}

/// Returns the build path of the program that a unit starts.
fn program(unit: &str) -> PathBuf {
    match value(unit, "ExecStart").split_whitespace().next() {
        Some("/usr/bin/cairnd") => bins::cairnd(),
        Some("/usr/bin/cairn") => bins::cairn(),
        other => panic!("{unit} starts {other:?}"),
    }
}

/// Writes copies of the units that start the programs of this build.
fn units_of_this_build() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for unit in UNITS.into_iter().chain(MOUNT_UNITS) {
        let text = text(unit).replace("/usr/bin/cairn", &bins::cairn().to_string_lossy());
        fs::write(dir.path().join(unit), text).unwrap();
    }
    dir
}

/// Returns whether a recent enough `systemd-analyze` is installed, and reports a skip if not.
fn can_analyze() -> bool {
    let output = Command::new("systemd-analyze").arg("--version").output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    // For example "systemd 252 (252.38-1~deb12u1)". Some distributions print "257.5".
    let digits = |word: &str| word.chars().take_while(char::is_ascii_digit).collect::<String>();
    let version = text.split_whitespace().nth(1).and_then(|word| digits(word).parse::<u32>().ok());
    let can = version.is_some_and(|version| version >= OFFLINE_SINCE);
    if !can {
        skipped(format_args!("systemd-analyze {OFFLINE_SINCE} or newer is not installed"));
    }
    can
}

fn analyze<const N: usize>(words: [&str; N]) -> Command {
    let mut command = Command::new("systemd-analyze");
    command.args(words).arg("--no-pager").env_remove("SYSTEMD_UNIT_PATH");
    command.env("LC_ALL", "C.UTF-8").env("SYSTEMD_LOG_LEVEL", "notice").env("SYSTEMD_LOG_TARGET", "console");
    command
}

/// Returns the flags that `PROGRAM WORDS… --help` lists.
fn flags(program: &Path, words: &[&str]) -> BTreeSet<String> {
    let help = Run::of(Command::new(program).args(words).arg("--help")).expect(0).text();
    let words = help.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.filter(|word| word.starts_with("--")).map(str::to_owned).collect()
}

/// Returns the flags of a command line, up to a `--`.
fn used_flags(line: &str) -> Vec<&str> {
    let ours = line.split_whitespace().take_while(|word| *word != "--");
    ours.filter(|word| word.starts_with("--")).collect()
}

#[test]
fn systemd_analyze_verify_reports_no_problems() {
    if !can_analyze() {
        return;
    }
    let dir = units_of_this_build();
    for unit in UNITS.into_iter().chain(MOUNT_UNITS) {
        let mut command = analyze(["verify", "--recursive-errors=no", "--man=no"]);
        let run = Run::of(command.arg(dir.path().join(unit))).expect(0);
        // Ignore findings about this machine's own units that ours refer to.
        let output = [run.text(), run.stderr].concat();
        let of_ours: Vec<&str> = output.lines().filter(|line| line.contains("cairn")).collect();
        assert!(of_ours.is_empty(), "{unit}: {output}");
    }
}

#[test]
fn units_stay_within_the_exposure_limit() {
    if !can_analyze() {
        return;
    }
    let dir = units_of_this_build();
    for unit in UNITS {
        let mut command = analyze(["security", "--offline=true"]);
        command.arg(format!("--threshold={EXPOSURE_MAX_TENTHS}")).arg(dir.path().join(unit));
        let run = Run::of(&mut command).expect(0);
        let output = run.text();
        // "→ Overall exposure level for cairnd.service: 1.1 OK :-)"
        let line = output.lines().find(|line| line.contains("Overall exposure level")).unwrap_or_default();
        let level = line.split_once(": ").and_then(|(_, rest)| rest.split_whitespace().next()?.parse::<f64>().ok());
        assert!(level.is_some_and(|level| level * 10.0 <= f64::from(EXPOSURE_MAX_TENTHS)), "{unit}: {output}");
    }
}

#[test]
fn programs_accept_every_flag_in_the_units() {
    for unit in UNITS {
        let line = value(unit, "ExecStart");
        let used = used_flags(&line);
        let command = line.split_whitespace().nth(1).unwrap();
        assert!(!used.is_empty(), "{unit}: {line}");
        let known = flags(&program(unit), &[command]);
        for flag in used {
            assert!(known.contains(flag), "{unit}: `{command} --help` does not list {flag}: {known:?}");
        }
    }
    // Also check the agent options in the manual's examples.
    let (page, known) = (text("../../docs/install.md"), flags(&bins::cairn(), &["run"]));
    let documented: Vec<&str> =
        page.lines().filter_map(|line| line.strip_prefix("CAIRN_RUN_OPTIONS=")).flat_map(used_flags).collect();
    assert!(!documented.is_empty());
    for flag in documented {
        assert!(known.contains(flag), "docs/install.md: `run --help` does not list {flag}: {known:?}");
    }
}

#[test]
fn configuration_and_usage_errors_prevent_a_restart() {
    let gone = tempfile::tempdir().unwrap();
    let config = gone.path().join("cairnd.toml");
    let mut start = Command::new(bins::cairnd());
    start.args(["start", "--config"]).arg(&config);
    let mut run = Command::new(bins::cairn());
    // The command line that the unit produces if no command is set.
    run.args(["run", "app/state", "--state"]).arg(gone.path().join("state")).arg("--");
    for (unit, command, code) in [(UNITS[0], &mut start, 78), (UNITS[1], &mut run, 2)] {
        let code = Run::of(command).expect(code).code.to_string();
        let prevented = value(unit, "RestartPreventExitStatus");
        assert!(prevented.split_whitespace().any(|word| word == code), "{unit}: {code} is not among {prevented}");
    }
}

/// After a reboot the runtime directory is empty until the node starts. Exit code 8 would prevent a restart.
#[test]
fn agent_without_a_key_waits_for_its_node_although_another_node_refuses_it() {
    let cluster = Cluster::start(1, 0);
    let other = cluster.node("n1").endpoint;
    let own = format!("127.0.0.1:{}", ports::reserve(1).start);
    let run = |endpoints: &str, timeout: &str| {
        let mut command = Command::new(bins::cairn());
        command.env("CAIRN_RUNTIME_DIR", cluster.scratch().join("empty")).env_remove("CAIRN_KEY");
        command.args(["--endpoint", endpoints, "--timeout", timeout, "run", "app/state", "--state"]);
        Run::of(command.arg(cluster.scratch().join("state")).args(["--", "true"]))
    };
    run(&other, "60s").expect(8);
    run(&format!("{own},{other}"), "2s").expect(5);
}
