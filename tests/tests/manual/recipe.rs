//! Runs the controller of `docs/shell.md` verbatim.

use cairn_tests::{bins, walk};

#[test]
fn failover_recipe_runs_as_written() {
    let page = include_str!("../../../docs/shell.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Write your own")).expect("the section");
    let recipe = walk::blocks(section, 4);
    let programs = bins::cairn().parent().unwrap().to_owned();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    let cleanup = "trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT";
    let output = walk::run(&format!("{cleanup}\n{recipe}"), &[("PATH", path)]).expect(0).text();
    for expected in ["\"owner\":\"n1\"", "owner     n2", "version   2", "\"type\":\"owner\""] {
        assert!(output.contains(expected), "{expected:?} is missing: {output}");
    }
}
