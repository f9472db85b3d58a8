//! `cairnd up` without options, run by an ordinary user on machines with their own networks and host names.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_protocol::key::local::RUNTIME_VARIABLE;
use cairn_tests::confined::{Namespace, wrapped};
use cairn_tests::wait::until;
use cairn_tests::{Run, bins, released, skipped, tied};
use tempfile::TempDir;

/// The ids of a user and a group.
type Account = (u32, u32);

const OWNER: Account = (65534, 65534);
const COLLEAGUE: Account = (65533, 65534);
const STRANGER: Account = (65533, 65533);
const ROOT: Account = (0, 0);

/// A machine whose users share one home directory. Dropping it kills the node.
struct Machine {
    host_name: &'static str,
    network: Namespace,
    home: TempDir,
    node: Option<Child>,
}

impl Machine {
    /// Returns h1 at 10.79.0.1 and h2 at 10.79.0.2, or `None` if the test is skipped.
    fn pair() -> Option<[Self; 2]> {
        let first = Self::new("h1.example", "")?;
        let there = format!("nsenter --net --target {}", first.network.pid());
        let setup = format!(
            "ip link add eth0 type veth peer name eth0 netns {}
            ip address add 10.79.0.2/24 dev eth0; ip link set eth0 up
            {there} ip address add 10.79.0.1/24 dev eth0; {there} ip link set eth0 up",
            first.network.pid()
        );
        Some([first, Self::new("h2", &setup)?])
    }

    fn new(host_name: &'static str, setup: &str) -> Option<Self> {
        let network = Namespace::of_network(&format!("ip link set lo up\n{setup}"))?;
        let home = tempfile::tempdir().unwrap();
        fs::set_permissions(home.path(), Permissions::from_mode(0o755)).unwrap();
        chown(home.path(), Some(OWNER.0), Some(OWNER.1)).unwrap();
        fs::write(home.path().join("state"), host_name).unwrap();
        let machine = Self { host_name, network, home, node: None };
        if machine.run(OWNER, "cairnd --version").code != 0 || fs::exists("/etc/cairn/cairnd.toml").unwrap() {
            skipped("this test needs a build directory that other users can read, and no installed package");
            return None;
        }
        Some(machine)
    }

    fn command(&self, (user, group): Account, line: &str) -> Command {
        let mut words = line.split_whitespace();
        let mut command = Command::new(if words.next() == Some("cairnd") { bins::cairnd() } else { bins::cairn() });
        command.args(words).env("HOME", self.home.path());
        command.env_remove(KEY_VARIABLE).env_remove(RUNTIME_VARIABLE).env_remove("CAIRN_ENDPOINTS");
        let script = format!(
            "umask 022 && hostname {} && exec setpriv --reuid {user} --regid {group} --clear-groups \"$0\" \"$@\"",
            self.host_name
        );
        let mut command = self.network.enter(&wrapped(&["unshare", "--uts", "sh", "-c", &script], &command));
        command.current_dir(self.home.path());
        command
    }

    fn run(&self, account: Account, line: &str) -> Run {
        Run::of(&mut self.command(account, line))
    }

    /// Starts the node, and waits for nothing but the word "ready" in its log.
    fn start(&mut self, line: &str) {
        let log = self.home.path().join("log");
        let mut command = self.command(OWNER, line);
        command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        let node = self.node.insert(tied::spawn(command));
        until("the node is ready", || {
            let has_exited = node.try_wait().unwrap().is_some();
            let text = fs::read_to_string(&log).unwrap();
            assert!(!has_exited, "{text}");
            text.contains(" ready ").then_some(())
        });
    }

    fn kill(&mut self) {
        if let Some(mut node) = self.node.take() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }

    fn data_dir(&self) -> PathBuf {
        self.home.path().join(".local/state/cairn")
    }

    /// Returns the command that joins with a new invitation.
    fn invite(&self) -> String {
        let printed = self.run(OWNER, "cairn node invite").expect(0).text();
        format!("cairnd up {}", printed.strip_prefix("cairnd join --config cairnd.toml").unwrap())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        self.kill();
    }
}

#[test]
fn one_command_sets_up_each_machine_and_starts_it_again() {
    let Some([mut h1, mut h2]) = Machine::pair() else { return };
    // An earlier experiment has left its keys for the default endpoint.
    h1.start("cairnd up --dir earlier --advertise 127.0.0.1");
    h1.kill();
    h1.start("cairnd up");
    let join = h1.invite();
    let refused = h2.run(OWNER, &format!("{join} --advertise 127.0.0.1")).expect(78);
    assert!(refused.stderr.contains("loopback") && !h2.data_dir().exists(), "{refused:?}");
    Run::of(h2.command(OWNER, "cairnd up").env(KEY_VARIABLE, "invitation")).expect(2);
    h2.start(&join);
    let first = h2.run(OWNER, "cairn ls").expect(0);
    assert!(!first.stderr.contains("TLS handshake"), "{first:?}");
    let arguments = fs::read_to_string(format!("/proc/{}/cmdline", h2.node.as_ref().unwrap().id())).unwrap();
    assert!(!arguments.contains("cairn-join:"), "every user can read the token");
    h2.run(OWNER, "cairn save app state --replicas 1").expect(0);
    for (name, endpoint) in [("h1", "10.79.0.1:7420"), ("h2", "10.79.0.2:7420")] {
        assert!(h1.run(OWNER, &format!("cairn node show {name}")).expect(0).text().contains(endpoint));
    }

    // The same command works while the seed is down, and the other commands find the configuration.
    h1.kill();
    h2.kill();
    h2.start(&format!("{join} --set node.zone=attic"));
    h1.run(OWNER, "cairnd fsck").expect(0);
    h1.start("cairnd start");
    assert_eq!(h1.run(OWNER, "cairn load app --out -").expect(0).text(), "h2");
    assert!(h2.run(OWNER, "cairnd config print").expect(0).text().contains("attic"));
}

#[test]
fn machine_with_its_own_cluster_refuses_an_invitation_and_a_second_node() {
    let Some([mut h1, mut h2]) = Machine::pair() else { return };
    h1.start("cairnd up");
    h2.start("cairnd up");
    h2.run(OWNER, "cairnd up --name other").expect(4);
    h2.kill();
    let refused = h2.run(OWNER, &format!("{} --name other", h1.invite())).expect(4);
    assert!(refused.stderr.contains("which was created here"), "{refused:?}");
    assert!(h2.run(OWNER, "cairnd config check").expect(0).text().contains("node h2,"));
}

#[test]
fn root_and_the_group_of_the_spool_need_no_key_for_any_member() {
    let Some([mut h1, mut h2]) = Machine::pair() else { return };
    h1.start("cairnd up");
    h2.start(&h1.invite());
    h2.run(ROOT, "cairn key ls").expect(0);
    h2.run(COLLEAGUE, "cairn ls").expect(8);

    fs::set_permissions(h2.data_dir().join("spool"), Permissions::from_mode(0o770)).unwrap();
    let remote = "cairn ls --endpoint 10.79.0.1:7420";
    until("the node shares its key", || (h2.run(COLLEAGUE, remote).code == 0).then_some(()));
    h2.run(COLLEAGUE, "cairn save app state --replicas 1").expect(0);
    h2.run(COLLEAGUE, "cairn key ls").expect(8);
    let refused = h2.run(STRANGER, "cairn ls").expect(8);
    assert!(refused.stderr.contains("operator.key") && !refused.stderr.contains("0.2.0"), "{refused:?}");
}

#[test]
fn stale_key_of_another_user_does_not_hide_an_open_cluster() {
    let (Some(mut h1), Some(old)) = (Machine::new("h1", ""), released::V0_1_0.program("cairnd")) else { return };
    h1.start("cairnd up");
    h1.kill();
    let config = h1.home.path().join("old.toml");
    fs::write(&config, "[node]\nname = \"old\"\ndir = \"old\"\n").unwrap();
    let [mut init, mut start] =
        ["init", "start"].map(|verb| h1.network.enter(Command::new(&old).args([verb, "--config"]).arg(&config)));
    Run::of(&mut init).expect(0);
    start.stderr(Stdio::null());
    h1.node = Some(tied::spawn(start));
    h1.run(ROOT, "cairn ls").expect(0);
}
