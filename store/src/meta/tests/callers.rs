//! Properties of a closed cluster (R19), checked on random logs whose entries have random callers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;

use super::draft::logs;
use super::ids;
use crate::access::{Right, Rights, Who};
use crate::level::Level;
use crate::meta::apply::Position;
use crate::meta::command::{AccessCommand, Command, Entry, NewKey, Rejection, Request};
use crate::meta::invariant::{broken, violations};
use crate::meta::state::State;
use crate::time::LogTime;

/// Number of entries with which every random log creates its cluster of four nodes.
const SET_UP_ENTRIES: usize = 4;

/// Generates the caller of an entry. Most are operators, so that the log makes progress.
fn caller() -> impl Strategy<Value = Who> {
    prop_oneof![
        6 => Just(Who::Operator(ids::node(1))),
        1 => Just(Who::Application(ids::node(2))),
        1 => Just(Who::Anonymous),
        6 => (1..=3u64).prop_map(|number| Who::Key(ids::key('p', number))),
    ]
}

/// Generates a change of one of a few keys. [`closed_logs`] fills in its request.
fn change() -> impl Strategy<Value = AccessCommand> {
    let rights = (subsequence(Right::ALL.to_vec(), 1..=5), select(vec![None, Some("a"), Some("b")]));
    let span = prop::option::of(select(vec![50, 3_600_000]).prop_map(Duration::from_millis));
    (0..6u8, select(vec!["web", "db", "job"]), 1..=3u64, rights, span).prop_map(
        |(what, name, number, (may, on), span)| {
            let request = Request { id: ids::request(0), until: LogTime(0) };
            let key =
                NewKey { name: name.parse().unwrap(), public: ids::key('p', number), pin: ids::key('x', 1), span };
            let on = on.into_iter().map(|name| name.parse().unwrap()).collect();
            let rights = Rights { may: may.into_iter().collect(), on };
            match what {
                0 => AccessCommand::Revoke { request, name: key.name },
                1 => AccessCommand::Renew { request, key, grace: Duration::from_millis(200) },
                _ => AccessCommand::Grant { request, key, rights, is_invitation: false },
            }
        },
    )
}

/// Returns the commands that close the cluster of a random log.
fn closing() -> Vec<Command> {
    let members: BTreeMap<_, _> = (1..=4).map(|number| (ids::node(number), ids::incarnation(number))).collect();
    let enrolled = members.iter().map(|(&node, &incarnation)| AccessCommand::Enroll {
        node,
        incarnation,
        keys: ids::node_keys(node.0),
    });
    let close = Command::Access(AccessCommand::Close);
    let keys = enrolled.chain([AccessCommand::FirstKey(ids::key('x', 1))]).map(Command::Access);
    [Command::Raise { level: Level::KEYS, members: members.clone() }].into_iter().chain(keys).chain([close]).collect()
}

/// Generates logs of a cluster that is closed right after its creation.
pub(super) fn closed_logs() -> impl Strategy<Value = Vec<(Position, Entry)>> {
    let extras = prop::collection::vec((caller(), prop::option::weighted(0.3, (caller(), change()))), 80);
    (logs(), extras).prop_map(|(log, extras)| {
        let (set_up, rest) = log.0.split_at(SET_UP_ENTRIES);
        let with = |(at, entry): &(Position, Entry), command| (*at, Entry { command, ..entry.clone() });
        let mut all = set_up.to_vec();
        all.extend(closing().into_iter().map(|command| with(&set_up[0], command)));
        for (original @ (at, entry), (who, change)) in rest.iter().zip(extras) {
            if let Some((who, mut change)) = change {
                if let AccessCommand::Grant { request, .. }
                | AccessCommand::Renew { request, .. }
                | AccessCommand::Revoke { request, .. } = &mut change
                {
                    *request = Request { id: ids::request(1000 + at.index), until: entry.stamp.clock };
                }
                all.push(with(original, Command::Access(change).by(who)));
            }
            all.push(with(original, entry.command.clone().by(who)));
        }
        (1..).zip(all).map(|(index, (at, entry))| (Position { index, ..at }, entry)).collect()
    })
}

/// Returns the state after an entry that only advances log time.
fn ticked(state: &State, at: Position, entry: &Entry) -> State {
    let mut state = state.clone();
    state.apply(at, &Entry { command: Command::Tick, ..entry.clone() }).unwrap();
    state
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_and_snapshots_keep_the_keys(log in closed_logs()) {
        let mut state = State::default();
        for (at, entry) in log {
            let before = state.clone();
            let reply = state.apply(at, &entry);
            prop_assert_eq!(violations(&state), Vec::<String>::new(), "after {:?}: {:?}", entry, reply);
            prop_assert_eq!(broken(&before, &state), Vec::<String>::new(), "by {:?}: {:?}", entry, reply);
        }
        prop_assert!(state.access.is_closed);
        let snapshot: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
        prop_assert_eq!(State::read(&mut &snapshot[..]).unwrap(), state);
    }

    #[test]
    fn key_changes_only_what_its_grant_covers(log in closed_logs()) {
        let mut state = State::default();
        for (at, entry) in log {
            let idle = ticked(&state, at, &entry);
            let reply = state.apply(at, &entry);
            if let Err(Rejection::Denied(_)) = reply {
                prop_assert_eq!(&state, &idle, "{:?}", entry);
            }
            let (Who::Key(key), _) = entry.command.unwrapped() else { continue };
            let valid = idle.access.grants.get(&key).filter(|grant| grant.expires.is_none_or(|end| idle.time < end));
            let Some(grant) = valid else {
                prop_assert_eq!(&state, &idle, "{:?}", entry);
                continue;
            };
            if grant.rights.may.contains(&Right::Operate) {
                continue;
            }
            prop_assert_eq!((&state.access, &state.members), (&idle.access, &idle.members), "{:?}", entry);
            let all = idle.segments.values().chain(state.segments.values());
            for segment in all.filter(|segment| idle.segments.get(&segment.id) != state.segments.get(&segment.id)) {
                let top = segment.name.as_str().split('/').next().unwrap();
                let on = &grant.rights.on;
                prop_assert!(on.is_empty() || on.iter().any(|scope| scope.as_str() == top), "{:?}", entry);
            }
        }
    }
}

/// The properties above are useful only if keys are both accepted and denied.
#[test]
fn random_callers_get_all_expected_replies() {
    let mut runner = TestRunner::deterministic();
    let mut seen = BTreeSet::new();
    for _ in 0..200 {
        let mut state = State::default();
        for (at, entry) in closed_logs().new_tree(&mut runner).unwrap().current() {
            let reply = match state.apply(at, &entry) {
                Ok(outcome) => format!("{outcome:?}"),
                Err(Rejection::Denied(denial)) => format!("{denial:?}"),
                Err(_) => continue,
            };
            if let (Who::Key(_), _) = entry.command.unwrapped() {
                seen.insert(reply.split([' ', '(']).next().unwrap().to_owned());
            }
        }
    }
    for reply in ["Registered", "Committed", "Claimed", "Unknown", "Expired", "Lacks"] {
        assert!(seen.contains(reply), "{reply} is not in {seen:?}");
    }
}
