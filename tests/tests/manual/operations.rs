//! Runs the runbooks of `docs/operations.md` verbatim.

use cairn_tests::{bins, walk};

#[test]
fn operations_runbooks_run_as_written() {
    let runbooks = walk::blocks(include_str!("../../../docs/operations.md"), 15);
    let programs = bins::cairn().parent().unwrap().to_owned();
    let path = format!("{}:{}", programs.display(), std::env::var("PATH").unwrap_or_default());
    // Stop the nodes that the runbooks start in the background.
    let cleanup = "trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT";
    let output = walk::run(&format!("{cleanup}\n{runbooks}"), &[("PATH", path)]).expect(0).text();
    let expected = [
        "node s3 has joined cluster",
        "n2 can be stopped now",
        "healthy",
        "The upgrade is finished",
        "draining s3 would move",
        "s3 is drained",
        "s3 was removed",
        "node s3 has joined cluster",
        "n2 would be removed",
        "n2 was removed",
        "1 of them with a copy on this node",
        "it is now the first node of the new cluster",
        "restored 1 segment",
        "its copies stay",
        "every version has a good copy",
        "the recovery has ended",
        "revision",
        "would restore 1 segment",
        "restored 1 segment",
        "the recovery has ended",
        "127.0.0.2:7426",
    ];
    let mut rest = output.as_str();
    for expected in expected {
        let at = rest.find(expected).unwrap_or_else(|| panic!("{expected:?} is missing or out of order: {output}"));
        rest = &rest[at + expected.len()..];
    }
}
