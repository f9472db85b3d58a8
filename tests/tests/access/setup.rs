//! Setting up a closed cluster on machines that share no keys, and on a machine with several users.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_tests::cluster::gone;
use cairn_tests::wait::until;
use cairn_tests::{Run, bins, ports, run, skipped, tied};
use serde_json::Value;

use super::machine::Machine;
use super::user::User;
use super::{DENIED, NO_KEY, OTHER_CLUSTER, assert_denied, key_states, until_key_states};

/// Asserts that a save on `first` is replicated to `second`, and that both refuse callers without a key.
#[track_caller]
fn assert_closed_pair(first: &Machine, second: &Machine) {
    let user = User::issued(second.cairn("key new web"));
    user.run(&first.rpc, "save app/state state --replicas 1").expect(0);
    user.assert_loads(&second.rpc, "app/state", &user.path("state"));
    for machine in [first, second] {
        assert_denied(&User::keyless().run(&machine.rpc, "ls"), NO_KEY);
    }
    assert_eq!(first.cairn("cluster status").expect(0).json()["nodes"], 2);
}

#[test]
fn invitation_admits_one_node_which_may_repeat_its_join() {
    let n1 = Machine::new("n1", &[]).found();
    let [mut n2, n3] = ["n2", "n3"].map(|name| Machine::new(name, &[]));
    assert_denied(&n2.cairnd(&format!("join --seed {}", n1.rpc)), NO_KEY);
    let invitation = n1.cairn("node invite").expect(0).json();
    let (name, token) = (invitation["name"].as_str().unwrap(), invitation["token"].as_str().unwrap());
    let join = format!("join --token {token}");
    assert_denied(&n2.cairnd(&join[..join.len() - 1]), "it is truncated or damaged");
    assert_denied(&User::with(token).run(&n1.rpc, "ls"), "lacks the right \"watch\"");
    assert_eq!(key_states(|line| n1.cairn(line), name), ["unused"]);

    let joined = n2.cairnd(&join).expect(0).json();
    assert_eq!(key_states(|line| n1.cairn(line), name), ["used"]);
    assert_denied(&n3.cairnd(&join), "this invitation has already been used");
    assert_eq!(n2.cairnd(&join).expect(0).json(), joined);
    n2.start();
    assert_closed_pair(&n1, &n2);

    // The node's own key proves its membership when the invitation no longer exists.
    n1.cairn(&format!("key rm {name}")).expect(0);
    assert_eq!(n2.cairnd(&join).expect(0).json(), joined);
}

#[test]
fn node_that_the_cluster_cannot_reach_keeps_its_invitation() {
    let n1 = Machine::new("n1", &[]).found();
    let n2 = Machine::new("n2", &[]);
    let join = format!("join --token {}", n1.invite());
    let elsewhere = n1.data.replace("127.0.0.1", "127.0.0.2");
    for (settings, exit, reason) in [
        ("node.advertise=127.0.0.2".to_owned(), 5, "cannot reach this node at 127.0.0.2"),
        (format!("node.advertise=127.0.0.1 --set listen.data={elsewhere}"), 5, "another program answers"),
        (format!("listen.data={}", n1.data), 1, "cannot listen on"),
    ] {
        let refused = n2.cairnd(&format!("{join} --set {settings}")).expect(exit);
        assert!(refused.stderr.contains(reason) && !n2.path("data").exists(), "{refused:?}");
    }
    n2.cairnd(&format!("{join} --set node.advertise=127.0.0.2 --assume-reachable")).expect(0);
}

#[test]
fn expired_invitation_is_refused_and_leaves_the_directory_free() {
    let n1 = Machine::new("n1", &[]).found();
    let n2 = Machine::new("n2", &[]);
    let invitation = n1.cairn("node invite --for 1s").expect(0).json();
    until_key_states(|line| n1.cairn(line), invitation["name"].as_str().unwrap(), &[]);
    let refused = n2.cairnd(&format!("join --token {}", invitation["token"].as_str().unwrap()));
    assert_denied(&refused, "has expired");
    assert!(refused.stderr.contains("cairn node invite"), "{}", refused.stderr);
    n2.cairnd(&format!("join --token {}", n1.invite())).expect(0);
}

#[test]
fn secret_file_admits_only_machines_with_the_same_secret() {
    let with_secret = |name: &str, secret: &[u8], mode: u32| {
        let machine = Machine::new(name, &[("cluster.secret_file", "secret")]);
        fs::write(machine.path("secret"), secret).unwrap();
        fs::set_permissions(machine.path("secret"), Permissions::from_mode(mode)).unwrap();
        machine
    };
    let n1 = with_secret("n1", &[1; 32], 0o600).found();
    let join = format!("join --seed {}", n1.rpc);
    assert_denied(&with_secret("other", &[2; 32], 0o600).cairnd(&join), OTHER_CLUSTER);
    assert_denied(&with_secret("short", &[1; 31], 0o600).cairnd(&join), "has 31 bytes, but needs 32");
    assert_denied(&with_secret("public", &[1; 32], 0o644).cairnd(&join), "other users can read");

    let mut n2 = with_secret("n2", &[1; 32], 0o600);
    n2.cairnd(&join).expect(0);
    n2.start();
    assert_closed_pair(&n1, &n2);
    // Unlike an invitation, the secret admits any number of nodes.
    with_secret("n3", &[1; 32], 0o600).cairnd(&join).expect(0);
}

#[test]
fn node_without_its_keyring_stops_until_the_file_is_restored() {
    let n1 = Machine::new("n1", &[]).found();
    let n2 = Machine::new("n2", &[]).join(&n1.invite());
    let mut machines = [n2, n1];
    for machine in &mut machines {
        machine.kill();
        fs::rename(machine.path("data/keyring"), machine.path("keyring")).unwrap();
        machine.spawn();
        let status = machine.until_exit();
        let log = fs::read_to_string(machine.log()).unwrap();
        assert!(!status.success() && log.contains("its keyring was lost or replaced"), "{status}: {log}");
        fs::rename(machine.path("keyring"), machine.path("data/keyring")).unwrap();
        machine.start();
    }
    assert_closed_pair(&machines[0], &machines[1]);
}

/// A `cairnd dev` process, and the process id of its node. Dropping it ends both.
struct Dev(Child, i32);

impl Drop for Dev {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        if !std::thread::panicking() {
            until("the node has exited", || gone(self.1).then_some(()));
        }
    }
}

#[test]
fn dev_cluster_of_an_ordinary_user_needs_no_key_and_is_closed_to_another_user() {
    const OWNER: u32 = 65534;
    const OTHER: u32 = 65533;
    let dir = tempfile::tempdir().unwrap();
    // Only Cairn's own modes may keep the other user out.
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    let as_user = |user: u32, mut command: Command| {
        command.uid(user).gid(user).current_dir(dir.path()).env_remove(RUNTIME_VARIABLE).env_remove(KEY_VARIABLE);
        command
    };
    let can_run = |user| as_user(user, Command::new(bins::cairn())).arg("--version").output().is_ok();
    if !rustix::process::geteuid().is_root() || !can_run(OWNER) || !can_run(OTHER) {
        skipped("this test must run as root, from a build directory that other users can read");
        return;
    }
    chown(dir.path(), Some(OWNER), Some(OWNER)).unwrap();
    let mut command = as_user(OWNER, Command::new(bins::cairnd()));
    command.args(["dev", "--dir", "cluster", "--nodes", "1", "--storage-nodes", "0", "--base-port"]);
    command.arg(ports::reserve(3).start.to_string()).stdin(Stdio::null()).stderr(Stdio::null());
    command.stdout(fs::File::create(dir.path().join("output")).unwrap());
    let mut dev = Dev(tied::spawn(command), 0);
    let read = |file: &str| fs::read_to_string(dir.path().join(file)).unwrap();
    until("the cluster is ready", || read("output").lines().any(|line| line == "ready").then_some(()));
    let node = serde_json::from_str::<Value>(&read("cluster/cluster.json")).unwrap()["nodes"][0].take();
    dev.1 = i32::try_from(node["pid"].as_i64().unwrap()).unwrap();
    let [rpc, data] = ["endpoint", "data_endpoint"].map(|key| node[key].as_str().unwrap());
    let cairn = |user, endpoint: &str, line: &str| Run::of(&mut as_user(user, run::cairn(endpoint, line.split(' '))));

    cairn(OWNER, rpc, "save app/state cluster/cluster.json --replicas 0").expect(0);
    cairn(OWNER, rpc, "key ls").expect(0);
    let loaded = cairn(OWNER, rpc, "load app/state").expect(0).json();

    for port in [rpc, data] {
        assert_denied(&cairn(OTHER, port, "ls"), NO_KEY);
    }
    cairn(OTHER, "unix:cluster/n1/cairnd.sock", "ls --timeout 1s").expect(DENIED);
    let may_read = |user, path: &Path| Run::of(as_user(user, Command::new("test")).arg("-r").arg(path)).code == 0;
    let data_dir = dir.path().join("cluster/n1");
    assert!(may_read(OTHER, &data_dir), "the other user can reach the data directory");
    let private = ["keyring", "operator.key", "application.key", "catalogue", "log", "snapshots", "spool"];
    let copy = loaded["path"].as_str().unwrap().into();
    for path in private.map(|name| data_dir.join(name)).into_iter().chain([copy]) {
        assert!(may_read(OWNER, &path) && !may_read(OTHER, &path), "{}", path.display());
    }
}
