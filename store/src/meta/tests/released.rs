//! Replays histories of each release, which must still produce the same replies and the same states.
//!
//! A rule changes only together with the cluster's [level](crate::level), so these histories stay valid permanently.

use std::path::PathBuf;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde::{Deserialize, Serialize};

use super::callers::closed_logs;
use super::script;
use crate::digest::Digest;
use crate::level::Level;
use crate::meta::apply::Position;
use crate::meta::command::{Command, Entry};
use crate::meta::state::State;
use crate::record;

const KIND: record::Kind = record::Kind { tag: *b"HIST", version: 1 };
/// The releases, and the number of histories of each.
const RELEASES: [(&str, usize); 4] = [("0.1.0", 40), ("0.2.0", 71), ("0.3.0", 79), ("0.4.0", 84)];
/// Number of random histories that a release records.
const RANDOM_HISTORIES: usize = 40;
/// Shortest random history that is recorded, in entries.
const ENTRIES_MIN: usize = 40;

/// A log and its results.
#[derive(Debug, Serialize, Deserialize)]
struct History {
    /// Term and command of each entry, in order.
    entries: Vec<(u64, Entry)>,
    /// Digest of all replies.
    replies: Digest,
    /// Digest of the snapshot after the last entry.
    state: Digest,
}

impl History {
    fn of(entries: Vec<(u64, Entry)>) -> Self {
        let (mut state, mut replies) = (State::default(), Vec::new());
        for (index, (term, entry)) in (1..).zip(&entries) {
            replies.push(state.apply(Position { term: *term, index }, entry));
        }
        let snapshot: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
        let replies = record::encode(KIND, &replies).unwrap();
        Self { entries, replies: Digest::of(&replies), state: Digest::of(&snapshot) }
    }
}

fn path(release: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/histories-{release}.bin"))
}

/// `UPDATE_FIXTURE=1` records the histories of this build's version. Those of earlier releases stay.
#[test]
fn histories_of_each_release_lead_to_the_same_states() {
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        std::fs::write(path(env!("CARGO_PKG_VERSION")), recorded()).unwrap();
    }
    for (release, histories) in RELEASES {
        let kept = std::fs::read(path(release)).unwrap();
        let (mut rest, mut count) = (kept.as_slice(), 0);
        while !rest.is_empty() {
            let (history, after) = record::decode::<History>(KIND, rest).unwrap();
            let again = History::of(history.entries);
            assert_eq!(again.replies, history.replies, "the replies of history {count} of {release}");
            assert_eq!(again.state, history.state, "the state after history {count} of {release}");
            let encoded = record::encode(KIND, &again).unwrap();
            assert!(rest.starts_with(&encoded), "the encoding of history {count} of {release} has changed");
            (rest, count) = (after, count + 1);
        }
        assert_eq!(count, histories, "{release}");
    }
}

/// Returns random histories of closed clusters, and the histories of the golden scripts that raise the level.
fn recorded() -> Vec<u8> {
    let mut runner = TestRunner::deterministic();
    let logs = std::iter::repeat_with(|| closed_logs().new_tree(&mut runner).unwrap().current());
    let long = logs.filter(|log| log.len() >= ENTRIES_MIN).take(RANDOM_HISTORIES);
    let random = long.map(|log| log.into_iter().map(|(at, entry)| (at.term, at_newest_level(entry))).collect());
    let raises =
        |log: &Vec<(u64, Entry)>| log.iter().any(|(_, entry)| matches!(entry.command, Command::Raise { .. }));
    let scripted = script::logs().into_iter().filter(raises);
    random.chain(scripted).flat_map(|entries| record::encode(KIND, &History::of(entries)).unwrap()).collect()
}

/// Makes a raise lead to the level of this build.
fn at_newest_level(mut entry: Entry) -> Entry {
    if let Command::Raise { level, .. } = &mut entry.command {
        *level = Level::NEWEST;
    }
    entry
}
