//! Runs shell commands as a user types them: those of a document verbatim, or a script of the tests.

use std::path::Path;
use std::process::Command;

use crate::bins::{self, forget_package};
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

/// Works like [`run`], with both programs on `PATH` and the functions of `walk.sh`. Background jobs end with the script.
pub fn run_installed(script: &str, environment: &[(&str, String)]) -> Run {
    let path = ("PATH", format!("{}:{}", bins::folder().display(), std::env::var("PATH").unwrap_or_default()));
    run(&format!("{}\n{script}", include_str!("walk.sh")), &[environment, &[path]].concat())
}

/// Panics unless `output` has each of `texts`, in this order.
pub fn assert_in_order(output: &str, texts: &[&str]) {
    let mut rest = output;
    for text in texts {
        (_, rest) = rest.split_once(text).unwrap_or_else(|| panic!("{text:?} is missing or out of order: {output}"));
    }
}

fn isolated() -> Vec<&'static str> {
    let alone = ["unshare", "--net", "sh", "-c", "ip link set lo up && exec \"$0\" \"$@\""];
    let works = Command::new(alone[0]).args(&alone[1..]).arg("true").output().is_ok_and(|o| o.status.success());
    if works { alone.to_vec() } else { Vec::new() }
}
