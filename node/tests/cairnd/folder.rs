//! Tests of initialising a data directory.

use std::fs;
use std::net::TcpListener;

use tempfile::TempDir;

use crate::harness::{code_and_stderr, config, refused, run};

#[test]
fn init_works_once_and_is_required_before_start() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let config_path = file.to_str().unwrap();
    refused(&run(&["start", "--config", config_path]), 1, &["cairnd init", "cairnd join"]);
    let made = run(&["init", "--config", config_path]);
    assert!(made.status.success(), "{:?}", code_and_stderr(&made));
    let identity = fs::read_to_string(dir.path().join("data/node.toml")).unwrap();
    refused(&run(&["init", "--config", config_path]), 4, &["cairnd start"]);
    assert_eq!(fs::read_to_string(dir.path().join("data/node.toml")).unwrap(), identity);
    // A port that is already in use.
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = held.local_addr().unwrap().to_string();
    refused(&run(&["start", "--config", config_path, "--set", &format!("listen.rpc={taken}")]), 1, &[&taken]);
}

#[test]
fn interrupted_init_can_be_repeated_but_a_lost_identity_is_not_replaced() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let config_path = file.to_str().unwrap();
    assert!(run(&["init", "--config", config_path]).status.success());
    let identity = dir.path().join("data/node.toml");
    fs::remove_file(&identity).unwrap();
    assert!(run(&["init", "--config", config_path]).status.success(), "only empty directories existed");
    fs::write(dir.path().join("data/log/r-0.wal"), "x").unwrap();
    fs::remove_file(&identity).unwrap();
    refused(&run(&["init", "--config", config_path]), 4, &["node.toml is missing"]);
}

#[test]
fn mistakes_with_directories_and_ports_have_the_code_io() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let config_path = file.to_str().unwrap();
    let assert_io = |words: &[&str]| {
        let output = run(&[words, &["-o", "json"]].concat());
        let (exit, stderr) = code_and_stderr(&output);
        let error: serde_json::Value = serde_json::from_str(stderr.lines().last().unwrap()).unwrap();
        assert_eq!((exit, error["error"]["code"].as_str()), (1, Some("io")), "{words:?}: {stderr}");
    };
    assert_io(&["start", "--config", config_path]);
    assert_io(&["recover", "--config", config_path]);
    assert_io(&["fsck", "--config", config_path]);
    assert_io(&["fsck", "--dir", dir.path().to_str().unwrap()]);
    assert_io(&["man", dir.path().join("absent").to_str().unwrap()]);
    assert!(run(&["init", "--config", config_path]).status.success());
    let held = TcpListener::bind("127.0.0.1:0").unwrap();
    assert_io(&["start", "--config", config_path, "--set", &format!("listen.rpc={}", held.local_addr().unwrap())]);
}
