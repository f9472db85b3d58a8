//! Tests of root in a data directory of another user. They need root, and are skipped without it.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use tempfile::TempDir;

use crate::harness::{Dev, Running, code_and_stderr, config, nodes, refused, run, wait_until};

/// User and group id of the node's user.
const USER: u32 = 65534;

/// A configuration and an empty data directory that belongs to [`USER`].
struct Machine {
    dir: TempDir,
    data: PathBuf,
}

impl Machine {
    fn new() -> Option<Self> {
        let dir = TempDir::new().unwrap();
        let data = dir.path().join("data");
        fs::create_dir(&data).unwrap();
        if !rustix::process::geteuid().is_root() || chown(&data, Some(USER), Some(USER)).is_err() {
            cairn_skip::skipped("only root can act as another user");
            return None;
        }
        fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(config(dir.path(), ""), Permissions::from_mode(0o644)).unwrap();
        // The user may have no access to the build directory.
        let installed = Command::new("install").arg(env!("CARGO_BIN_EXE_cairnd")).arg(dir.path()).status();
        assert!(installed.unwrap().success());
        Some(Self { dir, data })
    }

    fn as_root(&self, words: &[&str]) -> Output {
        let output = run(&[words, &["--config", self.dir.path().join("c.toml").to_str().unwrap()]].concat());
        assert!(output.status.success(), "{:?}", code_and_stderr(&output));
        output
    }

    fn start_as_user(&self) -> Command {
        let mut command = Command::new(self.dir.path().join("cairnd"));
        command.args(["start", "--config", "c.toml"]).current_dir(self.dir.path()).uid(USER).gid(USER);
        command.env_remove("CAIRN_LOG_LEVEL");
        command
    }

    fn assert_starts(&self) -> Running {
        for name in ["node.toml", "lock", "log", "segments/ff", "spool/.node"] {
            let about = fs::metadata(self.data.join(name)).unwrap();
            assert_eq!((about.uid(), about.gid()), (USER, USER), "{name}");
        }
        Running::start(&mut self.start_as_user(), &self.dir.path().join("log"), &self.data.join("cairnd.sock"))
    }
}

#[test]
fn node_starts_as_the_owner_after_root_ran_init_and_recover() {
    let Some(machine) = Machine::new() else { return };
    machine.as_root(&["init"]);
    let running = machine.assert_starts();
    let endpoint = format!("unix:{}", machine.data.join("cairnd.sock").display());
    let client = cairn_client_requests::connection::Client::new(vec![endpoint], crate::harness::TIMEOUT);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_until("the first member", || runtime.block_on(client.nodes()).is_ok_and(|nodes| !nodes.is_empty()));
    drop(running);
    machine.as_root(&["recover", "--yes"]);
    machine.assert_starts();
}

#[test]
fn node_starts_as_the_owner_after_root_ran_join() {
    let Some(machine) = Machine::new() else { return };
    let cluster = TempDir::new().unwrap();
    let _dev = Dev::start(cluster.path());
    let seed = nodes(cluster.path())[0]["endpoint"].as_str().unwrap().to_owned();
    let client = cairn_client_requests::connection::Client::new(vec![seed], crate::harness::TIMEOUT);
    let invited = tokio::runtime::Runtime::new().unwrap().block_on(client.invite(Duration::from_secs(3600)));
    machine.as_root(&["join", "--token", &invited.unwrap().0.to_token(), "--set", "node.name=late"]);
    let file = machine.dir.path().join("c.toml");
    fs::write(&file, fs::read_to_string(&file).unwrap().replace("\"n1\"", "\"late\"")).unwrap();
    machine.assert_starts();
}

#[test]
fn start_on_files_of_root_names_the_owner_and_the_remedy() {
    let Some(machine) = Machine::new() else { return };
    machine.as_root(&["init"]);
    chown(machine.data.join("lock"), Some(0), Some(0)).unwrap();
    let output = machine.start_as_user().output().unwrap();
    refused(&output, 1, &["data/lock belongs to user root", "chown -R"]);
}

#[test]
fn root_stays_root_and_warns_if_the_owner_has_no_access() {
    let Some(machine) = Machine::new() else { return };
    fs::set_permissions(machine.dir.path(), Permissions::from_mode(0o700)).unwrap();
    let (_, stderr) = code_and_stderr(&machine.as_root(&["init"]));
    assert!(stderr.contains("new files will belong to root"), "{stderr}");
    assert_eq!(fs::metadata(machine.data.join("node.toml")).unwrap().uid(), 0);
}

#[test]
fn root_warns_if_it_acts_as_the_owner_of_a_parent() {
    let Some(machine) = Machine::new() else { return };
    let below = machine.data.join("below");
    let (_, stderr) = code_and_stderr(&machine.as_root(&["init", "--set", &format!("node.dir={}", below.display())]));
    assert!(
        stderr.contains("acts as user") && stderr.contains(&format!("owns {};", machine.data.display())),
        "{stderr}"
    );
    assert_eq!(fs::metadata(below.join("node.toml")).unwrap().uid(), USER);
    // An existing data directory needs no warning.
    let (_, stderr) = code_and_stderr(&machine.as_root(&["init"]));
    assert!(!stderr.contains("acts as user"), "{stderr}");
}
