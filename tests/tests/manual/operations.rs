//! Rehearses the runbooks on a local cluster. `tests/runbooks.sh` runs them verbatim, on machines with the package.

use cairn_tests::walk;

#[test]
fn runbooks_work_on_a_local_cluster() {
    let output = walk::run_installed(include_str!("operations.sh"), &[]).expect(0).text();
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
    walk::assert_in_order(&output, &expected);
}
