//! Loading an SQLite database over an older one. SQLite must not apply the older database's sidecar files to it.

use std::fs;
use std::path::Path;

use cairn_tests::follower::Follower;
use cairn_tests::{Cluster, Run, Shared, files, killed};

static CLUSTER: Shared = Shared::new(1, 0);

const NEWER_ROWS: u32 = 500;

fn load(cluster: &Cluster, out: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["load", "db"]).args(more).arg("--out").arg(out))
}

fn save_newer(cluster: &Cluster) {
    let newer = files::sqlite(&tempfile::tempdir_in(cluster.scratch()).unwrap().keep(), "newer", NEWER_ROWS);
    Run::of(cluster.command("n1", ["save", "db", "--replicas", "0"]).arg(newer)).expect(0);
}

#[test]
fn leftover_wal_is_not_applied_to_a_newer_database() {
    let cluster = CLUSTER.alone();
    save_newer(&cluster);
    for is_orphan in [false, true] {
        let folder = cluster.scratch().join(format!("orphan-{is_orphan}"));
        fs::create_dir(&folder).unwrap();
        let out = folder.join("db");
        files::unfinished_sqlite(&out, 20);
        if is_orphan {
            fs::rename(&out, folder.join("moved-by-hand")).unwrap();
        }
        let stderr = load(&cluster, &out, if is_orphan { &[] } else { &["--force"] }).expect(0).stderr;
        assert_eq!(files::sqlite_check(&out), ("ok".into(), NEWER_ROWS));
        // A WAL without its database may belong to one that was renamed, so it is kept.
        let wal = folder.join("db.replaced-wal");
        assert_eq!((wal.exists(), stderr.contains(wal.to_str().unwrap())), (is_orphan, is_orphan), "{stderr}");
        if is_orphan {
            fs::rename(wal, folder.join("moved-by-hand-wal")).unwrap();
            assert_eq!(files::sqlite_check(&folder.join("moved-by-hand")), ("ok".into(), 20));
        } else {
            assert!(
                files::names(&folder).iter().all(|name| !name.contains("replaced")),
                "{:?}",
                files::names(&folder)
            );
        }
    }
}

#[test]
fn killed_load_leaves_one_intact_database() {
    const OLDER_ROWS: u32 = 20;
    let cluster = CLUSTER.alone();
    save_newer(&cluster);
    let folder = cluster.scratch().join("killed");
    let out = folder.join("db");
    fs::create_dir(&folder).unwrap();
    let prepare = || {
        fs::remove_dir_all(&folder).unwrap();
        fs::create_dir(&folder).unwrap();
        files::unfinished_sqlite(&out, OLDER_ROWS);
        let mut command = cluster.command("n1", ["load", "db", "--force", "--out"]);
        command.arg(&out);
        command
    };
    killed::at_every_step(prepare, |is_killed| {
        // The path holds nothing, the older database with its WAL, or the newer one without it.
        let found = out.exists().then(|| files::sqlite_check(&out));
        let older = || files::sqlite_check(&folder.join("db.replaced"));
        match found {
            Some((check, rows)) => {
                assert!(check == "ok" && [OLDER_ROWS, NEWER_ROWS].contains(&rows), "{check}, {rows}")
            }
            None => assert_eq!(older(), ("ok".into(), OLDER_ROWS)),
        }
        if !is_killed {
            assert_eq!(files::sqlite_check(&out), ("ok".into(), NEWER_ROWS));
        }
    });
}

#[test]
fn follower_replaces_a_database_together_with_its_wal() {
    let cluster = CLUSTER.alone();
    save_newer(&cluster);
    let out = cluster.scratch().join("followed");
    files::unfinished_sqlite(&out, 20);
    let mut follow = cluster.command("n1", ["follow", "db", "--force", "--out"]);
    follow.arg(&out);
    Follower::start(follow).next();
    assert_eq!(files::sqlite_check(&out), ("ok".into(), NEWER_ROWS));
}
