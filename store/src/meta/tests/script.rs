//! Runs the golden scripts.

mod application;
mod commit_log;
mod history;
mod keys;
mod parse;
mod print;
mod steer;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::parse::Words;
pub(super) use self::parse::profile;
use self::print::Printer;
use super::ids;
use crate::access::Who;
use crate::level::Level;
use crate::meta::apply::Position;
use crate::meta::backup::Backup;
use crate::meta::command::{AccessCommand, Command, Entry, Reply, Stamp};
use crate::meta::event::Watched;
use crate::meta::history::History;
use crate::meta::invariant::violations;
use crate::meta::state::State;
use crate::node::Role;
use crate::time::{LogTime, WallTime};

#[test]
fn golden_scripts() {
    let mut wrong = Vec::new();
    for path in scripts() {
        let expected = std::fs::read_to_string(&path).unwrap();
        let printed = Script::default().run(&expected);
        if printed != expected && std::env::var_os("UPDATE").is_some() {
            std::fs::write(&path, &printed).unwrap();
        } else if printed != expected {
            wrong.push(difference(&path, &expected, &printed));
        }
    }
    assert!(wrong.is_empty(), "{} scripts differ (UPDATE=1 rewrites them)\n\n{}", wrong.len(), wrong.join("\n"));
}

/// Returns the log of each cluster that a script creates, as terms and entries.
pub(super) fn logs() -> Vec<Vec<(u64, Entry)>> {
    let mut logs = Vec::new();
    for path in scripts() {
        let mut script = Script::default();
        script.run(&std::fs::read_to_string(path).unwrap());
        logs.extend(script.earlier_logs);
        logs.push(script.log);
    }
    logs
}

fn scripts() -> Vec<PathBuf> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/meta/testscripts");
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|ext| ext == "txt"));
    paths.sort();
    assert!(!paths.is_empty());
    paths
}

fn difference(path: &Path, expected: &str, printed: &str) -> String {
    let same = expected.lines().zip(printed.lines()).take_while(|(a, b)| a == b).count();
    let part = |text: &str| text.lines().skip(same.saturating_sub(2)).take(6).collect::<Vec<_>>().join("\n");
    let name = path.file_name().unwrap_or_default().display();
    format!("--- {name}:{} should be\n{}\n+++ is\n{}\n", same + 1, part(expected), part(printed))
}

struct Script {
    state: State,
    history: History,
    printer: Printer,
    /// The number of the current cluster.
    cluster: u64,
    /// The backup of the previous cluster.
    backup: Option<Backup>,
    /// The terms and entries that the current cluster has applied.
    log: Vec<(u64, Entry)>,
    earlier_logs: Vec<Vec<(u64, Entry)>>,
}

impl Default for Script {
    fn default() -> Self {
        let (state, history, printer) = (State::default(), History::default(), Printer::default());
        Self { state, history, printer, cluster: 1, backup: None, log: Vec::new(), earlier_logs: Vec::new() }
    }
}

impl Script {
    /// Runs the script and returns it with the actual output.
    fn run(&mut self, script: &str) -> String {
        let mut printed = String::new();
        for line in script.lines().filter(|line| !line.starts_with(' ')) {
            printed.push_str(line);
            printed.push('\n');
            for output in self.line(line) {
                printed.push_str("  ");
                printed.push_str(&output);
                printed.push('\n');
            }
        }
        printed
    }

    fn line(&mut self, line: &str) -> Vec<String> {
        let mut words = Words::of(line);
        match words.first() {
            "" | "#" => Vec::new(),
            ">" => self.step(words),
            "cluster" => self.set_up(words),
            "restart" => self.restart(),
            "another" => self.found_another(words),
            "watch" => {
                let from = words.or("from", "1").parse().unwrap();
                words.finish();
                self.printer.events(&self.history, from)
            }
            question => {
                let answer = self.printer.answer(&self.state, question, &mut words);
                words.finish();
                answer
            }
        }
    }

    /// `> CLOCK[@TERM] COMMAND KEY=VALUE…`. The term defaults to 1, and `stamp=` gives the stamp a different term.
    /// `as=` names the caller's public key, and `while=open` makes the command depend on an open cluster.
    fn step(&mut self, mut words: Words<'_>) -> Vec<String> {
        let at = words.first();
        let (clock, term) = at.split_once('@').unwrap_or((at, "1"));
        let (clock, term) = (parse::time(clock), term.parse().unwrap());
        let stamp = Stamp { clock, term: words.or("stamp", "").parse().unwrap_or(term) };
        let now = if stamp.term == term { self.state.time.max(clock) } else { self.state.time };
        let who = words.optional("as").map_or(Who::Anonymous, |key| self.state.identify(keys::public(key)));
        let command = parse::command(&mut words, now, &mut self.printer, self.backup.as_ref()).by(who);
        let command = if words.optional("while") == Some("open") { command.while_open() } else { command };
        words.finish();
        let reply = self.apply(term, stamp, command);
        let mut output = vec![self.printer.reply(&reply)];
        output.extend(violations(&self.state).into_iter().map(|what| format!("BROKEN: {what}")));
        output
    }

    /// `cluster executors=3 storage=1`: creates the members for most scripts, all up, at log time 0.
    ///
    /// With `closed=yes`, cluster `k1` has the key `x1`, and its nodes have `m1`, `m2`… Cluster `k2` has `x2`, and
    /// `m11`, `m12`…
    fn set_up(&mut self, mut words: Words<'_>) -> Vec<String> {
        let executors: u64 = words.or("executors", "3").parse().unwrap();
        let storage: u64 = words.or("storage", "0").parse().unwrap();
        let is_closed = words.or("closed", "no") == "yes";
        words.finish();
        let first_keys = 10 * (self.cluster - 1);
        let keys_of = |number| ids::node_keys(first_keys + number);
        if is_closed {
            let cluster_key = ids::key('x', self.cluster);
            let begin = AccessCommand::Begin { keys: keys_of(1), cluster_key, invitation: None };
            for command in [Command::Raise { level: Level::KEYS, members: BTreeMap::new() }, Command::Access(begin)] {
                self.apply(1, Stamp::default(), command).unwrap();
            }
        }
        for number in 1..=executors + storage {
            let role = if number <= executors { Role::Executor } else { Role::Storage };
            let (incarnation, profile) = (ids::incarnation(number), profile(number, role));
            let command = match number {
                1 => Command::Found { cluster: ids::cluster(self.cluster), incarnation, profile },
                _ if is_closed => {
                    Command::Admit { incarnation, profile, supports: Level::KEYS, keys: Some(keys_of(number)) }
                        .by(Who::Operator(ids::node(1)))
                }
                _ => Command::Join { incarnation, profile },
            };
            self.apply(1, Stamp::default(), command).unwrap();
            self.apply(1, Stamp::default(), Command::Mark { node: ids::node(number), up: true }).unwrap();
        }
        Vec::new()
    }

    /// `another cluster=k2 executors=2`: creates a new cluster, and keeps the current state as its backup.
    fn found_another(&mut self, mut words: Words<'_>) -> Vec<String> {
        let backup = Backup { taken: WallTime(7), state: self.state.clone() };
        let bytes: Vec<u8> = backup.records().flat_map(Result::unwrap).collect();
        self.backup = Some(Backup::read(&mut &bytes[..]).unwrap());
        assert_eq!(self.backup, Some(backup.at_lowest_level()));
        self.earlier_logs.push(std::mem::take(&mut self.log));
        self.state = State::default();
        self.history = History::default();
        self.cluster = ids::number('k', words.or("cluster", "k2"));
        self.set_up(words)
    }

    /// Writes and reloads a snapshot, as a restarting node does.
    fn restart(&mut self) -> Vec<String> {
        let bytes: Vec<u8> = self.state.records().flat_map(Result::unwrap).collect();
        let restored = State::read(&mut &bytes[..]).unwrap();
        assert_eq!(restored, self.state);
        self.state = restored;
        self.history = History::after(self.state.revision);
        Vec::new()
    }

    fn apply(&mut self, term: u64, stamp: Stamp, command: Command) -> Reply {
        let position = Position { term, index: self.state.revision + 1 };
        let entry = Entry { stamp, at: WallTime(stamp.clock.0), command };
        let before = Watched::of(&self.state);
        let reply = self.state.apply(position, &entry);
        self.history.record(&before, &self.state, entry.at);
        self.log.push((term, entry));
        reply
    }
}

/// Formats a log time as hours, minutes, seconds and milliseconds.
fn clock(time: LogTime) -> String {
    let mut left = time.0;
    let mut parts = Vec::new();
    for (unit, millis) in [("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("", 1)] {
        if left >= millis {
            parts.push(format!("{}{unit}", left / millis));
            left %= millis;
        }
    }
    if parts.is_empty() { "0".into() } else { parts.join("+") }
}
