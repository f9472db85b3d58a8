//! Snapshot fixtures with every reply that the state machine can store, for each version of the format.

use std::path::PathBuf;
use std::time::Duration;

use super::fixture::assert_written_as;
use super::ids;
use crate::digest::Digest;
use crate::level::Level;
use crate::meta::command::{Outcome, Rejection, Reply, Source};
use crate::meta::reply::{KeyRejection, SteerRejection};
use crate::meta::state::{Answer, State};
use crate::segment::{Epoch, Version};
use crate::time::LogTime;

#[test]
fn every_reply_matches_the_fixture_of_each_version() {
    let state = storing(Level::FIRST, replies());
    assert_written_as("answers-v7.bin", &state);
    // Most versions added new rejections.
    let older = [
        ("answers-v6.bin", 0),
        ("answers-v5.bin", 2),
        ("answers-v4.bin", 6),
        ("answers-v3.bin", 11),
        ("answers-v2.bin", 17),
        ("answers-v1.bin", 19),
    ];
    for (name, fewer) in older {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(name);
        let older = State::read(&mut &std::fs::read(&path).unwrap()[..]).unwrap().answers;
        assert_eq!(older.len(), state.answers.len() - fewer);
        assert!(older.iter().all(|(id, answer)| state.answers.get(id) == Some(answer)));
    }
}

#[test]
fn rejections_of_key_commands_match_the_fixture_of_version_8() {
    let refused = [
        KeyRejection::NoSuchKey("web".parse().unwrap()),
        KeyRejection::NameTaken("web".parse().unwrap()),
        KeyRejection::Known,
        KeyRejection::TooMany(4096),
        KeyRejection::Rights("a rule".into()),
        KeyRejection::NotEnrolled(ids::node(3)),
        KeyRejection::NoClusterKey,
        KeyRejection::OtherKeys(ids::node(3)),
    ];
    assert_written_as("answers-v8.bin", &storing(Level(3), refused.map(|why| Err(why.into())).into()));
}

#[test]
fn rejections_by_rules_and_orders_match_the_fixture_of_version_8() {
    let node = || "n2".parse().unwrap();
    let refused = [
        SteerRejection::Never(node()),
        SteerRejection::Maintenance,
        SteerRejection::Preferred(node()),
        SteerRejection::Moving(node()),
        SteerRejection::RollingBack(Version(5)),
        SteerRejection::NoSuchNode(node()),
        SteerRejection::Down(node()),
        SteerRejection::NoCopy(Version(5)),
    ];
    assert_written_as("answers-steer-v8.bin", &storing(Level(3), refused.map(|why| Err(why.into())).into()));
}

fn storing(level: Level, replies: Vec<Reply>) -> State {
    let mut state = State { level, ..State::default() };
    for (number, reply) in (0..).zip(replies) {
        let answer = Answer { until: LogTime(60_000 + number), fingerprint: number, reply };
        state.remember_answer(ids::request(number), answer);
    }
    state
}

fn replies() -> Vec<Reply> {
    use Rejection as R;
    let node = ids::node(3);
    let done = [
        Outcome::Done,
        Outcome::Joined { node, cluster: ids::cluster(1) },
        Outcome::Registered { segment: ids::segment(2), epoch: Epoch(4) },
        Outcome::Committed {
            segment: ids::segment(2),
            version: Version(5),
            epoch: Epoch(4),
            digest: Digest::of(b"bytes"),
            size: 70_000,
        },
        Outcome::Claimed { epoch: Epoch(6), head: Version(5) },
    ];
    // Since version 5. It comes after the rejections, so that they keep their numbers.
    let later = [Outcome::Renewed { span: Duration::from_millis(2500) }];
    let refused = [
        R::AlreadyFounded,
        R::NotFounded,
        R::NoSuchNode(node),
        R::NodeNameTaken("n1".into()),
        R::TooManyNodes(64),
        R::NameTaken { owner: Some(node) },
        R::NoSuchSegment,
        R::NoSuchVersion(Version(5)),
        R::NotOwner { owner: None },
        R::StaleEpoch { current: Epoch(6) },
        R::HeadMoved { head: Version(7) },
        R::StorageOnly,
        R::TooFewCopies { have: 1, need: 2 },
        R::NoOwnCopy,
        R::ReceiptExpired,
        R::CopySpent,
        R::OtherBytes,
        R::Redundant,
        R::TooManyCopies,
        R::NotEmpty,
        R::Retained(Version(5)),
        R::NotExpired,
        R::RequestExpired,
        R::RequestMismatch,
        R::RequestsFull,
        R::OutOfBounds("size".into()),
        R::Pinned(Version(5)),
        R::TooManyPins(64),
        R::TooFewStay { have: 1, need: 3 },
        R::OwnersCopy,
        R::Draining(node),
        R::NotDraining(node),
        R::LastNode,
        R::LastCopy(Version(5)),
        R::NotEmptied { copies: 300, owned: 2 },
        R::NodeRemoved(node),
        R::HasSegments,
        R::OtherSource(Source { cluster: ids::cluster(2), revision: 90 }),
        R::Restoring,
        R::Recovering,
        R::NotRecovering,
        R::Leased { owner: node, until: LogTime(70_000) },
        R::NoLease,
        R::NotLapsed,
    ];
    // Since version 6.
    let newest = [R::NoObject, R::Archived];
    let outcomes = done.iter().chain(&later).map(outcome);
    let refusals = refused.iter().chain(&newest).map(rejection);
    assert!(outcomes.eq(0..done.len() + later.len()) && refusals.eq(0..refused.len() + newest.len()));
    let before = done.into_iter().map(Ok).chain(refused.into_iter().map(Err)).chain(later.into_iter().map(Ok));
    before.chain(newest.into_iter().map(Err)).collect()
}

/// The match is exhaustive, so that a new outcome fails to compile until it is added here and to `replies`.
fn outcome(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Done => 0,
        Outcome::Joined { .. } => 1,
        Outcome::Registered { .. } => 2,
        Outcome::Committed { .. } => 3,
        Outcome::Claimed { .. } => 4,
        Outcome::Renewed { .. } => 5,
    }
}

/// The match is exhaustive, so that a new rejection fails to compile until it is added here and to `replies`.
fn rejection(rejection: &Rejection) -> usize {
    match rejection {
        Rejection::AlreadyFounded => 0,
        Rejection::NotFounded => 1,
        Rejection::NoSuchNode(_) => 2,
        Rejection::NodeNameTaken(_) => 3,
        Rejection::TooManyNodes(_) => 4,
        Rejection::NameTaken { .. } => 5,
        Rejection::NoSuchSegment => 6,
        Rejection::NoSuchVersion(_) => 7,
        Rejection::NotOwner { .. } => 8,
        Rejection::StaleEpoch { .. } => 9,
        Rejection::HeadMoved { .. } => 10,
        Rejection::StorageOnly => 11,
        Rejection::TooFewCopies { .. } => 12,
        Rejection::NoOwnCopy => 13,
        Rejection::ReceiptExpired => 14,
        Rejection::CopySpent => 15,
        Rejection::OtherBytes => 16,
        Rejection::Redundant => 17,
        Rejection::TooManyCopies => 18,
        Rejection::NotEmpty => 19,
        Rejection::Retained(_) => 20,
        Rejection::NotExpired => 21,
        Rejection::RequestExpired => 22,
        Rejection::RequestMismatch => 23,
        Rejection::RequestsFull => 24,
        Rejection::OutOfBounds(_) => 25,
        Rejection::Pinned(_) => 26,
        Rejection::TooManyPins(_) => 27,
        Rejection::TooFewStay { .. } => 28,
        Rejection::OwnersCopy => 29,
        Rejection::Draining(_) => 30,
        Rejection::NotDraining(_) => 31,
        Rejection::LastNode => 32,
        Rejection::LastCopy(_) => 33,
        Rejection::NotEmptied { .. } => 34,
        Rejection::NodeRemoved(_) => 35,
        Rejection::HasSegments => 36,
        Rejection::OtherSource(_) => 37,
        Rejection::Restoring => 38,
        Rejection::Recovering => 39,
        Rejection::NotRecovering => 40,
        Rejection::Leased { .. } => 41,
        Rejection::NoLease => 42,
        Rejection::NotLapsed => 43,
        Rejection::NoObject => 44,
        Rejection::Archived => 45,
        // These never reply to a client's request, so they are never stored.
        Rejection::TooOld(_) => 46,
        Rejection::MembersChanged => 47,
        Rejection::Denied(_) => 48,
        // Since version 8, which has a fixture of its own.
        Rejection::Key(_) => 49,
        Rejection::Steer(_) => 50,
        Rejection::LogOpen => 51,
        Rejection::LogChanged => 52,
    }
}
