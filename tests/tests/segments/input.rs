//! Input as people type it reaches the parsers of `cairn_client_protocol::input`, whose own tests list the forms. Input past a
//! limit is refused before any work, and escape codes never reach a terminal.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use cairn_store::segment::SIZE_MAX;
use cairn_tests::terminal::Terminal;
use cairn_tests::{Cluster, Run, Shared, bins, lines};

static CLUSTER: Shared = Shared::by(|| Cluster::start(1, 0));

/// An endpoint at which no node listens.
const NO_NODE: &str = "unix:/no/such/socket";

/// Returns a command with output for people, which runs in the home directory `dir`.
fn cairn(endpoint: &str, dir: &Path, line: &str) -> Command {
    let mut command = Command::new(bins::cairn());
    command.current_dir(dir).env("HOME", dir).env("CAIRN_ENDPOINTS", endpoint).args(line.split(' '));
    command
}

#[test]
fn home_is_expanded_and_a_variable_is_taken_literally() {
    let cluster = CLUSTER.get();
    let dir = tempfile::tempdir().unwrap();
    let run = |line: &str| Run::of(&mut cairn(&cluster.node("n1").endpoint, dir.path(), line));
    fs::write(dir.path().join("state"), [7; 4096]).unwrap();
    run("save typed ~/state --timeout 2MIN").expect(0);
    run("load typed --out=~/part --range 1K:0.5KiB").expect(0);
    assert_eq!(fs::read(dir.path().join("part")).unwrap(), [7; 512]);
    fs::create_dir(dir.path().join("~")).unwrap();
    for (line, path) in [
        ("load typed --out", "$OUT"),
        ("load typed -o json --out", "${json}"),
        ("load typed --out", "~/literal"),
        ("meta backup", "$BACKUP"),
    ] {
        let stderr = run(&format!("{line} {path}")).expect(0).stderr;
        assert!(stderr.contains(&format!("warning: {path} is taken literally")), "{stderr}");
        assert!(dir.path().join(path).exists(), "{path}");
    }
    let agent = run("run typed -o json --state $STATE -- test -s $STATE").expect(0);
    assert!(agent.stderr.starts_with("warning: $STATE is taken literally"), "{agent:?}");
    let failed = run("load absent -o json --out $ABSENT").expect(3);
    assert!(!failed.stderr.contains("warning"), "an error stays one document: {failed:?}");
}

#[test]
fn ambiguous_duration_is_echoed_once() {
    let cluster = CLUSTER.get();
    for (line, flag) in
        [("key new guest --for 30M", "for"), ("--timeout 30M node ls", "timeout"), ("ls --since 30M", "since")]
    {
        let run = Run::of(&mut cairn(&cluster.node("n1").endpoint, &cluster.scratch(), line)).expect(0);
        assert_eq!(run.stderr.matches(&format!("--{flag} 30M is read as 913 days")).count(), 1, "{run:?}");
    }
}

#[test]
fn variable_can_hold_the_text_of_a_key_which_no_error_shows() {
    let cluster = CLUSTER.get();
    let issued = lines::cairn(&cluster, "n1", "key new job --on job").expect(0).json();
    let key = issued["key"].as_str().unwrap();
    let run = |at: &Cluster, line| {
        Run::of(cairn(&at.node("n1").endpoint, &at.scratch(), line).env("CAIRN_KEY", format!("\"{key}\"\r\n")))
    };
    run(&cluster, "ls job/").expect(0);
    run(&cluster, "ls other/").expect(8);
    let stderr = run(&Cluster::start(1, 0), "ls").expect(8).stderr;
    assert!(stderr.contains("does not belong") && !stderr.contains(key.rsplit(':').next().unwrap()), "{stderr}");
}

#[test]
fn input_past_a_limit_is_refused_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("small"), "state").unwrap();
    File::create(dir.path().join("large")).unwrap().set_len(SIZE_MAX + 1).unwrap();
    let long = "x".repeat(256);
    let many: String = (0..33).map(|key| format!(" --label {key}=x")).collect();
    for (words, message) in [
        ("large".to_owned(), "large has 1099511627777 bytes, but a version can have at most 1099511627776"),
        (format!("small --label note={long}"), "label note has 256 bytes, but can have at most 255"),
        (format!("small --label {long}=x"), "has 256 bytes, but must have 1 to 255"),
        (format!("small{many}"), "at most 32 labels are allowed, not 33"),
    ] {
        lines::assert_refused(
            Run::of(&mut cairn(NO_NODE, dir.path(), &format!("-o json save a {words}"))),
            2,
            message,
        );
    }
}

#[test]
fn directory_with_a_sparse_file_longer_than_a_version_is_restored() {
    let cluster = CLUSTER.get();
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("state")).unwrap();
    File::create(dir.path().join("state/disk")).unwrap().write_all_at(b"end", SIZE_MAX).unwrap();
    for line in ["save sparse state", "load sparse --out loaded"] {
        Run::of(&mut cairn(&cluster.node("n1").endpoint, dir.path(), line)).expect(0);
    }
    let mut end = [0; 4];
    assert_eq!(File::open(dir.path().join("loaded/disk")).unwrap().read_at(&mut end, SIZE_MAX).unwrap(), 3);
    assert_eq!(&end, b"end\0");
}

#[test]
fn escape_codes_do_not_reach_a_terminal() {
    const CODES: &str = "marker\x1b]0;title\x07\u{9b}2J";
    let cluster = CLUSTER.get();
    lines::save(&cluster, &format!("codes --label note={CODES}"), CODES);
    let cairn = format!("{} --endpoint {}", bins::cairn().display(), cluster.node("n1").endpoint);
    let cairnd = bins::cairnd().display().to_string();
    for line in [
        format!("{cairn} show codes"),
        format!("{cairn} show codes -o json"),
        format!("{cairn} load codes --out -"),
        format!("{cairn} show '{CODES}'"),
        format!("{cairn} save codes '{CODES}' -o json"),
        format!("{cairnd} '{CODES}'"),
        format!("{cairnd} config check --config '{CODES}'"),
    ] {
        let (_, shown) = Terminal::start(&line).end();
        assert!(shown.contains("marker"), "{line:?}: {shown:?}");
        assert!(!shown.contains("\x1b]") && !shown.contains(['\x07', '\u{9b}']), "{line:?}: {shown:?}");
    }
    assert_eq!(lines::cairn(&cluster, "n1", "load codes --out -").expect(0).text(), CODES, "a pipe gets every byte");
}
