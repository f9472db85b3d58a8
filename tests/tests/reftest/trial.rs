//! One seed in one mode: several runs of the agent, each with rounds of operations that end in a comparison.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_tests::Run;
use cairn_tests::chance::Chance;
use cairn_tests::wait::until;

use super::actor::{Actor, Listener};
use super::disk::{Disk, Kind};
use super::launcher::{Launcher, Mode, Running};
use super::operation::{Chooser, Operation, Slots};
use super::tree::{self, Unsynced};

/// Number of stops after which the agent starts again.
const RESTARTS: u32 = 2;
/// Number of rounds in one run of the agent.
const ROUNDS: u32 = 4;
/// The age from which a stop stores a closed file's times, so that the next start does not read it.
const SETTLED_AGE: Duration = Duration::from_millis(60);
/// Numbers of operations in a round. In a short round, no second change makes the agent read what it has missed.
const ROUND_LENGTHS: [u32; 4] = [1, 3, 10, 30];
/// The age from which the agent trusts a file's times. It rereads younger files anyway.
const TRUSTED_AGE: Duration = Duration::from_millis(2100);

/// An actor in the state, and its twin in the reference.
struct Pair {
    name: &'static str,
    actor: Actor,
    twin: Actor,
}

struct Trial<'a> {
    mode: Mode,
    launcher: &'a Launcher<'a>,
    chance: Chance,
    listener: Listener,
    disk: Disk,
    /// Number of versions that were equal to the reference.
    compared: u32,
    /// The steps so far and the command that repeats them, which a failure prints.
    steps: Vec<String>,
    replay: String,
}

/// Returns the number of compared versions, or `None` if the test is skipped.
pub(super) fn run(kind: Kind, mode: Mode, launcher: &Launcher<'_>, seed: u64, replay: String) -> Option<u32> {
    let disk = Disk::create(kind, mode.is_single_file(), seed)?;
    let listener = Listener::new(disk.home());
    launcher.prepare(&disk, seed);
    let mut outsider =
        Pair { name: "outsider", actor: listener.spawn(&disk.state), twin: listener.spawn(&disk.reference) };
    let chance = Chance::new(seed);
    let mut trial = Trial { mode, launcher, chance, listener, disk, compared: 0, steps: Vec::new(), replay };
    trial.run_agent(&mut outsider);
    for _ in 0..RESTARTS {
        trial.change_while_stopped(&mut outsider);
        trial.run_agent(&mut outsider);
    }
    Run::of(&mut launcher.cairn(&["rm", trial.disk.name(), "--yes"])).expect(0);
    Some(trial.compared)
}

impl Trial<'_> {
    fn run_agent(&mut self, outsider: &mut Pair) {
        self.note("the agent starts");
        let command = self.listener.command(&self.disk.state);
        let agent = self.launcher.start(&self.disk, self.mode, &self.hooks(), &command);
        let actor = self.listener.accept();
        let mut program = Pair { name: "program", actor, twin: self.listener.spawn(&self.disk.reference) };
        // The agent reads the state in another way if the program keeps no file open.
        let mut slots = self.chance.percent(75).then(Slots::default);
        for round in 1..=ROUNDS {
            self.disturb(&agent);
            for _ in 0..*self.chance.one(&ROUND_LENGTHS) {
                self.step(&mut program, outsider, slots.as_mut());
            }
            // The changes of the last round are left to the stop.
            if round == ROUNDS {
                break;
            }
            if self.mode.is_sync() {
                let fsync = self.chooser().fsync();
                self.execute(&mut program, &fsync);
                self.check_newest(&program.twin.unsynced());
            }
            if self.mode.is_periodic() {
                self.check_next_save(&agent);
            }
        }
        if self.chance.percent(50) {
            self.note("the files settle");
            std::thread::sleep(SETTLED_AGE);
        }
        self.note("the agent stops");
        agent.stop();
        self.check_newest(&[]);
        self.check_state();
    }

    fn change_while_stopped(&mut self, outsider: &mut Pair) {
        if self.chance.percent(20) {
            self.note("the state is deleted");
            let remove = if self.mode.is_single_file() { fs::remove_file } else { fs::remove_dir_all };
            return remove(self.mode.state_in(&self.disk.state)).unwrap();
        }
        for _ in 0..self.chance.below(3) {
            let operation = if self.chance.percent(40) { self.chooser().backdated() } else { self.chooser().brief() };
            self.execute(outsider, &operation);
        }
    }

    /// Does what changes no file, but may change what the agent and the kernel know about the files.
    fn disturb(&mut self, agent: &Running) {
        if self.chance.percent(25) {
            self.note("the files age");
            std::thread::sleep(TRUSTED_AGE);
            self.check_next_save(agent);
        }
        if self.chance.percent(20) {
            self.check_state();
        }
        if self.chance.percent(30) {
            self.note("the kernel forgets its inodes");
            self.disk.forget_inodes();
        }
        if self.chance.percent(10) {
            self.note("a save is requested");
            agent.request_save();
        }
    }

    fn step(&mut self, program: &mut Pair, outsider: &mut Pair, slots: Option<&mut Slots>) {
        let (pair, operation) = match (self.chance.below(10), slots) {
            (0, _) => (outsider, self.chooser().brief()),
            (1..=4, Some(slots)) => (&mut *program, self.chooser().lasting(slots)),
            _ => (&mut *program, self.chooser().brief()),
        };
        if self.execute(pair, &operation) && operation.is_sync() && self.mode.is_sync() {
            self.check_newest(&program.twin.unsynced());
        }
    }

    fn chooser(&mut self) -> Chooser<'_> {
        Chooser {
            chance: &mut self.chance,
            listing: tree::list(&self.disk.reference),
            is_single_file: self.mode.is_single_file(),
        }
    }

    /// Executes an operation on both sides, and returns whether it has succeeded.
    fn execute(&mut self, pair: &mut Pair, operation: &Operation) -> bool {
        let expected = pair.twin.execute(operation);
        self.note(&format!("{}: {operation:?} = {expected:?}", pair.name));
        assert_eq!(pair.actor.execute(operation), expected, "{}: {operation:?} has another result", self.mode.name);
        expected.is_ok()
    }

    /// Returns flags that log the start of each save, and the version that the agent then reports as saved.
    fn hooks(&self) -> [String; 2] {
        let log = self.saves_log();
        let log = log.display();
        [format!("--before-save=echo begun >> {log}"), format!("--after-save=echo $CAIRN_SAVED >> {log}")]
    }

    fn saves_log(&self) -> PathBuf {
        self.disk.home().join("saves")
    }

    /// Compares the first version that the agent reports after an inspection which begins from now on.
    fn check_next_save(&mut self, agent: &Running) {
        let read = || fs::read_to_string(self.saves_log()).unwrap_or_default();
        let earlier = read().len();
        if !self.mode.is_periodic() {
            agent.request_save();
        }
        let version: u64 = until("the agent reports the state as saved", || {
            read()[earlier..].split_once("begun")?.1.rsplit_once('\n')?.0.lines().find_map(|line| line.parse().ok())
        });
        self.note(&format!("the agent reports version {version} as saved"));
        self.check_version(&["--version", &version.to_string()], &[]);
    }

    fn check_newest(&mut self, unsynced: &[Unsynced]) {
        self.note("the newest version is loaded");
        self.check_version(&[], unsynced);
    }

    fn check_version(&mut self, selection: &[&str], unsynced: &[Unsynced]) {
        let out = self.disk.home().join("loaded");
        fs::create_dir(&out).unwrap();
        let mut load = self.launcher.cairn(&["load", self.disk.name(), "--force", "--out"]);
        Run::of(load.arg(self.mode.state_in(&out)).args(selection)).expect(0);
        self.compare("the version", &out, unsynced);
        fs::remove_dir_all(out).unwrap();
        self.compared += 1;
    }

    fn check_state(&mut self) {
        self.note("root reads the state, as a backup job does");
        self.compare("the state", &self.disk.state, &[]);
    }

    fn compare(&self, what: &str, dir: &Path, unsynced: &[Unsynced]) {
        let lines = tree::differences(dir, &self.disk.reference, unsynced);
        assert!(lines.is_empty(), "{}: {what} differs from the reference:\n{}", self.mode.name, lines.join("\n"));
    }

    fn note(&mut self, step: &str) {
        self.steps.push(format!("{:4} {step}", self.steps.len() + 1));
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "{}\nThe last of these steps failed. Repeat them with:\n{}\n",
                self.steps.join("\n"),
                self.replay
            );
        }
    }
}
