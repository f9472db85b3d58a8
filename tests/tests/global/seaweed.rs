//! Global storage on SeaweedFS, an independent S3 server that verifies neither signed hashes nor checksum headers.

use cairn_tests::files;
use cairn_tests::store::{self, Seaweed, Tiered};
use cairn_tests::wait::until;

use crate::global::s3::{LARGE, SMALL, assert_loads, file, save};
use crate::global::s3_deviations::logged;

#[test]
fn versions_are_uploaded_loaded_swept_and_adopted_by_a_new_cluster() {
    let Some(weed) = Seaweed::start() else { return };
    let (url, env) = (weed.url(), weed.env());
    let tiered = Tiered { nodes: 1, settings: &[("global.sweep_every", "1s")], env: &env, ..Tiered::at(&url) };
    let mut old = tiered.start();
    store::until_reached(&old, "n1", 2);
    let versions = [("app/small", SMALL), ("app/large", LARGE), ("app/empty", 0), ("app/removed", 1)];
    let versions = versions.map(|(name, size)| (name, file(&old, name, size, 1)));
    for (name, file) in &versions {
        save(&old, name, file, &["--ack", "global"]).expect(0);
        assert_loads(&old, "n1", name, &["--from", "global"], file);
    }
    assert_eq!(logged(&old, "read back"), 0, "the ETags verify every upload");
    old.cairn("n1", ["rm", "app/removed", "--yes"]).expect(0);
    // The second line comes from a later pass, and so shows that the first object is gone.
    until("the sweep has begun", || (logged(&old, "deleting an object") > 0).then_some(()));
    old.cairn("n1", ["rm", "app/empty", "--yes"]).expect(0);
    until("the first object is deleted", || (logged(&old, "deleting an object") > 1).then_some(()));
    assert_eq!(logged(&old, "failed to delete"), 0);
    old.crash_all();

    let new = Tiered { storage: 0, ..tiered }.start();
    store::until_reached(&new, "n1", 1);
    new.cairn("n1", ["global", "adopt", "--yes"]).expect(0);
    for (name, file) in &versions[..2] {
        assert_loads(&new, "n1", name, &[], file);
    }
    new.cairn("n1", ["show", "app/removed"]).expect(3);
}

#[test]
fn bytes_that_are_damaged_in_transit_are_never_acknowledged() {
    let Some(weed) = Seaweed::start() else { return };
    let (url, env, wrong) = (weed.url(), weed.env(), weed.wrong_env());
    let mut cluster = Tiered { nodes: 1, env: &wrong, ..Tiered::at(&url) }.start();
    store::until_unhealthy(&cluster, "n1", "refuses access: 403 Forbidden: SignatureDoesNotMatch");
    cluster.set_env(env);
    cluster.crash_all_and_restart(1, 1);
    store::until_reached(&cluster, "n1", 2);
    let fragile = |size: u64| {
        let path = cluster.scratch().join(format!("fragile-{size}"));
        std::fs::write(&path, Seaweed::FRAGILE.repeat(usize::try_from(size).unwrap() / Seaweed::FRAGILE.len()))
            .unwrap();
        path
    };
    let sources = [fragile(SMALL), fragile(9 * files::BLOCK)];
    for (name, file) in ["once/small", "once/large"].into_iter().zip(&sources) {
        weed.damage(1);
        save(&cluster, name, file, &["--ack", "global"]).expect(0);
        assert_eq!(weed.damage(0), 0, "the proxy must have altered a byte");
        assert_loads(&cluster, "n1", name, &["--from", "global"], file);
    }
    weed.damage(u32::MAX);
    for (name, file) in ["always/small", "always/large"].into_iter().zip(&sources) {
        save(&cluster, name, file, &["--ack", "global"]).expect(7);
        cluster.cairn("n1", ["show", name]).expect(3);
    }
}
