//! After the loss of all nodes, a new cluster recovers from global storage, using either the manifests alone or a
//! metadata backup.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_tests::store::{self, Tiered};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, files, walk};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The first epoch of the second generation. The next claim gets the epoch after it.
const SECOND_GENERATION: u64 = 1 << 32;

/// The remains of a cluster that lost all its nodes: its global storage, and the source files for comparison.
struct LostCluster {
    dir: TempDir,
    /// Id of the lost cluster.
    id: String,
    /// The newest metadata revision that a client has seen.
    revision: u64,
    /// Name, version and source file of each archived file.
    archived: Vec<(&'static str, u64, PathBuf)>,
    /// Source directory of the archived tree.
    tree: PathBuf,
}

impl LostCluster {
    fn tier(&self) -> PathBuf {
        self.dir.path().join("tier")
    }

    /// Starts a new cluster on this global storage and waits until all nodes reach it.
    fn cluster(&self) -> Cluster {
        let cluster = Tiered::at(&store::url_of(&self.tier())).start();
        store::until_reached(&cluster, "n1", 4);
        cluster
    }
}

fn save(cluster: &Cluster, at: &str, name: &str, what: &Path, more: &[&str]) -> Value {
    Run::of(cluster.command(at, ["save", name]).args(more).arg(what)).expect(0).json()
}

fn cluster_id(cluster: &Cluster) -> String {
    let report = cluster.cairn("n1", ["cluster", "status"]).expect(0).json();
    report["cluster"].as_str().unwrap().to_owned()
}

/// Archives two file segments (one with two versions) and a tree, saves one more name without archiving it, then
/// destroys the cluster.
fn lose_a_cluster() -> LostCluster {
    let dir = tempfile::tempdir().unwrap();
    let (tier, kept) = (dir.path().join("tier"), dir.path().join("kept"));
    for folder in [&tier, &kept] {
        fs::create_dir(folder).unwrap();
    }
    let settings = [("global.backup_every", "500ms")];
    let cluster = Tiered { settings: &settings, ..Tiered::at(&store::url_of(&tier)) }.start();
    store::until_reached(&cluster, "n1", 4);

    let file = |name: &str, size: u64, seed: u64| files::random(&kept, name, size, seed);
    let (first, second) = (file("state-1", 300_000, 1), file("state-2", 3 * files::BLOCK + 7, 2));
    fs::set_permissions(&first, fs::Permissions::from_mode(0o600)).unwrap();
    let always = ["--archive", "always", "--keep", "3", "--label", "app=pg"];
    save(&cluster, "n1", "app/state", &first, &always);
    cluster.cairn("n1", ["pin", "app/state", "--version", "1"]).expect(0);
    cluster.cairn("n2", ["claim", "app/state"]).expect(0);
    save(&cluster, "n2", "app/state", &second, &always);
    let empty = file("empty", 0, 3);
    save(&cluster, "n3", "app/empty", &empty, &["--ack", "global"]);
    let tree = kept.join("tree");
    fs::create_dir_all(tree.join("below")).unwrap();
    files::random(&tree.join("below"), "leaf", 70_000, 4);
    save(&cluster, "n1", "app/tree", &tree, &[]);
    for (name, version) in [("app/state", 1), ("app/state", 2), ("app/empty", 1), ("app/tree", 1)] {
        store::until_archived(&cluster, "n1", name, version);
    }
    // This is the last change that a backup must include.
    save(&cluster, "n1", "app/alone", &first, &["--archive", "never"]);
    let (id, revision) = (cluster_id(&cluster), cluster.show("n1", "app/alone")["revision"].as_u64().unwrap());
    let backups = tier.join(&id).join("backups");
    until("a backup includes the last change", || {
        let newest = store::below(&backups).into_iter().next_back()?;
        newest.parse::<u64>().ok().filter(|backup| *backup >= revision)
    });
    let archived = vec![("app/state", 1, first), ("app/state", 2, second), ("app/empty", 1, empty)];
    LostCluster { dir, id, revision, archived, tree }
}

/// Asserts that every archived version loads with its metadata intact, in an epoch above all those of the lost
/// cluster.
fn assert_restored(cluster: &Cluster, lost: &LostCluster) {
    let out = cluster.scratch().join("out");
    for (name, version, expected) in &lost.archived {
        let version = version.to_string();
        let mut command = cluster.command("n3", ["load", *name, "--version", &version, "--force", "--out"]);
        let report = Run::of(command.arg(&out)).expect(0).json();
        files::same(&out, expected);
        assert_eq!(out.metadata().unwrap().permissions(), expected.metadata().unwrap().permissions(), "{name}");
        assert_eq!((&report["epoch"], &report["owner"]), (&json!(SECOND_GENERATION), &Value::Null), "{report}");
    }
    let folder = cluster.scratch().join("tree-out");
    Run::of(cluster.command("n2", ["load", "app/tree", "--force", "--out"]).arg(&folder)).expect(0);
    files::same(&folder.join("below/leaf"), &lost.tree.join("below/leaf"));
    let shown = cluster.show("n1", "app/state");
    assert_eq!(
        (&shown["epoch"], &shown["head"], &shown["owner"]),
        (&json!(SECOND_GENERATION), &json!(2), &Value::Null)
    );
    assert_eq!((&shown["labels"], &shown["archive"]), (&json!({ "app": "pg" }), &json!("always")), "{shown}");
    assert_eq!(cluster.show("n1", "app/tree")["kind"], "tree");
}

/// Ends the recovery, and asserts that the new cluster replicates and archives every version as its own.
fn finish_recovery(cluster: &Cluster, lost: &LostCluster) {
    let ended = cluster.cairn("n1", ["cluster", "recovery", "--end", "--yes"]).expect(0).json();
    assert_eq!((&ended["recovering"], &ended["phase"]), (&json!(false), &json!("over")), "{ended}");
    until("every version is fully replicated again", || {
        let report = cluster.cairn("n1", ["cluster", "repairs"]).expect(0).json();
        (report["versions_lacking"] == 0).then_some(())
    });
    let own = format!("{}/objects/", cluster_id(cluster));
    assert!(!own.starts_with(&lost.id), "the new cluster must have a new id");
    for (name, version, expected) in &lost.archived {
        let key = store::until_archived_as(cluster, "n1", name, *version, |key| key.starts_with(&own));
        files::same(&lost.tier().join(key), expected);
    }
    store::until_archived_as(cluster, "n1", "app/tree", 1, |key| key.starts_with(&own));
    store::until_healthy(cluster, "n1");

    let claimed = cluster.cairn("n2", ["claim", "app/state"]).expect(0).json();
    assert_eq!((&claimed["epoch"], &claimed["head"]), (&json!(SECOND_GENERATION + 1), &json!(2)), "{claimed}");
    let saved = save(cluster, "n2", "app/state", &lost.archived[0].2, &["--ack", "global", "--keep", "3"]);
    assert_eq!((&saved["version"], &saved["epoch"]), (&json!(3), &json!(SECOND_GENERATION + 1)), "{saved}");
    assert_eq!(saved["archived"], true, "{saved}");
}

#[test]
fn new_cluster_recovers_from_manifests_alone() {
    let lost = lose_a_cluster();
    fs::remove_dir_all(lost.tier().join(&lost.id).join("backups")).unwrap();
    let cluster = lost.cluster();
    let file = cluster.scratch().join("backup");
    let none = Run::of(cluster.command("n1", ["global", "backup"]).arg(&file));
    assert!(none.code != 0 && none.stderr.contains("no intact backup") && !file.exists(), "{none:?}");

    let others = || cluster.cairn("n1", ["global", "status"]).expect(0).json()["other_clusters"].as_u64();
    assert_eq!(until("the node has counted the other clusters", others), 1);
    let dry_run = cluster.cairn("n1", ["global", "adopt", "--dry-run"]).expect(0).json();
    assert_eq!((&dry_run["restored"], &dry_run["segments"]), (&json!(false), &json!(3)), "{dry_run}");
    assert_eq!(cluster.cairn("n1", ["ls"]).expect(0).json()["segments"], json!([]), "a dry run must change nothing");
    let report = cluster.cairn("n1", ["global", "adopt"]).expect(0).json();
    assert_eq!((&report["restored"], &report["segments"]), (&json!(true), &json!(3)), "{report}");
    assert_eq!(report["source"]["cluster"], lost.id, "{report}");
    assert_eq!(others(), None);
    // The command can be repeated, and accepts an explicit cluster id.
    cluster.cairn("n2", ["global", "adopt", "--yes", "--cluster", &lost.id]).expect(0);

    assert_restored(&cluster, &lost);
    let report = cluster.cairn("n1", ["cluster", "recovery"]).expect(0).json();
    assert_eq!((&report["recovering"], &report["versions_missing"]), (&json!(true), &json!(0)), "{report}");
    // The name that was never archived is unknown to the new cluster.
    cluster.cairn("n1", ["show", "app/alone"]).expect(3);
    finish_recovery(&cluster, &lost);
}

#[test]
fn running_cluster_keeps_an_adopted_object_until_its_heir_has_uploaded_its_own() {
    let tier = tempfile::tempdir().unwrap();
    let start = || {
        let settings = [("global.sweep_every", "500ms")];
        let cluster = Tiered { settings: &settings, ..Tiered::at(&store::url_of(tier.path())) }.start();
        store::until_reached(&cluster, "n1", 4);
        cluster
    };
    let former = start();
    let archive = |version: u64| {
        let file = files::random(&former.scratch(), &version.to_string(), 1000, version);
        save(&former, "n1", "app", &file, &["--ack", "global", "--keep", "1"]);
        (file, tier.path().join(store::until_archived(&former, "n1", "app", version)))
    };
    let until_swept = |object: &Path| until("the object is deleted", || (!object.exists()).then_some(()));
    let (first, adopted) = archive(1);
    let heir = start();
    heir.cairn("n1", ["global", "adopt", "--yes"]).expect(0);
    let (_, unheld) = archive(2);
    archive(3);
    until_swept(&unheld);
    let out = heir.scratch().join("out");
    Run::of(heir.command("n1", ["load", "app", "--out"]).arg(&out)).expect(0);
    files::same(&out, &first);
    heir.cairn("n1", ["cluster", "recovery", "--end", "--yes"]).expect(0);
    until_swept(&adopted);
}

#[test]
fn recovery_warns_of_versions_that_it_cannot_restore() {
    let lost = lose_a_cluster();
    let cluster = lost.cluster();
    let adopt = || cluster.cairn("n1", ["global", "adopt", "--dry-run"]).expect(0).stderr;
    assert!(!adopt().contains("damaged"));
    let manifests = lost.tier().join(&lost.id).join("manifests");
    let listed = Run::of(std::process::Command::new("find").arg(manifests).args(["-type", "f"])).text();
    let manifest = listed.lines().find(|path| !path.contains('#')).unwrap();
    fs::remove_file(manifest).unwrap();
    fs::write(manifest, "damaged").unwrap();
    assert!(adopt().contains("has 1 damaged version,"));
}

#[test]
fn new_cluster_recovers_from_a_backup_in_global_storage() {
    let lost = lose_a_cluster();
    let cluster = lost.cluster();
    let file = cluster.scratch().join("backup");
    let report = Run::of(cluster.command("n2", ["global", "backup"]).arg(&file)).expect(0).json();
    assert_eq!((&report["cluster"], &report["segments"]), (&json!(lost.id), &json!(4)), "{report}");
    assert!(report["revision"].as_u64() >= Some(lost.revision), "{report}");
    Run::of(cluster.command("n2", ["global", "backup"]).arg(&file)).expect(2);
    Run::of(cluster.command("n2", ["global", "backup", "--force"]).arg(&file)).expect(0);

    let report = Run::of(cluster.command("n1", ["meta", "restore", "--yes"]).arg(&file)).expect(0).json();
    assert_eq!((&report["restored"], &report["segments"]), (&json!(true), &json!(4)), "{report}");
    assert_restored(&cluster, &lost);
    let shown = cluster.show("n1", "app/state");
    assert_eq!(shown["versions"][0]["pinned"], true, "{shown}");
    // The backup also lists the version that was never archived and is now lost.
    let report = cluster.cairn("n1", ["cluster", "recovery"]).expect(0).json();
    assert_eq!(
        (&report["versions_missing"], &report["missing"][0]["name"]),
        (&json!(1), &json!("app/alone")),
        "{report}"
    );
    cluster.cairn("n1", ["load", "app/alone", "--timeout", "3s"]).expect(5);
    cluster.cairn("n1", ["rm", "app/alone", "--yes"]).expect(0);
    finish_recovery(&cluster, &lost);
}

#[test]
fn second_restore_starts_above_the_given_epoch() {
    let lost = Cluster::start(1, 0);
    save(&lost, "n1", "app", &files::random(&lost.scratch(), "state", 10, 1), &["--replicas", "0"]);
    let backup = lost.scratch().join("backup");
    Run::of(lost.command("n1", ["meta", "backup"]).arg(&backup)).expect(0);
    let cluster = Cluster::start(1, 0);
    let discarded = (SECOND_GENERATION + 7).to_string();
    Run::of(cluster.command("n1", ["meta", "restore", "--yes", "--above-epoch", &discarded]).arg(&backup)).expect(0);
    assert_eq!(cluster.show("n1", "app")["epoch"], 2 * SECOND_GENERATION);
}

#[test]
fn lost_cluster_is_restored_from_its_manifests() {
    let output = walk::run_installed(include_str!("recovery.sh"), &[]).expect(0).text();
    let expected = [
        "revision",
        "would restore 2 segments",
        "restored 2 segments",
        "every version has a good copy",
        "the recovery has ended",
        "claimed",
    ];
    walk::assert_in_order(&output, &expected);
}
