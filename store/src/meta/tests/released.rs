//! Replays histories of release 0.1.0, which must still produce the same replies and the same states.
//!
//! A rule changes only together with the cluster's [level](crate::level), so these histories stay valid permanently.

use std::path::PathBuf;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use serde::{Deserialize, Serialize};

use super::draft::logs;
use crate::digest::Digest;
use crate::meta::apply::Position;
use crate::meta::command::Entry;
use crate::meta::state::State;
use crate::record;

const KIND: record::Kind = record::Kind { tag: *b"HIST", version: 1 };
/// Number of histories.
const HISTORIES: usize = 40;
/// Shortest history that is kept, in entries.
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

/// `UPDATE_FIXTURE=1` rewrites the histories. Use it only for behaviour that has not been released.
#[test]
fn histories_of_0_1_0_lead_to_the_same_states() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/histories-0.1.0.bin");
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        std::fs::write(&path, drawn()).unwrap();
    }
    let kept = std::fs::read(path).unwrap();
    let (mut rest, mut count) = (kept.as_slice(), 0);
    while !rest.is_empty() {
        let (history, after) = record::decode::<History>(KIND, rest).unwrap();
        let again = History::of(history.entries);
        assert_eq!(again.replies, history.replies, "the replies of history {count}");
        assert_eq!(again.state, history.state, "the state after history {count}");
        let encoded = record::encode(KIND, &again).unwrap();
        assert!(rest.starts_with(&encoded), "the encoding of the entries of history {count} has changed");
        (rest, count) = (after, count + 1);
    }
    assert_eq!(count, HISTORIES);
}

fn drawn() -> Vec<u8> {
    let mut runner = TestRunner::deterministic();
    let logs = std::iter::repeat_with(|| logs().new_tree(&mut runner).unwrap().current().0);
    let long = logs.filter(|log| log.len() >= ENTRIES_MIN).take(HISTORIES);
    let entries = long.map(|log| log.into_iter().map(|(at, entry)| (at.term, entry)).collect());
    entries.flat_map(|entries| record::encode(KIND, &History::of(entries)).unwrap()).collect()
}
