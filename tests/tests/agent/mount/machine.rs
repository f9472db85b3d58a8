//! A state that an agent mounts, and a command that executes the test's scripts in it.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Arc;

use cairn_tests::agent::{Agent, words};
use cairn_tests::wait::until;
use cairn_tests::{Cluster, Run, Shared, mounts};
use rustix::process::Signal;

pub(super) static CLUSTER: Shared = Shared::new(3, 0);

/// Executes each script that appears at `$ORDER`, and prints its exit code.
const SERVER: &str = r#"
    trap 'exit 0' TERM
    echo "serving as $$"
    while :; do
        if [ -e "$ORDER" ]; then
            script=$(cat "$ORDER"); rm "$ORDER"
            sh -ec "cd \"\$CAIRN_STATE\"; $script"
            echo "result $?"
        fi
        sleep 0.05
    done
"#;

/// The place of one name on one node. Dropping it removes the mounts that agents have left.
pub(super) struct Machine {
    pub(super) home: PathBuf,
    pub(super) state: PathBuf,
    name: &'static str,
    node: &'static str,
}

impl Machine {
    /// Returns the shared cluster and a machine on n1, or `None` if the test is skipped.
    pub(super) fn shared(name: &'static str) -> Option<(Arc<Cluster>, Self)> {
        let cluster = mounts::can_use_fuse().then(|| CLUSTER.get())?;
        let machine = Self::new(&cluster, name, "n1");
        Some((cluster, machine))
    }

    /// Like [`Machine::shared`], with a new cluster whose nodes the test may disturb.
    pub(super) fn apart(nodes: u32) -> Option<(Cluster, Self)> {
        let cluster = mounts::can_use_fuse().then(|| Cluster::start(nodes, 0))?;
        let machine = Self::new(&cluster, "app", "n1");
        Some((cluster, machine))
    }

    pub(super) fn new(cluster: &Cluster, name: &'static str, node: &'static str) -> Self {
        let home = cluster.scratch().canonicalize().unwrap().join(format!("{name}-on-{node}"));
        fs::create_dir_all(home.join("disk")).unwrap();
        Self { state: home.join("disk/state/"), home, name, node }
    }

    /// Adds the arguments of an agent to a `cairn` command.
    pub(super) fn command_by(&self, mut cairn: Command, flags: &[&str]) -> Command {
        cairn.args(words(self.name, &self.state, flags, SERVER)).env("ORDER", self.home.join("order"));
        cairn
    }

    pub(super) fn command(&self, cluster: &Cluster, flags: &[&str]) -> Command {
        self.command_by(cluster.command(self.node, [""; 0]), flags)
    }

    /// Starts an agent, and waits until its command runs on one mount.
    #[track_caller]
    pub(super) fn start(&self, cluster: &Cluster, flags: &[&str]) -> Agent {
        let agent = Agent::start(self.command(cluster, flags));
        agent.until_output("serving");
        assert_eq!(mounts::count(&self.state), 1);
        agent
    }

    /// Stops an agent, which must leave no mount.
    #[track_caller]
    pub(super) fn stop(&self, agent: Agent) {
        agent.signal(Signal::TERM);
        agent.end().expect(0);
        assert_eq!(mounts::count(&self.state), 0);
    }

    /// Lets the command begin a script.
    pub(super) fn begin(&self, script: &str) {
        let draft = self.home.join("draft");
        fs::write(&draft, script).and_then(|()| fs::rename(&draft, self.home.join("order"))).unwrap();
    }

    /// Lets the command execute a script, which must succeed.
    #[track_caller]
    pub(super) fn execute(&self, agent: &Agent, script: &str) {
        let results = || agent.output().into_iter().filter(|line| line.starts_with("result "));
        let before = results().count();
        self.begin(script);
        assert_eq!(until(&format!("{script:?} has run"), || results().nth(before)), "result 0", "{script}");
    }

    /// Loads the newest version through n2, and returns its directory.
    pub(super) fn load(&self, cluster: &Cluster) -> Option<PathBuf> {
        let out = self.home.join("loaded");
        (Run::of(cluster.command("n2", ["load", self.name, "--force", "--out"]).arg(&out)).code == 0).then_some(out)
    }

    /// Returns the text of a file in the newest version, or an empty text if there is none.
    pub(super) fn saved(&self, cluster: &Cluster, file: &str) -> String {
        self.load(cluster).and_then(|out| fs::read_to_string(out.join(file)).ok()).unwrap_or_default()
    }

    #[track_caller]
    pub(super) fn until_saved(&self, cluster: &Cluster, file: &str, text: &str) {
        until(&format!("{text:?} is saved in {file}"), || (self.saved(cluster, file) == text).then_some(()));
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        mounts::clear(&self.state.components().collect::<PathBuf>());
    }
}

/// Waits until the agent or its command has written `text` to stderr.
#[track_caller]
pub(super) fn until_logged(agent: &Agent, text: &str) {
    let is_logged = || agent.all().iter().any(|line| line.to_string().contains(text));
    until(&format!("{text:?} is logged"), || is_logged().then_some(()));
}
