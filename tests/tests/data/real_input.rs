//! Real files are restored bit for bit and still work with the programs that use them.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::files::BLOCK;
use cairn_tests::{Cluster, Run, Shared, bins, files};

static CLUSTER: Shared = Shared::new(3, 1);

/// Saves a file through n1, loads it into a new file on another node, compares the two and returns the new file.
fn round_trip(cluster: &Cluster, name: &str, file: &Path) -> PathBuf {
    let saved = cluster.cairn("n1", ["save".as_ref(), name.as_ref(), file.as_os_str()]).expect(0).json();
    // Compare with a BLAKE3 hash that is computed independently.
    assert_eq!(saved["digest"], files::digest(file), "{name}");
    assert_eq!(saved["size"], fs::metadata(file).unwrap().len(), "{name}");
    let elsewhere = if saved["replicas"].to_string().contains("n2") { "n3" } else { "n2" };
    let out = cluster.scratch().join(format!("{name}-back"));
    let mut command = cluster.command(elsewhere, ["load", name, "--out"]);
    let loaded = Run::of(command.arg(&out)).expect(0).json();
    assert_eq!((&loaded["digest"], &loaded["size"]), (&saved["digest"], &saved["size"]), "{name}");
    files::same(Path::new(loaded["path"].as_str().unwrap()), file);
    files::same(&out, file);
    out
}

#[test]
fn restored_sqlite_database_passes_its_integrity_check() {
    let cluster = CLUSTER.get();
    let database = files::sqlite(&cluster.scratch(), "accounts.db", 200_000);
    let back = round_trip(&cluster, "accounts", &database);
    assert_eq!(files::sqlite_check(&back), ("ok".into(), 200_000));
    let sum = |path: &Path| -> i64 {
        let db = rusqlite::Connection::open(path).unwrap();
        db.query_row("SELECT sum(balance * id) FROM account", [], |row| row.get(0)).unwrap()
    };
    assert_eq!(sum(&back), sum(&database));
}

#[test]
fn restored_executable_runs() {
    let cluster = CLUSTER.get();
    for (name, program) in [("cairnd", bins::cairnd()), ("cairn", bins::cairn())] {
        let back = round_trip(&cluster, name, &program);
        fs::set_permissions(&back, fs::Permissions::from_mode(0o755)).unwrap();
        let version = |path: &Path| Run::of(Command::new(path).arg("--version")).expect(0).text();
        assert_eq!(version(&back), version(&program));
        assert!(version(&back).starts_with(name));
    }
}

#[test]
fn sizes_around_block_boundaries_round_trip() {
    let cluster = CLUSTER.get();
    for size in [0, 1, BLOCK - 1, BLOCK, BLOCK + 1, 2 * BLOCK, 7 * BLOCK + 4095] {
        let name = format!("size-{size}");
        round_trip(&cluster, &name, &files::random(&cluster.scratch(), &name, size, size));
    }
}

#[test]
fn large_file_round_trips() {
    let cluster = CLUSTER.get();
    round_trip(&cluster, "large", &files::random(&cluster.scratch(), "large", 256 * BLOCK, 3));
}

#[test]
fn sparse_file_and_file_of_zeros_load_as_the_same_bytes() {
    let cluster = CLUSTER.get();
    let (holes, zeros) = (cluster.scratch().join("holes"), cluster.scratch().join("zeros"));
    fs::File::create(&holes).unwrap().set_len(3 * BLOCK + 5).unwrap();
    fs::write(&zeros, vec![0; usize::try_from(3 * BLOCK + 5).unwrap()]).unwrap();
    files::same(&round_trip(&cluster, "holes", &holes), &round_trip(&cluster, "zeros", &zeros));
}
