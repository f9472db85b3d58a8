//! The owners and extended attributes of a saved directory, and the choice of its entries.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_client::{Client, ErrorKind, LoadOptions, SaveOptions};
use cairn_tests::agent::{Agent, words};
use cairn_tests::follower::Follower;
use cairn_tests::run::cairn_by;
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, files, released, skipped};
use rustix::fs::{XattrFlags, getxattr, setxattr};
use rustix::process::{Signal, geteuid};

static CLUSTER: Shared = Shared::new(3, 0);

/// A user and a group that have no name.
const SAVED: (u32, u32) = (54_321, 54_322);
const CHOSEN: (u32, u32) = (54_323, 54_324);
const CHOSEN_FLAG: [&str; 2] = ["--owner", "54323:54324"];

fn is_root() -> bool {
    if !geteuid().is_root() {
        skipped("only root can change owners");
    }
    geteuid().is_root()
}

fn owner_of(path: &Path) -> (u32, u32) {
    let there = path.symlink_metadata().unwrap();
    (there.uid(), there.gid())
}

/// Creates the directory `name` with the file `in/data`.
fn folder(cluster: &Cluster, name: &str) -> PathBuf {
    let root = cluster.scratch().join(name);
    fs::create_dir_all(root.join("in")).unwrap();
    fs::write(root.join("in/data"), "data").unwrap();
    root
}

/// Saves a [`folder`] that has another owner and an extended attribute. Returns its digest, or `None` if the test is
/// skipped.
fn save_marked(cluster: &Cluster, name: &str) -> Option<serde_json::Value> {
    let root = is_root().then(|| folder(cluster, name))?;
    for path in [root.join("in/data"), root.join("in"), root.clone()] {
        chown(&path, Some(SAVED.0), Some(SAVED.1)).unwrap();
        let set = setxattr(&path, "user.colour", b"red", XattrFlags::empty());
        set.map_err(|error| skipped(format_args!("cannot set extended attributes: {error}"))).ok()?;
    }
    Some(save(cluster, name, &root, &[]).expect(0).json()["digest"].clone())
}

#[track_caller]
fn assert_marked(root: &Path, owner: (u32, u32)) {
    for path in [root.join("in/data"), root.join("in"), root.to_owned()] {
        let mut value = [0; 3];
        assert_eq!(getxattr(&path, "user.colour", &mut value), Ok(3), "{path:?}");
        assert_eq!((owner_of(&path), &value), (owner, b"red"), "{path:?}");
    }
}

fn save(cluster: &Cluster, name: &str, root: &Path, more: &[&str]) -> Run {
    Run::of(cluster.command("n1", ["save", name]).arg(root).args(more))
}

/// Loads `name` on n2, to a path that ends with `end`.
fn load(cluster: &Cluster, name: &str, end: &str, more: &[&str]) -> (Run, PathBuf) {
    let out = cluster.scratch().join(format!("{name}-{end}"));
    (Run::of(cluster.command("n2", ["load", name, "--out"]).arg(&out).args(more)), out)
}

#[test]
fn load_and_follow_restore_the_saved_or_the_chosen_owner() {
    let cluster = CLUSTER.get();
    let Some(digest) = save_marked(&cluster, "owned") else { return };
    let (run, out) = load(&cluster, "owned", "saved", &[]);
    assert_eq!(run.expect(0).stderr, "");
    assert_marked(&out, SAVED);
    assert_eq!(save(&cluster, "owned-again", &out, &[]).expect(0).json()["digest"], digest);

    let (run, out) = load(&cluster, "owned", "chosen", &CHOSEN_FLAG);
    run.expect(0);
    assert_marked(&out, CHOSEN);

    let out = cluster.scratch().join("owned-followed");
    let mut follow = cluster.command("n3", ["follow", "owned", "--out"]);
    follow.arg(&out).args(CHOSEN_FLAG);
    Follower::start(follow).until(1);
    assert_marked(&out, CHOSEN);

    let (run, out) = load(&cluster, "owned", "unknown", &["--owner", "no such user", "--claim"]);
    assert!(run.expect(2).stderr.contains("has no user") && !out.exists());
    assert_eq!(cluster.show("n1", "owned")["owner"], "n1");
}

#[test]
fn load_warns_if_the_file_system_has_no_extended_attributes() {
    let cluster = CLUSTER.get();
    let Some(_) = save_marked(&cluster, "plain") else { return };
    let place = cluster.scratch().join("plain-ramfs");
    fs::create_dir(&place).unwrap();
    let in_ramfs = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &format!("mount -t ramfs none \"$0\" && cd \"$0\" && {script}")]);
        command.arg(&place);
        command
    };
    if !in_ramfs("true").output().is_ok_and(|output| output.status.success()) {
        return skipped("cannot mount a ramfs");
    }
    let cairn = cluster.command("n1", [""; 0]);
    let mut both = in_ramfs(r#""$@" load plain --out out >&2 && "$@" save plain out >&2 && cat out/in/data"#);
    let run = Run::of(both.arg(cairn.get_program()).args(cairn.get_args())).expect(0);
    assert_eq!(run.text(), "data");
    assert!(run.stderr.contains("cannot restore the extended attributes or ACLs of out/in and 2 more"), "{run:?}");
}

#[test]
fn release_0_1_0_and_this_one_load_each_others_directories() {
    let Some(old) = released::V0_1_0.program("cairn") else { return };
    let cluster = CLUSTER.get();
    let Some(_) = save_marked(&cluster, "new") else { return };
    let socket = format!("unix:{}", cluster.node("n1").dir.join("cairnd.sock").display());
    let out = cluster.scratch().join("new-by-old");
    Run::of(cairn_by(&old, &socket, ["load", "new", "--out"]).arg(&out)).expect(0);
    assert_eq!(fs::read(out.join("in/data")).unwrap(), b"data");

    Run::of(cairn_by(&old, &socket, ["save", "old"]).arg(cluster.scratch().join("new"))).expect(0);
    let (run, out) = load(&cluster, "old", "by-new", &[]);
    run.expect(0);
    assert_eq!((fs::read(out.join("in/data")).unwrap(), owner_of(&out).0), (b"data".to_vec(), 0));
}

#[test]
fn busybox_and_gnu_tar_extract_a_directory_with_its_owners() {
    let cluster = CLUSTER.get();
    let Some(_) = save_marked(&cluster, "for-tar") else { return };
    let root = cluster.scratch().join("for-tar");
    let long = "n".repeat(200);
    fs::write(root.join(&long), "long").unwrap();
    symlink(&long, root.join("link")).unwrap();
    fs::hard_link(root.join(&long), root.join("second")).unwrap();
    save(&cluster, "for-tar", &root, &[]).expect(0);
    let stream = cluster.scratch().join("for-tar.tar");
    fs::write(&stream, cluster.cairn("n2", ["load", "for-tar", "--out", "-"]).expect(0).stdout).unwrap();
    for tar in [&["tar"][..], &["busybox", "tar"]] {
        let out = cluster.scratch().join(format!("for-{}-back", tar[0]));
        fs::create_dir(&out).unwrap();
        let Ok(output) = Command::new(tar[0]).args(&tar[1..]).arg("-xf").arg(&stream).current_dir(&out).output()
        else {
            skipped(format_args!("{} is not installed", tar[0]));
            continue;
        };
        Run::from(output).expect(0);
        assert_eq!(files::names(&out), files::names(&root), "{tar:?}");
        for (name, text) in [("in/data", "data"), ("link", "long"), ("second", "long")] {
            assert_eq!(fs::read_to_string(out.join(name)).unwrap(), text, "{tar:?}");
        }
        assert_eq!(owner_of(&out.join("in/data")), SAVED, "{tar:?}");
    }
}

#[test]
fn busybox_does_not_extract_a_sparse_file_wrongly() {
    let cluster = CLUSTER.get();
    let (root, out) = (folder(&cluster, "holes"), folder(&cluster, "holes-back"));
    fs::File::create(root.join("sparse")).unwrap().set_len(1 << 20).unwrap();
    save(&cluster, "holes", &root, &[]).expect(0);
    let stream = cluster.scratch().join("holes.tar");
    fs::write(&stream, cluster.cairn("n2", ["load", "holes", "--out", "-"]).expect(0).stdout).unwrap();
    let Ok(output) = Command::new("busybox").args(["tar", "-xf"]).arg(&stream).current_dir(&out).output() else {
        return skipped("busybox is not installed");
    };
    let extracted = fs::read(out.join("sparse")).ok();
    assert!(extracted == output.status.success().then(|| vec![0; 1 << 20]), "{output:?}");
}

#[test]
fn save_skips_sockets_and_excluded_files_and_follows_links_on_request() {
    let cluster = CLUSTER.get();
    let root = folder(&cluster, "chosen");
    fs::write(cluster.scratch().join("blob"), "bytes").unwrap();
    symlink("../blob", root.join("weights")).unwrap();
    fs::write(root.join("app.pid"), "7").unwrap();
    let _socket = UnixListener::bind(root.join("control")).unwrap();
    let warning = save(&cluster, "chosen", &root, &[]).expect(0).stderr;
    assert!(warning.starts_with("warning: ") && warning.contains("\"weights\""), "{warning}");

    let flags = ["--dereference", "--exclude", "*.pid", "--exclude", "in/data"];
    assert_eq!(save(&cluster, "chosen", &root, &flags).expect(0).stderr, "");
    let (run, out) = load(&cluster, "chosen", "back", &[]);
    run.expect(0);
    assert_eq!(files::names(&out), ["in", "weights"]);
    assert!(!out.join("in/data").exists() && !out.join("weights").is_symlink());
    assert_eq!(fs::read(out.join("weights")).unwrap(), b"bytes");
    save(&cluster, "chosen", &root, &["--exclude", "../x"]).expect(2);
}

#[tokio::test]
async fn library_selects_entries_and_chooses_the_owner() {
    let cluster = CLUSTER.get();
    let client = Client::new([cluster.node("n1").endpoint]);
    let (root, out) = (folder(&cluster, "library"), cluster.scratch().join("library-back"));
    symlink(root.join("in/data"), root.join("absolute")).unwrap();
    let saved = client.save("library", &root).await.unwrap();
    assert!(matches!(saved.warnings(), [only] if only.contains("\"absolute\"")), "{saved:?}");
    let options = SaveOptions::new().exclude("in/").dereference();
    assert_eq!(client.save_with("library", &root, options).await.unwrap().warnings(), [""; 0]);
    let wrong = client.save_with("library", &root, SaveOptions::new().exclude("[")).await;
    assert_eq!(wrong.unwrap_err().kind(), ErrorKind::Invalid);

    let user = if geteuid().is_root() { CHOSEN.0 } else { geteuid().as_raw() };
    client.load_with("library", &out, LoadOptions::new().file_owner(user.to_string())).await.unwrap();
    assert_eq!((files::names(&out), owner_of(&out.join("absolute")).0), (vec!["absolute".to_owned()], user));
    assert!(!out.join("absolute").is_symlink());
}

#[test]
fn agent_saves_while_an_excluded_log_is_open_and_grows() {
    let cluster = CLUSTER.get();
    let state = cluster.scratch().join("logging/");
    let script = r#"trap 'exit 0' TERM; cd "$CAIRN_STATE"; exec 3>> app.log; echo one > data
        while echo line >&3; do sleep 0.01; done"#;
    let mut agent = Agent::start(cluster.command(
        "n1",
        words("logging", &state, &["--every", "200ms", "--lease", "1m", "--exclude", "*.log"], script),
    ));
    agent.until("saved");
    let out = until("the data is saved", || {
        let (run, out) = load(&cluster, "logging", "back", &["--force"]);
        (run.code == 0 && fs::read(out.join("data")).is_ok_and(|data| data == b"one\n")).then_some(out)
    });
    assert_eq!(files::names(&out), ["data"]);
    agent.signal(Signal::TERM);
    agent.end().expect(0);
}

#[test]
fn agent_gives_a_new_state_directory_to_the_chosen_owner() {
    if !is_root() {
        return;
    }
    let cluster = CLUSTER.get();
    let state = cluster.scratch().join("first/");
    cluster.cairn("n1", words("first", &state, &[&CHOSEN_FLAG[..], &["--lease", "1m"]].concat(), "true")).expect(0);
    assert_eq!(owner_of(&state), CHOSEN);
}

#[test]
fn restarted_standby_recognises_its_copy_although_the_owner_differs() {
    let cluster = CLUSTER.get();
    let Some(_) = save_marked(&cluster, "standing") else { return };
    cluster.cairn("n1", ["claim", "standing", "--lease", "1h"]).expect(0);
    let place = cluster.scratch().join("standing-n2");
    fs::create_dir(&place).unwrap();
    let (state, flags) = (place.join("state"), [&CHOSEN_FLAG[..], &["--standby"]].concat());
    for _ in 0..2 {
        let mut agent = Agent::start(cluster.command("n2", words("standing", &state, &flags, "true")));
        agent.until("applied");
        until("the marker names the version", || {
            fs::read_to_string(place.join(".state.cairn")).ok().filter(|mark| mark.contains(r#""digest":["#))
        });
        agent.signal(Signal::TERM);
        agent.end().expect(0);
        assert_marked(&state, CHOSEN);
    }
    assert!(!place.join("state.replaced").exists());
}
