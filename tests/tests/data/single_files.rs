//! A single file comes back with the mode, owner and extended attributes of the version that is loaded.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, skipped};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::io::Errno;
use rustix::process::{Signal, geteuid};

static CLUSTER: Shared = Shared::new(3, 0);

fn file(cluster: &Cluster, name: &str, mode: u32) -> PathBuf {
    let path = cluster.scratch().join(format!("{name}-{mode:o}"));
    fs::write(&path, "same bytes").unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path
}

fn save(cluster: &Cluster, name: &str, path: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["save", name]).arg(path).args(more)).expect(0)
}

fn save_stream(cluster: &Cluster, name: &str, path: &Path) {
    let saved = cluster.command("n1", ["save", name, "-"]).stdin(File::open(path).unwrap()).output().unwrap();
    assert!(saved.status.success(), "{saved:?}");
}

fn load(cluster: &Cluster, name: &str, more: &[&str]) -> PathBuf {
    let out = cluster.scratch().join(format!("{name}-loaded"));
    Run::of(cluster.command("n2", ["load", name, "--force", "--out"]).arg(&out).args(more)).expect(0);
    out
}

fn mode_of(path: &Path) -> u32 {
    path.metadata().unwrap().mode() & 0o7777
}

fn owner_of(path: &Path) -> (u32, u32) {
    let there = path.metadata().unwrap();
    (there.uid(), there.gid())
}

#[test]
fn each_version_keeps_its_own_mode_without_set_id_bits() {
    let cluster = CLUSTER.get();
    for mode in [0o600, 0o6755, 0o664] {
        save(&cluster, "modes", &file(&cluster, "modes", mode), &["--keep", "4"]);
    }
    save(&cluster, "modes", &file(&cluster, "modes", 0o640), &["--move"]);
    for (version, mode) in [("1", 0o600), ("2", 0o755), ("3", 0o664), ("4", 0o640)] {
        assert_eq!(mode_of(&load(&cluster, "modes", &["--version", version])), mode, "version {version}");
    }
    for more in [["--range", "0:4"].as_slice(), &["--stale"], &["--on", "n3"]] {
        assert_eq!(mode_of(&load(&cluster, "modes", &[&["--version", "1"], more].concat())), 0o600, "{more:?}");
    }
    let mut link = cluster.command("n2", ["load", "modes", "--version", "1", "--link", "--out"]);
    let linked = Run::of(link.arg(cluster.scratch().join("modes-link"))).expect(0);
    assert!(linked.stderr.contains("like the node's copy, not 600"), "{linked:?}");
}

#[test]
fn version_from_a_stream_gets_the_default_mode() {
    let cluster = CLUSTER.get();
    let private = file(&cluster, "piped", 0o700);
    save(&cluster, "piped", &private, &[]);
    save_stream(&cluster, "piped", &private);
    let default = cluster.scratch().join("piped-default");
    fs::write(&default, "").unwrap();
    assert_eq!(mode_of(&load(&cluster, "piped", &[])), mode_of(&default));
}

#[test]
fn root_restores_the_saved_or_the_chosen_owner() {
    if !geteuid().is_root() {
        return skipped("only root can change owners");
    }
    let cluster = CLUSTER.get();
    let path = file(&cluster, "owned", 0o600);
    chown(&path, Some(54_321), Some(54_322)).unwrap();
    save(&cluster, "owned", &path, &[]);
    assert_eq!(owner_of(&load(&cluster, "owned", &[])), (54_321, 54_322));
    assert_eq!(owner_of(&load(&cluster, "owned", &["--owner", "54323"])), (54_323, 54_322));

    save_stream(&cluster, "owned", &path);
    assert_eq!(owner_of(&load(&cluster, "owned", &["--owner", "54323:54324"])), (54_323, 54_324));
}

#[test]
fn extended_attributes_and_the_acl_are_restored() {
    let cluster = CLUSTER.get();
    let path = file(&cluster, "marked", 0o600);
    // The owner may read and write, and user 54321 may read. Nobody else has access.
    let entries: [(u16, u16, u32); 5] = [(1, 6, !0), (2, 4, 54_321), (4, 0, !0), (0x10, 4, !0), (0x20, 0, !0)];
    let entry =
        |(tag, may, id): (u16, u16, u32)| [&tag.to_le_bytes()[..], &may.to_le_bytes(), &id.to_le_bytes()].concat();
    let acl = [2_u32.to_le_bytes().to_vec(), entries.map(entry).concat()].concat();
    let attributes = [("user.bytes", vec![0, 255, b'\n']), ("system.posix_acl_access", acl)];
    for (name, value) in &attributes {
        if let Err(error) = setxattr(&path, *name, value, XattrFlags::empty()) {
            return skipped(format_args!("cannot set {name}: {error}"));
        }
    }
    assert_eq!(save(&cluster, "marked", &path, &[]).stderr, "");
    let out = load(&cluster, "marked", &[]);
    for (name, value) in &attributes {
        let mut found = [0; 256];
        let length = getxattr(&out, *name, &mut found).unwrap();
        assert_eq!(&found[..length], value, "{name}");
    }

    // A file without a list does not get the default list of its directory.
    let shared = cluster.scratch().join("marked-shared");
    fs::create_dir(&shared).unwrap();
    setxattr(&shared, "system.posix_acl_default", &attributes[1].1, XattrFlags::empty()).unwrap();
    save(&cluster, "marked", &file(&cluster, "marked", 0o640), &[]);
    Run::of(cluster.command("n2", ["load", "marked", "--out"]).arg(shared.join("file"))).expect(0);
    assert_eq!(getxattr(shared.join("file"), attributes[1].0, &mut [0; 256]), Err(Errno::NODATA));
}

#[test]
fn change_of_the_mode_alone_reaches_the_standby() {
    let cluster = CLUSTER.get();
    let state = file(&cluster, "tightened", 0o664);
    let script = "trap 'exit 0' TERM; while sleep 0.05; do :; done";
    let flags = ["--every", "200ms", "--lease", "1m"];
    let mut agent = Agent::start(cluster.command("n1", words("tightened", &state, &flags, script)));
    agent.until("saved");
    let copy = cluster.scratch().join("tightened-standby");
    let mut standby = Agent::start(cluster.command("n2", words("tightened", &copy, &["--standby"], script)));
    standby.until("applied");
    assert_eq!(mode_of(&copy), 0o664);
    fs::set_permissions(&state, Permissions::from_mode(0o600)).unwrap();
    until("the standby has the new mode", || (mode_of(&copy) == 0o600).then_some(()));
    for agent in [standby, agent] {
        agent.signal(Signal::TERM);
        agent.end().expect(0);
    }
}
