//! Runs the walkthrough of `docs/shell.md` verbatim.

use cairn_tests::bins::{self, CRASH_POINTS, PROFILE};
use cairn_tests::walk;

#[test]
fn shell_walkthrough_runs_as_written() {
    let page = include_str!("../../../docs/shell.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Save and load")).expect("the section");
    // Use the same profile and features as the other tests, to avoid building the programs twice.
    let flags = format!("--workspace --bin cairn --bin cairnd --profile {PROFILE} --features {CRASH_POINTS}");
    let cargo = format!("cargo() {{ command cargo \"$@\" {flags}; }}");
    let script = format!("{cargo}\ntrap 'kill %1 2>/dev/null; wait' EXIT\n{}", walk::blocks(section, 4));
    // `CARGO_TARGET_DIR` may name another directory.
    let script = script.replace("$PWD/target/debug", bins::folder().to_str().unwrap());
    let output = walk::run(&script, &[]).expect(0).text();
    for expected in ["n1 (durable)", "identical", "owner     n2", "VERSION"] {
        assert!(output.contains(expected), "{expected:?} is missing: {output}");
    }
}
