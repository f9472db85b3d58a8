//! Loads and agents in the surroundings of a container or a systemd unit: overlayfs, mount points and hidden processes.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::{self, Agent};
use cairn_tests::confined::{Namespace, wrapped};
use cairn_tests::follower::Follower;
use cairn_tests::{Cluster, Run, Shared, files, killed, skipped};

static CLUSTER: Shared = Shared::new(1, 0);

/// Runs a command as root without its privileges.
const UNPRIVILEGED: [&str; 3] = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"];

/// Creates the directory of a test, and saves a directory with the file `new` under the same name.
fn prepare(cluster: &Cluster, name: &str) -> PathBuf {
    let home = cluster.scratch().join(name);
    fs::create_dir_all(home.join("saved")).unwrap();
    fs::write(home.join("saved/new"), "new").unwrap();
    Run::of(cluster.command("n1", ["save", name, "--replicas", "0"]).arg(home.join("saved"))).expect(0);
    home
}

fn load(cluster: &Cluster, name: &str, out: &Path) -> Command {
    let mut command = cluster.command("n1", ["load", name, "--force", "--out"]);
    command.arg(out);
    command
}

/// Puts the directory `state` into the image in `home`.
fn fill_image(home: &Path) -> PathBuf {
    let state = home.join("image/state");
    fs::create_dir_all(state.join("inner")).unwrap();
    fs::write(state.join("inner/notes"), "mine").unwrap();
    symlink("inner/notes", state.join("link")).unwrap();
    fs::set_permissions(state.join("inner"), fs::Permissions::from_mode(0o750)).unwrap();
    state
}

/// Mounts the image in `home` under a new writable layer. Returns the namespace and the path of `state` in it.
fn container(home: &Path) -> Option<(Namespace, PathBuf)> {
    let setup = "mkdir -p layer root
        mount -t tmpfs tmpfs layer
        mkdir layer/upper layer/work
        mount -t overlay -o lowerdir=image,upperdir=layer/upper,workdir=layer/work,redirect_dir=off overlay root";
    let namespace = Namespace::of_mounts(home, setup)?;
    let state = home.join("root/state");
    let refused = fs::rename(namespace.path(&state), namespace.path(&home.join("root/other"))).unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::CrossesDevices);
    Some((namespace, state))
}

/// Asserts that `state` is the saved version, and that the directory of the image lies beside it.
#[track_caller]
fn assert_replaced(namespace: &Namespace, state: &Path) {
    let kept = namespace.path(&state.with_extension("replaced"));
    assert_eq!(files::names(&namespace.path(state)), ["new"]);
    assert_eq!(fs::read_to_string(kept.join("link")).unwrap(), "mine");
    assert!(kept.join("link").is_symlink());
    assert_eq!(fs::metadata(kept.join("inner")).unwrap().mode() & 0o777, 0o750);
}

#[test]
fn load_follow_and_run_replace_a_directory_of_the_image() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "image");
    fill_image(&home);

    let Some((namespace, state)) = container(&home) else { return };
    let loaded = Run::of(&mut namespace.enter(&load(&cluster, "image", &state))).expect(0);
    assert!(loaded.stderr.contains("is kept at"), "{loaded:?}");
    assert_replaced(&namespace, &state);
    assert_eq!(files::names(&namespace.path(&home.join("root"))), ["state", "state.replaced"]);

    let (namespace, state) = container(&home).unwrap();
    let mut follow = cluster.command("n1", ["follow", "image", "--force", "--out"]);
    let follower = Follower::start(namespace.enter(follow.arg(&state)));
    follower.until(1);
    assert_replaced(&namespace, &state);

    let (namespace, state) = container(&home).unwrap();
    let run = cluster.command("n1", agent::words("image", &state, &["--replicas", "0", "--lease", "1m"], "true"));
    Agent::start(namespace.enter(&run)).end().expect(0);
    assert_replaced(&namespace, &state);
}

#[test]
fn version_that_was_loaded_into_the_image_is_not_kept() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "baked");
    fs::create_dir(home.join("image")).unwrap();
    Run::of(&mut load(&cluster, "baked", &home.join("image/state"))).expect(0);
    let Some((namespace, state)) = container(&home) else { return };
    Run::of(&mut namespace.enter(&load(&cluster, "baked", &state))).expect(0);
    assert_eq!(files::names(&namespace.path(&home.join("root"))), ["state"]);
}

#[test]
fn files_of_another_user_are_copied_and_an_unwritable_directory_stays_untouched() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "foreign");
    let image = fill_image(&home);
    if container(&home).is_none() {
        return;
    }
    let unprivileged = |state: &Path| wrapped(&UNPRIVILEGED, &load(&cluster, "foreign", state));

    chown(image.join("inner/notes"), Some(4711), Some(4711)).unwrap();
    let (namespace, state) = container(&home).unwrap();
    Run::of(&mut namespace.enter(&unprivileged(&state))).expect(0);
    assert_replaced(&namespace, &state);

    for (owner, mode) in [(0, 0o550), (4711, 0o755)] {
        chown(image.join("inner"), Some(owner), None).unwrap();
        fs::set_permissions(image.join("inner"), fs::Permissions::from_mode(mode)).unwrap();
        let (namespace, state) = container(&home).unwrap();
        let error = Run::of(&mut namespace.enter(&unprivileged(&state))).expect(1).error();
        assert!(error["message"].as_str().unwrap().contains("Permission denied"), "{error}");
        assert_eq!(fs::read_to_string(namespace.path(&state.join("link"))).unwrap(), "mine");
        assert_eq!(files::names(&namespace.path(&home.join("root"))), ["state"]);
    }
}

#[test]
fn directory_of_the_image_stays_complete_if_the_load_is_killed() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "killed");
    fill_image(&home);
    let Some(first) = container(&home) else { return };
    let current = std::cell::RefCell::new(first);
    let restart = || {
        current.replace(container(&home).unwrap());
        let (namespace, state) = &*current.borrow();
        namespace.enter(&load(&cluster, "killed", state))
    };
    killed::at_every_step(restart, |_| {
        let (namespace, state) = &*current.borrow();
        // The link leads to the only other file.
        let is_complete = |folder: &Path| namespace.path(&folder.join("link")).exists();
        assert!(is_complete(state) || is_complete(&state.with_extension("replaced")));
        let is_partial =
            namespace.path(state).exists() && !is_complete(state) && !namespace.path(&state.join("new")).exists();
        assert!(!is_partial || namespace.path(&state.with_file_name(".state.cairn-torn")).exists());
    });
}

#[test]
fn half_removed_directory_is_not_saved_until_a_load_replaces_it() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "torn");
    fill_image(&home);
    let Some((namespace, state)) = container(&home) else { return };
    // The file can be copied, but only its owner can remove it from a sticky directory.
    let inner = namespace.path(&state.join("inner"));
    fs::set_permissions(&inner, fs::Permissions::from_mode(0o1777)).unwrap();
    for path in [inner.join("notes"), inner] {
        chown(path, Some(4711), Some(4711)).unwrap();
    }
    Run::of(&mut namespace.enter(&wrapped(&UNPRIVILEGED, &load(&cluster, "torn", &state)))).expect(1);

    let mut save = cluster.command("n1", ["save", "torn", "--replicas", "0"]);
    save.arg(&state);
    let refused = Run::of(&mut namespace.enter(&save)).expect(1);
    assert!(refused.stderr.contains("is incomplete"), "{refused:?}");
    Run::of(&mut namespace.enter(&load(&cluster, "torn", &state))).expect(0);
    Run::of(&mut namespace.enter(&save)).expect(0);
}

#[test]
fn mount_point_is_refused_with_a_hint_and_a_path_inside_it_works() {
    let cluster = CLUSTER.get();
    let home = prepare(&cluster, "volume");
    let Some(namespace) = Namespace::of_mounts(&home, "mkdir volume; mount -t tmpfs tmpfs volume") else { return };
    let volume = home.join("volume");
    let mut follow = cluster.command("n1", ["follow", "volume", "--force", "--out"]);
    follow.arg(&volume);
    let run = cluster.command("n1", agent::words("volume", &volume, &[], "true"));
    for command in [load(&cluster, "volume", &volume), follow, run] {
        let error = Agent::start(namespace.enter(&command)).end().expect(1).error();
        assert!(error["message"].as_str().unwrap().contains("a file system is mounted at"), "{error}");
        assert!(error["hint"].as_str().unwrap().contains("inside it"), "{error}");
    }
    Run::of(&mut namespace.enter(&load(&cluster, "volume", &volume.join("state")))).expect(0);
    assert_eq!(files::names(&namespace.path(&volume.join("state"))), ["new"]);
}

#[test]
fn agent_kills_descendants_that_proc_hides() {
    // Group 0 would see all processes. The namespace of process ids keeps old kernels from sharing the options.
    const HIDE: &str = "mount -t proc -o hidepid=2,gid=4711 proc /proc && exec \"$@\"";
    const CONFINED: [&str; 8] = ["unshare", "--mount", "--pid", "--kill-child", "sh", "-c", HIDE, "sh"];
    let confined = |command: &Command| wrapped(&CONFINED, &wrapped(&UNPRIVILEGED, command));
    let lists_children = Path::new("/proc/thread-self/children").exists();
    if !lists_children || !confined(&Command::new("true")).status().is_ok_and(|status| status.success()) {
        return skipped("cannot hide processes (needs root, util-linux and CONFIG_PROC_CHILDREN)");
    }
    let cluster = CLUSTER.get();
    let home = cluster.scratch().join("hidden");
    fs::create_dir(&home).unwrap();
    // A process is not dumpable if its user cannot read its program.
    let script = r#"
        cd "$(dirname "$CAIRN_STATE")"
        install -m 0111 /bin/sh sh
        install -m 0111 /bin/sleep sleep
        setsid ./sh -c './sleep 1000 & echo $! > inner; wait' &
        until [ -s inner ] && [ ! -e "/proc/$(cat inner)/stat" ]; do sleep 0.05; done
        kill -0 $! "$(cat inner)" && [ ! -e /proc/$!/stat ] && echo hidden
    "#;
    let state = home.join("state");
    let run = cluster.command("n1", agent::words("hidden", &state, &["--replicas", "0", "--lease", "1m"], script));
    let ended = Agent::start(confined(&run)).end().expect(1);
    assert_eq!(ended.text(), "hidden");
    assert!(ended.stderr.contains("behind, which"), "{ended:?}");
}
