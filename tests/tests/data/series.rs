//! A name that is patched as fast as the cluster commits.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;
use std::thread;

use cairn_client::{Client, Patch, SaveOptions, Saved, Source};
use cairn_tests::follower::Follower;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, bins, files, store};

use crate::data::holes::load;

const SIZE: u64 = 200_000;
const MODE: u32 = 0o640;

/// An application on n1.
struct Writer {
    runtime: tokio::runtime::Runtime,
    client: Client,
    newest: Saved,
}

impl Writer {
    fn begin(cluster: &Cluster) -> Self {
        let file = files::random(&cluster.scratch(), "state", SIZE, 1);
        fs::set_permissions(&file, Permissions::from_mode(MODE)).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let client = Client::new([cluster.node("n1").endpoint]);
        let newest = runtime.block_on(client.save("state", &file)).unwrap();
        Self { runtime, client, newest }
    }

    fn save(&mut self) {
        let digest = self.newest.digest();
        let patch = Patch::new(digest, SIZE).write(u64::from(digest.as_bytes()[0]) * 700, digest.as_bytes());
        let options = SaveOptions::new().epoch(self.newest.epoch()).if_version(self.newest.version());
        self.newest = self.runtime.block_on(self.client.save_with("state", Source::patch(patch), options)).unwrap();
    }

    /// Saves without a rest while another thread runs `check`.
    fn save_during(&mut self, check: impl FnOnce() + Send) {
        thread::scope(|scope| {
            let checking = scope.spawn(check);
            while !checking.is_finished() {
                self.save();
            }
        });
    }
}

#[test]
fn loads_followers_and_uploads_skip_to_the_newest_of_frequent_versions() {
    let cluster = store::with_folder(4, 0, &["n1", "n2", "n3", "n4"], &[]);
    let mut writer = Writer::begin(&cluster);
    let followed = cluster.scratch().join("followed");
    let mut follow = cluster.command("n4", ["follow", "state", "--out"]);
    follow.arg(&followed);
    let follower = Follower::start(follow);
    (0..100).for_each(|_| writer.save());
    writer.save_during(|| {
        for node in ["n1", "n2", "n3", "n4"] {
            let (out, loaded) = load(&cluster, node, "state", &[]);
            assert_eq!(loaded["digest"], files::digest(&out));
            assert_eq!(fs::metadata(out).unwrap().permissions().mode() & 0o777, MODE);
        }
        until("one of the frequent versions is archived", || {
            let shown = cluster.show("n1", "state");
            let mut versions = shown["versions"].as_array().unwrap().iter();
            versions.find(|it| it["version"].as_u64() > Some(100) && it["global"].is_object()).map(drop)
        });
    });
    follower.until(cluster.show("n1", "state")["head"].as_u64().unwrap());
    assert_eq!(files::digest(&followed), writer.newest.digest().to_string());

    (0..40).for_each(|_| writer.save());
    cluster.kill("n1");
    let cairnd = |args: &[&str]| {
        Run::of(Command::new(bins::cairnd()).args(args).arg("--dir").arg(cluster.node("n1").dir)).expect(0);
    };
    cairnd(&["fsck"]);
    let exported = cluster.scratch().join("exported");
    cairnd(&["export", "state", "--out", exported.to_str().unwrap()]);
    assert_eq!(files::digest(&exported), writer.newest.digest().to_string());
}
