//! A data directory in memory is lost when the machine restarts: `cairnd` warns about it.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use cairn_tests::{Run, bins, ports, skipped};

#[test]
fn data_directory_in_memory_gives_a_warning() {
    let shared = Path::new("/dev/shm");
    let Ok(folder) = tempfile::tempdir_in(shared) else {
        return skipped("/dev/shm is not a writable in-memory file system");
    };
    let ports: Vec<u16> = ports::reserve(3).collect();
    let config = folder.path().join("cairnd.toml");
    let listen: String = ["rpc", "data", "http"]
        .iter()
        .zip(ports)
        .map(|(key, port)| format!("listen.{key} = \"127.0.0.1:{port}\"\n"))
        .collect();
    std::fs::write(&config, format!("node.name = \"n1\"\nnode.dir = \"data\"\n{listen}")).unwrap();
    let cairnd = |words: &[&str]| {
        let mut command = Command::new(bins::cairnd());
        command.args(words).arg("--config").arg(&config).stdin(Stdio::null());
        command
    };
    for words in [&["config", "check", "-o", "json"][..], &["init", "-o", "json"]] {
        let warnings = Run::of(&mut cairnd(words)).expect(0).json()["warnings"].clone();
        let warning = warnings[0].as_str().unwrap_or_else(|| panic!("{words:?}: {warnings}"));
        assert!(warning.contains("is in memory (tmpfs)"), "{warning}");
    }
    let mut node = cairnd(&["start"]).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(node.stderr.take().unwrap()).lines().map_while(Result::ok);
    let warning = lines.find(|line| line.contains("is in memory") || line.contains(" ready "));
    node.kill().unwrap();
    node.wait().unwrap();
    assert!(
        warning.is_some_and(|line| line.contains("WARN") && line.contains("is in memory")),
        "`start` must warn too"
    );
}
