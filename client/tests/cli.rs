//! Tests that run `cairn` as a process.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic fails the test")]

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

fn cairn(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    command.args(args).stdin(Stdio::null()).env_remove("CAIRN_ENDPOINTS").env_remove("CAIRN_EPOCH");
    command.output().unwrap()
}

fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

/// Returns the JSON error on stderr, and checks that stdout is empty.
fn error(output: &Output) -> Value {
    assert_eq!(text(&output.stdout), "");
    let value: Value = serde_json::from_slice(&output.stderr).unwrap();
    let error = value["error"].clone();
    for key in ["code", "message", "hint", "retryable", "outcome"] {
        assert!(error.get(key).is_some(), "{key} is missing in {error}");
    }
    error
}

#[test]
fn help_lists_exactly_the_implemented_commands() {
    let listed = |args: &[&str]| -> Vec<String> {
        let output = cairn(args);
        assert_eq!(output.status.code(), Some(0));
        let groups = text(&output.stdout).split("\n\n").filter(|section| section.starts_with("Commands"));
        groups
            .flat_map(|group| group.lines().skip(1))
            .map(|line| line.split_whitespace().next().unwrap().into())
            .collect()
    };
    let all = [
        "save",
        "load",
        "ls",
        "show",
        "history",
        "rm",
        "watch",
        "follow",
        "spool",
        "pin",
        "unpin",
        "retain",
        "rollback",
        "service",
        "run",
        "apps",
        "move",
        "place",
        "maintenance",
        "claim",
        "renew",
        "release",
        "node",
        "cluster",
        "key",
        "access",
        "global",
        "meta",
        "bench",
        "completions",
        "man",
    ];
    assert_eq!(listed(&["--help"]), all);
    assert_eq!(listed(&["node", "--help"]), ["ls", "show", "invite", "drain", "undrain", "remove", "check"]);
    assert_eq!(listed(&["key", "--help"]), ["new", "ls", "renew", "rm"]);
    assert_eq!(listed(&["access", "--help"]), ["status", "close", "rotate"]);
    assert_eq!(
        listed(&["cluster", "--help"]),
        ["status", "peers", "health", "repairs", "upgrade", "recover", "recovery"]
    );
    assert_eq!(listed(&["global", "--help"]), ["status", "backup", "adopt", "key", "verify"]);
    assert_eq!(listed(&["meta", "--help"]), ["backup", "inspect", "restore"]);
    let benches = [
        "save",
        "load",
        "shaped",
        "delta",
        "patch",
        "small",
        "meta",
        "memory",
        "many",
        "repair",
        "lead",
        "handshake",
    ];
    assert_eq!(listed(&["bench", "--help"]), benches);
    let help = |command| text(&cairn(&[command, "--help"]).stdout).to_owned();
    for word in ["--durability", "doctor"] {
        assert!(!help("save").contains(&format!("{word} ")) && !help("load").contains(&format!("{word} ")), "{word}");
    }
}

#[test]
fn invalid_name_is_a_usage_error() {
    for args in [["show", "../etc", "-o", "json"], ["-o", "json", "show", "a//b"]] {
        let output = cairn(&args);
        assert_eq!(output.status.code(), Some(2));
        let error = error(&output);
        assert_eq!((&error["code"], &error["outcome"]), (&Value::from("invalid"), &Value::from("none")));
    }
    let output = cairn(&["show", "../etc"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(text(&output.stderr).starts_with("error: "));
}

#[test]
fn usage_does_not_require_options_set_by_the_environment() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_cairn"));
    command.args(["save", "a"]).env("CAIRN_ENDPOINTS", "a:1").env("CAIRN_EPOCH", "1");
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    let stderr = text(&output.stderr);
    assert!(stderr.contains("Usage: cairn save [OPTIONS] <NAME> <FILE|DIR|->\n"), "{stderr}");
}

#[test]
fn invalid_prefix_is_a_usage_error() {
    for prefix in ["/x", "a\nb", "a//", &"n".repeat(256)] {
        let output = cairn(&["-o", "json", "ls", prefix]);
        assert_eq!(output.status.code(), Some(2), "{prefix:?}");
        let error = error(&output);
        assert_eq!((&error["code"], error["hint"].is_string()), (&Value::from("invalid"), true), "{error}");
    }
}

#[test]
fn unreachable_node_is_retried_until_the_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let nobody = format!("unix:{}", dir.path().join("nobody").display());
    let file = dir.path().join("state");
    std::fs::write(&file, "state").unwrap();
    for command in
        [vec!["ls"], vec!["save", "a", file.to_str().unwrap()], vec!["load", "a"], vec!["rm", "a", "--yes"]]
    {
        let start = Instant::now();
        let output = cairn(&[&["--endpoint", &nobody, "--timeout", "400ms", "-o", "json"], &command[..]].concat());
        assert_eq!(output.status.code(), Some(5), "{command:?}");
        assert!(start.elapsed() >= Duration::from_millis(400) && start.elapsed() < Duration::from_secs(5));
        let error = error(&output);
        assert_eq!((&error["code"], &error["outcome"]), (&Value::from("unavailable"), &Value::from("none")));
        assert_eq!(error["transient"], true);
        assert!(error["message"].as_str().unwrap().contains(&nobody));
        assert!(error["hint"].as_str().unwrap().contains("cairnd is running"));
    }
}

#[test]
fn invalid_source_is_rejected_before_any_request() {
    let dir = tempfile::tempdir().unwrap();
    let folder = dir.path().to_str().unwrap();
    for (file, code, exit) in [("-", "invalid", 2), (folder, "invalid", 2), ("/no/such/file", "io", 1)] {
        let output = cairn(&["-o", "json", "save", "a", "--move", file]);
        assert_eq!(output.status.code(), Some(exit), "{file}");
        let error = error(&output);
        assert_eq!(error["code"], code);
        assert!(error["hint"].is_string(), "{error}");
        assert!(exit == 1 || error["message"].as_str().unwrap().contains("moved"), "{error}");
    }
}

#[test]
fn existing_output_is_rejected_before_any_request() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("state");
    std::fs::write(&path, "old").unwrap();
    let output = cairn(&["-o", "json", "load", "a", "--claim", "--out", path.to_str().unwrap()]);
    assert_eq!(output.status.code(), Some(2));
    assert!(error(&output)["hint"].as_str().unwrap().contains("--force"));
    assert_eq!(std::fs::read(path).unwrap(), b"old");
}

#[test]
fn rm_without_a_terminal_requires_yes() {
    let output = cairn(&["-o", "json", "rm", "a"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(error(&output)["hint"].as_str().unwrap().contains("--yes"));
}

#[test]
fn completions_are_printed_for_every_shell() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = cairn(&["completions", shell]);
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), ""), "{shell}");
        let script = text(&output.stdout);
        assert!(["cairn", "save", "unpin"].iter().all(|word| script.contains(word)), "{shell}: {script}");
    }
    let output = cairn(&["-o", "json", "completions", "tcsh"]);
    assert_eq!((output.status.code(), &error(&output)["code"]), (Some(2), &Value::from("invalid")));
}

#[test]
fn man_writes_a_page_for_each_visible_command() {
    let dir = tempfile::tempdir().unwrap();
    let output = cairn(&["man", dir.path().to_str().unwrap()]);
    assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), ""));
    for (page, word) in [("cairn.1", "cairn"), ("cairn-save.1", "replicas"), ("cairn-node-ls.1", "state")] {
        let page = std::fs::read_to_string(dir.path().join(page)).unwrap();
        assert!(page.contains(".TH") && page.contains(word), "{page}");
    }
    assert!(!dir.path().join("cairn-guard.1").exists(), "hidden commands must have no page");
    let output = cairn(&["-o", "json", "man", "/no/such/folder"]);
    assert_eq!((output.status.code(), &error(&output)["code"]), (Some(1), &Value::from("io")));
}

#[test]
fn mistyped_command_gets_a_suggestion_that_does_not_mislead() {
    for (line, hint) in [
        ("delete a", "did you mean `cairn rm`?"),
        ("delete node", "did you mean `cairn rm`?"),
        ("list", "did you mean `cairn ls`?"),
        ("get a", "did you mean `cairn load`?"),
        ("put a f", "did you mean `cairn save`?"),
        ("status", "did you mean `cairn cluster status` or `cairn show NAME`?"),
        ("health", "did you mean `cairn cluster health`?"),
        ("start", "did you mean `cairnd start`?"),
        ("node delete n1", "did you mean `cairn node remove`?"),
        ("cluster helth", "did you mean `cairn cluster health`?"),
        ("laod a", "did you mean `cairn load`?"),
        ("hist a", "did you mean `cairn history`?"),
        ("rename a b", "see `cairn --help`"),
        // `guard` is a hidden command.
        ("guards", "see `cairn --help`"),
    ] {
        let output = cairn(&["-o", "json"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
        assert_eq!((output.status.code(), &error(&output)["hint"]), (Some(2), &Value::from(hint)), "{line}");
    }
    let output = cairn(&["delete", "a"]);
    let stderr = text(&output.stderr);
    assert!(stderr.contains("`cairn rm`") && !stderr.contains("release"), "{stderr}");
}

#[test]
fn confusing_out_and_output_gets_a_suggestion() {
    for (line, tip) in [
        ("load a --output state.db", "did you mean `--out state.db`?"),
        ("follow a -o state.json", "did you mean `--out state.json`?"),
        ("load a -o jsno", "a similar value exists"),
        ("ls --out json", "did you mean `--output FORMAT`?"),
        ("--out f load a", "put --out PATH after the subcommand"),
        ("load a --out jsonl --endpoint unix:/no/such/socket --timeout 10ms", "did you mean `--output jsonl`?"),
    ] {
        let output = cairn(&line.split(' ').collect::<Vec<_>>());
        assert!(!output.status.success() && text(&output.stderr).contains(tip), "{line}: {output:?}");
    }
}

#[test]
fn wait_for_a_node_is_noted_on_stderr_in_a_pipe() {
    for command in [&["ls"][..], &["watch"], &["follow", "a"]] {
        let mut child = Command::new(env!("CARGO_BIN_EXE_cairn"));
        child.args(command).args(["--endpoint", "unix:/no/such/socket", "--timeout", "1m"]);
        let mut child = child.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stderr.take().unwrap()).read_line(&mut line).unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(line.starts_with("waiting: cannot reach a node at unix:/no/such/socket"), "{command:?}: {line}");
    }
}

#[test]
fn watch_and_follow_give_up_on_all_endpoints_after_one_timeout() {
    for command in [&["watch"][..], &["follow", "a"]] {
        let flags = ["-o", "json", "--endpoint", "unix:/no/such/a,unix:/no/such/b", "--timeout", "300ms"];
        let output = cairn(&[&flags, command].concat());
        assert_eq!(output.status.code(), Some(5), "{command:?}");
        let error = error(&output);
        let message = error["message"].as_str().unwrap();
        assert!(message.contains("cannot reach any node") && message.contains("after 300ms"), "{message}");
    }
}
