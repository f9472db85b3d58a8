//! Tests of `cairnd join`: it joins only the right cluster, only once, and leaves nothing behind on failure.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;

use tempfile::TempDir;

use crate::harness::{Dev, code_and_stderr, config, nodes, refused, run};

fn join(file: &Path, seed: &str) -> Output {
    run(&["join", "--config", file.to_str().unwrap(), "--seed", seed])
}

fn rename(file: &Path, name: &str) {
    let text = fs::read_to_string(file).unwrap();
    fs::write(file, text.replace("\"n1\"", &format!("\"{name}\""))).unwrap();
}

#[test]
fn join_without_a_reachable_seed_creates_nothing() {
    let dir = TempDir::new().unwrap();
    let file = config(dir.path(), "");
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    // A server that speaks first, in another protocol.
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let (silent_at, stranger_at) = (silent.local_addr().unwrap(), stranger.local_addr().unwrap());
    std::thread::spawn(move || {
        use std::io::Write;
        let greet = |mut stream: std::net::TcpStream| {
            let _ = stream.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
            stream
        };
        // Keep the connections open, so that the join fails on the reply and not on a close.
        stranger.incoming().flatten().map(greet).collect::<Vec<_>>()
    });
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let output = join(&file, &closed);
            refused(&output, 5, &[&closed, "--seed"]);
            let (_, text) = code_and_stderr(&output);
            assert_eq!(text.matches("waiting: ").count(), 1, "the retries need one notice: {text}");
        });
        for seed in [silent_at.to_string(), stranger_at.to_string()] {
            let file = &file;
            scope.spawn(move || refused(&join(file, &seed), 5, &[&seed, "--seed"]));
        }
    });
    refused(&join(&file, "nowhere:port"), 2, &["nowhere", "HOST:PORT"]);
    assert!(!dir.path().join("data").exists());
    assert!(run(&["init", "--config", file.to_str().unwrap()]).status.success());
}

#[test]
fn repeated_join_succeeds_and_conflicting_joins_are_refused() {
    let dir = TempDir::new().unwrap();
    let _dev = Dev::start(dir.path());
    let seed = nodes(dir.path())[0]["endpoint"].as_str().unwrap().to_owned();
    let again = join(&dir.path().join("s1/cairnd.toml"), &seed);
    assert!(again.status.success(), "{:?}", code_and_stderr(&again));
    assert!(String::from_utf8_lossy(&again.stdout).contains("has already joined"));

    let other = TempDir::new().unwrap();
    let file = config(other.path(), "");
    assert!(run(&["init", "--config", file.to_str().unwrap()]).status.success());
    refused(&join(&file, &seed), 4, &["empty directory"]);

    // A name that is taken creates nothing, and the node can then join under another name.
    let joiner = TempDir::new().unwrap();
    let file = config(joiner.path(), "");
    refused(&join(&file, &seed), 4, &["n1", "node.name"]);
    let data = joiner.path().join("data");
    assert!(!data.exists());
    rename(&file, "late");
    assert!(join(&file, &seed).status.success());
    refused(&run(&["init", "--config", file.to_str().unwrap()]), 4, &["cairnd start"]);

    // A join that was interrupted before its last step gets the same id again.
    let identity = data.join("node.toml");
    let before = fs::read_to_string(&identity).unwrap();
    let incarnation = before.lines().find_map(|line| line.strip_prefix("incarnation = ")).unwrap();
    fs::write(data.join("joining"), incarnation.trim_matches('"')).unwrap();
    fs::remove_file(&identity).unwrap();
    refused(&run(&["init", "--config", file.to_str().unwrap()]), 4, &["repeat the join"]);
    assert!(join(&file, &seed).status.success());
    assert_eq!(fs::read_to_string(&identity).unwrap(), before);
    assert!(join(&file, &seed).status.success());
}
