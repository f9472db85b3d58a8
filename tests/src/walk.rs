//! Runs the shell commands of a document verbatim.

use std::path::Path;
use std::process::Command;

use crate::bins::forget_package;
use crate::run::Run;

/// Joins the shell blocks of `text` into one script. Panics if there are fewer than `least`.
pub fn blocks(text: &str, least: usize) -> String {
    let blocks: Vec<&str> = text.split("```sh\n").skip(1).filter_map(|block| block.split("```").next()).collect();
    assert!(blocks.len() >= least, "expected at least {least} shell blocks, found {}", blocks.len());
    blocks.join("\n")
}

/// Runs `script` with bash in the repository root. Documents use the default ports, so the script gets its own
/// network namespace if this user may create one. Its `TMPDIR` is deleted afterwards.
pub fn run(script: &str, environment: &[(&str, String)]) -> Run {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate has a parent directory");
    let folder = tempfile::tempdir().expect("a temporary directory");
    let file = folder.path().join("walk.sh");
    std::fs::write(&file, format!("set -eu\n{script}")).expect("the script");
    let mut words = isolated();
    words.push("bash");
    let mut command = Command::new(words[0]);
    command.args(&words[1..]).arg(&file).current_dir(root).env("TMPDIR", folder.path());
    command.env_remove("CAIRN_ENDPOINTS").env_remove("CAIRN_EPOCH");
    forget_package(&mut command);
    command.envs(environment.iter().map(|(key, value)| (*key, value.as_str())));
    Run::of(&mut command)
}

fn isolated() -> Vec<&'static str> {
    let alone = ["unshare", "--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""];
    let works = Command::new(alone[0]).args(&alone[1..]).arg("true").output().is_ok_and(|o| o.status.success());
    if works { alone.to_vec() } else { Vec::new() }
}
