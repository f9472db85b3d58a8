//! Runs the controller of `docs/shell.md` verbatim.

use cairn_tests::walk;

#[test]
fn failover_recipe_runs_as_written() {
    let page = include_str!("../../../docs/shell.md");
    let section = page.split("\n## ").find(|section| section.starts_with("Write your own")).expect("the section");
    let output = walk::run_installed(&walk::blocks(section, 4), &[]).expect(0).text();
    for expected in ["\"owner\":\"n1\"", "owner     n2", "version   2", "\"type\":\"owner\""] {
        assert!(output.contains(expected), "{expected:?} is missing: {output}");
    }
}
