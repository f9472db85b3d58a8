//! Three machines that form a closed cluster. Each has its own disk and network, a node, and an agent for the same
//! program. The caller must be in private mount and network namespaces.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use cairn_client_protocol::key::local::RuntimeDir;
use cairn_store::node::Role;
use cairn_tests::account::Account;
use cairn_tests::agent::Agent;
use cairn_tests::cluster::gone;
use cairn_tests::confined::wrapped;
use cairn_tests::site::image::Image;
use cairn_tests::site::network::Network;
use cairn_tests::site::{Host, Site};
use cairn_tests::wait::until;
use cairn_tests::{bins, files, mounts, run};
use rustix::process::{Pid, Signal, kill_process};

use super::machine::{Machine, isolated};
use super::{NAME, Program};

const MACHINES: usize = 3;
/// The program's port on each machine.
const PORT: u16 = 5000;

pub(super) struct Room<'a> {
    /// The agent of each machine that is up.
    pub(super) agents: [Option<Agent>; MACHINES],
    pub(super) machines: Vec<Machine>,
    site: Site,
    disks: Vec<Image>,
    network: Network,
    root: &'a Path,
    program: &'a dyn Program,
    flags: &'a str,
    /// The program of the last machine's agent, if that is of an older release.
    old_cairn: Option<PathBuf>,
}

impl<'a> Room<'a> {
    /// Starts the nodes in `root`, and the program on the first machine.
    pub(super) fn start(
        root: &'a Path,
        program: &'a dyn Program,
        flags: &'a str,
        old_cairn: Option<PathBuf>,
    ) -> Self {
        let network = Network::make(MACHINES).unwrap();
        let account = program.user().map(|user| Account::named(user).unwrap());
        let secret = files::random(root, "secret", 32, 1);
        fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
        let mut disks = Vec::new();
        let mut hosts = Vec::new();
        let mut machines = Vec::new();
        for index in 0..MACHINES {
            let disk = root.join(format!("disk{}", index + 1));
            disks.push(Image::make(disk.with_extension("img"), &disk, "ext4", None).unwrap());
            hosts.push(configure(root, index, &disk.join("node"), &secret));
            let home = disk.join("app");
            fs::create_dir(&home).unwrap();
            if let Some(account) = account {
                account.give(&home);
            }
            machines.push(Machine { home, host: Network::address(index), port: PORT, must_fsync: true, account });
        }
        program.prepare(&machines[0]);
        for machine in &machines {
            rustix::fs::syncfs(File::open(&machine.home).unwrap()).unwrap();
        }
        let site = Site::found(hosts).unwrap();
        let mut room =
            Self { agents: Default::default(), machines, site, disks, network, root, program, flags, old_cairn };
        let agent = room.agent(0);
        room.agents[0].insert(agent).until("started");
        room
    }

    /// Ends a partition, starts the machines that are down, and waits until their nodes are up.
    pub(super) fn restore(&mut self) {
        self.network.heal().unwrap();
        self.site.start_all().unwrap();
        for index in 0..MACHINES {
            // The states that agents move aside would fill the disk.
            let home = &self.machines[index].home;
            for name in files::names(home).iter().filter(|name| name.starts_with("data.replaced")) {
                let _ = fs::remove_dir_all(home.join(name));
            }
            if self.agents[index].is_none() {
                self.agents[index] = Some(self.agent(index));
            }
        }
        self.site.until_whole().unwrap();
    }

    /// Drops all packets between a machine and the others. The test still reaches it.
    pub(super) fn isolate(&mut self, index: usize) {
        let others = (0..MACHINES).filter(|other| *other != index);
        self.network.drop_packets(&others.flat_map(|other| [(index, other), (other, index)]).collect()).unwrap();
    }

    /// Kills all processes of a machine, so that none can react to the end of another. The agent's mount stays.
    pub(super) fn kill(&mut self, index: usize) {
        let suspended = signal_machine(index, Signal::STOP);
        until("the machine's processes have exited", || {
            let is_empty = signal_machine(index, Signal::KILL).is_empty();
            (is_empty && suspended.iter().all(|pid| gone(pid.as_raw_pid()))).then_some(())
        });
        self.site.hosts[index].kill();
        self.agents[index] = None;
    }

    /// Makes a machine fall silent, and discards everything that its disk has not synced.
    pub(super) fn cut_power(&mut self, index: usize) {
        signal_machine(index, Signal::STOP);
        self.isolate(index);
        // The processes end first, because an fsync that races with the shutdown can falsely report success.
        self.kill(index);
        let disk = &mut self.disks[index];
        disk.shut_down().unwrap();
        mounts::clear(&self.machines[index].state());
        disk.unmount().unwrap();
        disk.mount().unwrap();
    }

    /// Cuts the power of all machines at once.
    pub(super) fn cut_all_power(&mut self) {
        (0..MACHINES).for_each(|index| drop(signal_machine(index, Signal::STOP)));
        for index in 0..MACHINES {
            self.cut_power(index);
            self.network.heal().unwrap();
        }
    }

    pub(super) fn signal_agents(&self, signal: Signal) {
        self.agents.iter().flatten().for_each(|agent| agent.signal(signal));
    }

    /// Stops the standbys of this build, so that the agent of an older release takes over from `owner`.
    pub(super) fn favour_old_agent(&self, owner: usize) {
        if self.old_cairn.is_some() && self.old_cairn_on(owner).is_none() {
            let rivals = (0..MACHINES).filter(|index| *index != owner && self.old_cairn_on(*index).is_none());
            rivals.filter_map(|index| self.agents[index].as_ref()).for_each(|agent| agent.signal(Signal::STOP));
        }
    }

    /// Returns the program of a machine's agent, if that is of an older release.
    pub(super) fn old_cairn_on(&self, index: usize) -> Option<PathBuf> {
        self.old_cairn.clone().filter(|_| index == MACHINES - 1)
    }

    fn agent(&self, index: usize) -> Agent {
        let machine = &self.machines[index];
        let host = &self.site.hosts[index];
        let mut endpoints: Vec<&str> = self.site.hosts.iter().map(|host| host.addresses.rpc.as_str()).collect();
        endpoints.rotate_left(index);
        let mut cairn = match machine.account {
            Some(account) => isolated(account.cairn_at(self.root, &host.dir, &endpoints.join(","), &machine.home)),
            None => {
                run::cairn_by(&self.old_cairn_on(index).unwrap_or_else(bins::cairn), &endpoints.join(","), [""; 0])
            }
        };
        let program = self.program.command(machine);
        cairn.args(["run", NAME, "--standby", "--state"]).arg(machine.state().join(""));
        cairn.args(self.flags.split_whitespace()).arg("--").arg(program.get_program()).args(program.get_args());
        let enter: Vec<&str> = host.before.iter().map(|word| word.to_str().unwrap()).collect();
        Agent::start(wrapped(&enter, &cairn))
    }
}

/// Configures a node with the data directory `dir`. Its configuration and log stay in `root`, which loses no power.
fn configure(root: &Path, index: usize, dir: &Path, secret: &Path) -> Host {
    let settings = [
        ("node.dir", dir.to_str().unwrap()),
        ("listen.insecure", "false"),
        ("cluster.secret_file", secret.to_str().unwrap()),
    ];
    let name = format!("n{}", index + 1).parse().unwrap();
    let address = Network::address(index);
    let mut host = Host::apart(root, name, Role::Executor, &address, Network::before(index), &settings).unwrap();
    host.dir = dir.to_owned();
    // A node leaves its keys only for its own network namespace.
    RuntimeDir::own().unwrap()[0].publish(std::slice::from_ref(&host.addresses.rpc), Some(dir)).unwrap();
    host
}

/// Sends a signal to all processes of a machine, and returns them.
fn signal_machine(index: usize, signal: Signal) -> Vec<Pid> {
    let mut processes = Network::processes(index);
    processes.retain(|pid| kill_process(*pid, signal).is_ok());
    processes
}
