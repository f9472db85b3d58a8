//! Tests of configuration errors and of `cairnd config`.

use std::fs;
use std::path::Path;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::{Dev, Running, cairnd, code_and_stderr, config, initialised, nodes, refused, run, wait_until};

#[test]
fn invalid_configuration_is_refused_before_anything_is_created() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "capacty = \"1GiB\"");
    let config_path = file.to_str().unwrap();
    for command in [&["init", "--config", config_path][..], &["start", "--config", config_path]] {
        refused(&run(command), 78, &["node.capacty", "node.capacity", config_path]);
    }
    refused(&run(&["start", "--config", "/no/such.toml"]), 78, &["/no/such.toml"]);
    config(dir.path(), "");
    let wildcard = ["init", "--config", config_path, "--set", "listen.rpc=0.0.0.0:7420"];
    refused(&run(&wildcard), 78, &["listen.rpc", "node.advertise"]);
    let by_variable = cairnd(&["init", "--config", config_path]).env("CAIRN_NODE_ROLE", "boss").output().unwrap();
    refused(&by_variable, 78, &["CAIRN_NODE_ROLE", "storage"]);
    assert!(!dir.path().join("data").exists());
}

#[test]
fn every_command_refuses_an_invalid_configuration_with_78() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let whole = fs::read_to_string(&file).unwrap();
    for (text, key, line) in [
        (format!("{whole}\n[log]\nlevel = \"verbose\"\n"), "log.level", "trace"),
        (whole.replace("127.0.0.1", "127.0.0.1:1"), "listen.rpc", "an address"),
        (whole.replace("rpc = \"127.0.0.1:", "rpc = \"127.0.0.1:9"), "listen.rpc", "65535"),
        (whole.replace("name = \"n1\"", "name = \"n 1\""), "node.name", "n 1"),
        (whole.replace("[listen]", "[listen"), "not valid TOML", "fix the syntax"),
    ] {
        fs::write(&file, &text).unwrap();
        let config_path = file.to_str().unwrap();
        for command in [
            &["init"][..],
            &["join", "--seed", "127.0.0.1:1"],
            &["start"],
            &["config", "check"],
            &["config", "print"],
        ] {
            let words = [command, &["--config", config_path]].concat();
            refused(&run(&words), 78, &[&format!("{config_path}:"), key, line]);
        }
    }
    assert!(!dir.path().join("data").exists());
}

#[test]
fn oversized_configuration_is_refused_with_its_size_and_the_limit() {
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("c.toml");
    fs::write(&file, "#".repeat(262_145)).unwrap();
    refused(&run(&["config", "check", "--config", file.to_str().unwrap()]), 78, &["262145 bytes", "limit of 262144"]);
    refused(&run(&["config", "check", "--config", "/dev/zero"]), 78, &["limit of 262144"]);
}

#[test]
fn unexpanded_path_is_taken_literally_with_a_warning() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let with = |command, setting| cairnd(&[command, "--config", file.to_str().unwrap(), "--set", setting]);
    for setting in ["node.dir=~/data", "node.dir=$DATA", "listen.unix=${RUN}"] {
        let (code, stderr) = code_and_stderr(&with("init", setting).output().unwrap());
        assert!(code == 0 && stderr.contains("is not expanded"), "{setting}: {stderr}");
    }
    let (code, stderr) = code_and_stderr(&cairnd(&["man", "$PAGES"]).current_dir(&dir).output().unwrap());
    assert!(
        code != 0 && stderr.contains("$PAGES is taken literally") && stderr.contains("to $PAGES: No such"),
        "{stderr}"
    );
    let log = dir.path().join("log");
    let _node = Running::start(&mut with("start", "node.dir=~/data"), &log, &dir.path().join("~/data/cairnd.sock"));
    assert!(fs::read_to_string(log).unwrap().contains("is not expanded"));
}

#[test]
fn config_check_prints_one_line_for_a_valid_file() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let output = run(&["config", "check", "--config", file.to_str().unwrap()]);
    assert_eq!(code_and_stderr(&output), (0, String::new()));
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(said.lines().count() == 1 && said.contains(file.to_str().unwrap()), "{said}");
    assert!(!dir.path().join("data").exists());
}

#[test]
fn config_print_shows_each_value_with_its_origin() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "zone = \"z1\"");
    let config_path = file.to_str().unwrap();
    let words = ["config", "print", "--config", config_path, "--set", "raft.heartbeat=100ms"];
    let print = |more: &[&str]| {
        let output = cairnd(&[&words[..], more].concat()).env("CAIRN_LOG_FORMAT", "json").output().unwrap();
        assert_eq!(code_and_stderr(&output), (0, String::new()));
        String::from_utf8(output.stdout).unwrap()
    };
    let document: Value = serde_json::from_str(&print(&["-o", "json"])).unwrap();
    assert_eq!(document.as_object().unwrap().keys().collect::<Vec<_>>(), ["keys", "schema_version"]);
    let keys = document["keys"].as_array().unwrap();
    for (key, value, origin) in [
        ("node.zone", "z1", format!("{config_path}:4")),
        ("raft.heartbeat", "100ms", "flag".into()),
        ("log.format", "json", "CAIRN_LOG_FORMAT".into()),
        ("log.level", "info", "default".into()),
    ] {
        let expected = serde_json::json!({ "key": key, "value": value, "origin": origin });
        assert_eq!(keys.iter().find(|row| row["key"] == key), Some(&expected));
    }
    let lines: Vec<Value> = print(&["-o", "jsonl"]).lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(&lines, keys);
    let table = print(&[]);
    assert!(table.starts_with("KEY") && table.lines().count() == keys.len() + 1, "{table}");
    let row: Vec<&str> =
        table.lines().find(|line| line.starts_with("log.level")).unwrap().split_whitespace().collect();
    assert_eq!(row, ["log.level", "info", "default"]);
}

#[test]
fn json_output_prints_errors_as_json_on_stderr() {
    let output = run(&["config", "print", "--config", "/no/such.toml", "-o", "json"]);
    assert_eq!(output.status.code(), Some(78));
    let error: Value = serde_json::from_slice(&output.stderr).unwrap();
    let keys: Vec<&String> = error["error"].as_object().unwrap().keys().collect();
    assert_eq!(keys, ["code", "hint", "message", "outcome", "retryable"]);
    assert_eq!(error["error"]["code"], "configuration");
}

#[test]
fn config_default_prints_the_example_which_is_valid() {
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/config.example.toml");
    let output = run(&["config", "default"]);
    assert_eq!(code_and_stderr(&output), (0, String::new()));
    assert_eq!(output.stdout, fs::read(example).unwrap());
    let dir = TempDir::new().unwrap();
    let file = dir.path().join("c.toml");
    fs::write(&file, output.stdout).unwrap();
    assert_eq!(run(&["config", "check", "--config", file.to_str().unwrap()]).status.code(), Some(0));
}

#[test]
fn json_output_covers_warnings_and_usage_errors() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let config_path = file.to_str().unwrap();
    let output =
        run(&["config", "check", "--config", config_path, "-o", "json", "--set", "global.url=file:///no/such"]);
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!((&document["node"], output.stderr.as_slice()), (&Value::from("n1"), &b""[..]), "{document}");
    assert!(document["warnings"][0].as_str().unwrap().contains("/no/such does not exist"), "{document}");
    for (args, exit, code) in [
        (&["start", "--bogus", "-o", "json"][..], 2, "invalid"),
        (&["fsck", "--output=jsonl"], 2, "invalid"),
        (&["-o", "json", "start", "--config", "/no/such.toml"], 78, "configuration"),
    ] {
        let output = run(args);
        let error: Value = serde_json::from_slice(&output.stderr).unwrap();
        assert_eq!((output.status.code(), &error["error"]["code"]), (Some(exit), &Value::from(code)), "{error}");
        assert!(error["error"]["hint"].is_string(), "{error}");
    }
}

#[test]
fn config_default_as_json_lists_every_key_with_its_default() {
    let print = |format| String::from_utf8(run(&["config", "default", "-o", format]).stdout).unwrap();
    let document: Value = serde_json::from_str(&print("json")).unwrap();
    assert_eq!(document["toml"], print("table"));
    let keys = document["keys"].as_array().unwrap();
    for (key, value, required) in
        [("node.name", None, true), ("node.zone", None, false), ("log.level", Some("info"), false)]
    {
        let row = keys.iter().find(|row| row["key"] == key).unwrap();
        assert_eq!((row["value"].as_str(), row["required"].as_bool()), (value, Some(required)), "{row}");
    }
    let lines: Vec<Value> = print("jsonl").lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(&lines, keys);
}

/// Runs a command with the configuration `file` and `role` as `node.role`.
fn with_role(command: &[&str], file: &Path, role: &str) -> std::process::Output {
    run(&[command, &["--config", file.to_str().unwrap(), "--set", &format!("node.role={role}")]].concat())
}

#[test]
fn role_other_than_the_one_of_the_join_is_refused_with_78() {
    let (cluster, dir) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let _dev = Dev::start(cluster.path());
    let seed = nodes(cluster.path())[0]["endpoint"].as_str().unwrap().to_owned();
    let file = config(dir.path(), "");
    assert!(with_role(&["join", "--seed", &seed, "--set", "node.name=late"], &file, "storage").status.success());
    assert!(with_role(&["config", "check"], &file, "storage").status.success());
    for command in [&["config", "check"][..], &["start"]] {
        refused(&with_role(command, &file, "executor"), 78, &["node.role", "joined as storage"]);
    }
}

#[test]
fn role_of_the_first_node_is_fixed_by_its_first_start_until_it_creates_another_cluster() {
    let dir = TempDir::new().unwrap();
    let file = initialised(dir.path());
    let check = || with_role(&["config", "check"], &file, "storage");
    assert!(check().status.success());
    let mut start = cairnd(&["start", "--config", file.to_str().unwrap()]);
    let node = Running::start(&mut start, &dir.path().join("log"), &dir.path().join("data/cairnd.sock"));
    wait_until("the record of the role", || !check().status.success());
    refused(&check(), 78, &["node.role", "joined as executor"]);
    drop(node);
    assert!(with_role(&["init", "--adopt"], &file, "storage").status.success());
    assert!(check().status.success());
}

#[test]
fn config_check_refuses_unusable_files_that_the_node_needs() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let check = |setting| run(&["config", "check", "--config", file.to_str().unwrap(), "--set", setting]);
    refused(&check("node.dir=c.toml/data"), 78, &["node.dir", "c.toml is not a directory"]);
    refused(&check("cluster.secret_file=absent"), 78, &["cluster.secret_file", "absent"]);
    initialised(dir.path());
    let (code, warning) = code_and_stderr(&check("cluster.secret_file=absent"));
    assert!(code == 0 && warning.contains("starts without this file"), "{warning}");
}
