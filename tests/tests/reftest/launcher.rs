//! The agent's modes, and the two ways to start it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::agent::Agent;
use cairn_tests::{Cluster, Run, bins};
use rustix::process::Signal;

use super::disk::Disk;

/// A failure of the program ends the trial, and a busy machine does not.
const COMMON_FLAGS: &str = "--restarts 0 --replicas 1 --keep 16 --lease 1m --pause-max 30s --grace 1m";

pub(super) const MODES: [Mode; 7] = [
    Mode { name: "auto", flags: "--every 200ms" },
    Mode { name: "pause", flags: "--every 200ms --capture pause" },
    Mode { name: "closed", flags: "--every 200ms --capture closed" },
    Mode { name: "mount", flags: "--every 200ms --capture mount" },
    Mode { name: "sync", flags: "--every 200ms --sync" },
    // No periodic save makes up for what an fsync has missed.
    Mode { name: "sync-only", flags: "--every never --sync" },
    Mode { name: "file", flags: "--every 200ms" },
];

#[derive(Clone, Copy)]
pub(super) struct Mode {
    pub(super) name: &'static str,
    flags: &'static str,
}

impl Mode {
    /// Returns whether the state is one file, and not the directory that contains it.
    pub(super) fn is_single_file(self) -> bool {
        self.name == "file"
    }

    /// Returns the path of a state whose files are in `dir`. That of a directory ends with a slash.
    pub(super) fn state_in(self, dir: &Path) -> PathBuf {
        dir.join(if self.is_single_file() { "a" } else { "" })
    }

    pub(super) fn is_sync(self) -> bool {
        self.flags.contains("--sync")
    }

    pub(super) fn is_periodic(self) -> bool {
        !self.flags.contains("never")
    }
}

pub(super) enum Launcher<'a> {
    /// The agent is a child of the test.
    Child(&'a Cluster),
    /// The agent is an instance of the installed `cairn-run@.service`.
    Unit,
}

/// An agent that has been started.
pub(super) enum Running {
    Child(Agent),
    Unit(Unit),
}

/// The name of a systemd unit. A failed test prints its journal.
pub(super) struct Unit(String);

impl Launcher<'_> {
    pub(super) fn cairn(&self, words: &[&str]) -> Command {
        match self {
            Self::Child(cluster) => cluster.command("n1", words),
            Self::Unit => {
                let mut command = Command::new(bins::cairn());
                command.args(words);
                command
            }
        }
    }

    /// Gives the files to the unit's user. With an odd seed, the unit gets the drop-in that relaxes its sandbox.
    pub(super) fn prepare(&self, disk: &Disk, seed: u64) {
        let Self::Unit = self else { return };
        Run::of(Command::new("chown").args(["-R", "cairn-run:cairn"]).arg(disk.home())).expect(0);
        if seed % 2 == 1 {
            let dir = format!("/etc/systemd/system/cairn-run@{}.service.d", disk.name());
            Run::of(Command::new("install").args(["-Dm644", "-t", &dir, "/usr/share/cairn/mount.conf"])).expect(0);
            systemctl(&["daemon-reload"]);
        }
    }

    pub(super) fn start(&self, disk: &Disk, mode: Mode, hooks: &[String], command: &[String]) -> Running {
        let name = disk.name();
        let state = mode.state_in(&disk.state).display().to_string();
        let flags = format!("{COMMON_FLAGS} {}", mode.flags);
        if let Self::Child(_) = self {
            let mut agent = self.cairn(&["run", name, "--state", &state]);
            agent.args(flags.split(' ')).args(hooks).arg("--").args(command);
            return Running::Child(Agent::start(agent));
        }
        let settings = format!(
            "CAIRN_RUN_STATE={state}\nCAIRN_RUN_OPTIONS={flags} '{}'\nCAIRN_RUN_COMMAND={}\n",
            hooks.join("' '"),
            command.join(" ")
        );
        let dir = Path::new("/etc/cairn/run");
        fs::create_dir_all(dir).and_then(|()| fs::write(dir.join(format!("{name}.env")), settings)).unwrap();
        let unit = Unit(format!("cairn-run@{name}"));
        systemctl(&["start", &unit.0]);
        Running::Unit(unit)
    }
}

impl Running {
    pub(super) fn request_save(&self) {
        match self {
            Self::Child(agent) => agent.signal(Signal::USR1),
            Self::Unit(unit) => drop(systemctl(&["reload", &unit.0])),
        }
    }

    /// Stops the agent, which must report that it has saved the state.
    pub(super) fn stop(self) {
        match self {
            Self::Child(agent) => {
                agent.signal(Signal::TERM);
                agent.end().expect(0);
            }
            Self::Unit(unit) => {
                systemctl(&["stop", &unit.0]);
                assert_eq!(systemctl(&["show", "--property=Result", &unit.0]).trim(), "Result=success");
            }
        }
    }
}

impl Drop for Unit {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", Run::of(Command::new("journalctl").args(["--lines=40", "--unit", &self.0])).text());
            Run::of(Command::new("systemctl").args(["stop", &self.0]));
        }
    }
}

#[track_caller]
fn systemctl(words: &[&str]) -> String {
    Run::of(Command::new("systemctl").args(words)).expect(0).text()
}
