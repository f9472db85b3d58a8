//! Snapshot fixtures for each version of the format. All later releases must be able to read them.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::{ids, script};
use crate::access::{Grant, KeyKind, Right, Rights};
use crate::archive::{Archive, Object, Policy, Reach};
use crate::digest::Digest;
use crate::lease::Lease;
use crate::level::Level;
use crate::meta::apply::Position;
use crate::meta::command::{Command, Commit, Entry, Finding, Request, Scope, Source, Stamp};
use crate::meta::invariant::violations;
use crate::meta::snapshot::SnapshotError;
use crate::meta::state::{Access, Origin, Phase, State};
use crate::node::{NodeName, Role};
use crate::segment::{Ack, CopyState, Epoch, Kind, Receipt, Version};
use crate::steering::{Order, Placement, Retention, Rules, Stage, Steering, Task};
use crate::time::{LogTime, WallTime};

/// `UPDATE_FIXTURE=1` rewrites the fixture. After a release, a change needs a new format version and a migration
/// instead.
#[test]
fn the_snapshot_of_version_7_is_written_and_read() {
    assert_written_as("snapshot-v7.bin", &state());
    // Read-only access to global storage was added later, without any other change to the format.
    let tiers = [(ids::node(4), Reach::Readable(ids::tier(1)))].into_iter().collect();
    assert_written_as("snapshot-v7-readable.bin", &State { tiers, ..State::default() });
}

/// Written since 0.2.0, once the cluster's level has been raised.
#[test]
fn the_snapshot_of_version_8_is_written_and_read() {
    assert_written_as("snapshot-v8.bin", &newest());
}

#[test]
fn a_snapshot_of_a_higher_level_is_refused_with_the_release_to_install() {
    let state = State { level: Level(Level::NEWEST.0 + 1), ..state() };
    let written: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
    let refused = State::read(&mut &written[..]).unwrap_err().to_string();
    assert_eq!(refused, "the cluster is at level 7, this build supports up to 6: install a newer release");
}

#[track_caller]
pub(super) fn assert_written_as(fixture: &str, state: &State) {
    let written: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(fixture);
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        std::fs::write(&path, &written).unwrap();
    }
    let kept = std::fs::read(&path).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), *state);
    assert!(kept == written, "the encoding of the state has changed");
}

/// This version has no epoch floor for forgotten names.
#[test]
fn the_snapshot_of_version_6_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v6.bin")).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), before_floors());
}

/// This version has no records for global storage.
#[test]
fn the_snapshot_of_version_5_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v5.bin")).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), before_tiers());
}

/// This version has no leases.
#[test]
fn the_snapshot_of_version_4_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v4.bin")).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), before_leases());
}

/// This version has no origin.
#[test]
fn the_snapshot_of_version_3_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v3.bin")).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), before_origins());
}

/// This version has no removed members.
#[test]
fn the_snapshot_of_version_2_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v2.bin")).unwrap();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), before_removals());
}

/// This version has no down-since times.
#[test]
fn the_snapshot_of_version_1_is_read() {
    let kept = std::fs::read(PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("fixtures/snapshot-v1.bin")).unwrap();
    let mut expected = before_removals();
    assert!(!expected.down.is_empty() && expected.down.values().all(|since| *since < expected.time));
    expected.down = expected.down.keys().map(|node| (*node, expected.time)).collect();
    assert_eq!(State::read(&mut &kept[..]).unwrap(), expected);
}

#[test]
fn snapshot_with_a_duplicate_record_is_rejected() {
    let records: Vec<_> = newest().records().map(Result::unwrap).collect();
    let (end, items) = records.split_last().unwrap();
    assert!(State::read(&mut &records.concat()[..]).is_ok());
    for again in &items[1..] {
        let twice = [&items.concat(), again, end].map(|bytes| bytes.as_slice()).concat();
        assert_matches!(State::read(&mut &twice[..]), Err(SnapshotError::Twice));
    }
}

/// Returns a state with every kind of record.
fn newest() -> State {
    let mut state = with_keys();
    let segment = state.segments.values().find(|segment| !segment.versions.is_empty()).unwrap().clone();
    state.attach(segment.id, segment.head, &r#"{"mode":384}"#.to_owned().try_into().unwrap());
    assert_eq!(state.attributes.len(), 1);
    state
}

/// Returns the sample state as a closed cluster, with every kind of key and every right.
pub(super) fn with_keys() -> State {
    let grant = |name: &str, rights, span: Option<Duration>, kind| Grant {
        name: name.parse().unwrap(),
        rights,
        pin: ids::key('x', 1),
        span,
        expires: span.map(|span| LogTime(7).after(span)),
        kind,
    };
    let all = Rights { may: Right::ALL.into(), on: [].into() };
    let web =
        Rights { may: [Right::Load, Right::Save].into(), on: ["db", "web"].map(|on| on.parse().unwrap()).into() };
    let hour = Some(Duration::from_secs(3600));
    let grants = [
        grant("admin", all, None, KeyKind::Regular),
        grant("web", web.clone(), hour, KeyKind::Regular),
        grant("web", web, hour, KeyKind::Replaced),
        grant("fresh", Rights::to_join(), hour, KeyKind::Invitation),
        grant("used", Rights::to_join(), hour, KeyKind::Used(ids::incarnation(3))),
    ];
    let access = Access {
        is_closed: true,
        cluster_key: Some(ids::key('x', 2)),
        is_key_exposed: true,
        nodes: (1..=4).map(|number| (ids::node(number), ids::node_keys(number))).collect(),
        grants: (1..).zip(grants).map(|(number, grant)| (ids::key('p', number), Arc::new(grant))).collect(),
    };
    let mut state = State { level: Level(3), access, ..state() };
    let node: NodeName = "node-1".parse().unwrap();
    let placement = Placement { prefer: Some(node.clone()), never: ["node-2".parse().unwrap()].into() };
    let retention = Retention { within: Some(Duration::from_secs(1)), hourly: 2, daily: 3, every: 4 };
    let stage = Stage::Done { epoch: Epoch(5), head: Version(6) };
    let order = Some(Order { id: ids::request(7), task: Task::Move(node), stage, until: LogTime(8) });
    let steering = Steering {
        rules: Rules { placement, maintenance: true, retention },
        order,
        left: Some((ids::node(1), LogTime(9))),
    };
    let (id, head) =
        state.segments.values().map(|segment| (segment.id, segment.head)).max_by_key(|(_, head)| *head).unwrap();
    state.steering.insert(id, Arc::new(steering));
    state.labels.insert((id, head), Arc::new([("step".into(), "100".into())].into()));
    state
}

/// Returns a state with every kind of record of version 7 and most of their possible contents.
pub(super) fn state() -> State {
    State { floor: Epoch(5), ..before_floors() }
}

pub(super) fn before_floors() -> State {
    let mut state = before_tiers();
    state.tiers = [
        (ids::node(1), Reach::Up(ids::tier(1))),
        (ids::node(2), Reach::Down(None)),
        (ids::node(3), Reach::Down(Some(ids::tier(2)))),
    ]
    .into_iter()
    .collect();
    let archived = state.segments.values().find(|segment| segment.versions.len() > 1).unwrap().id;
    let object = |number, published, state| Object {
        id: ids::copy(number),
        tier: ids::tier(number),
        cluster: ids::cluster(number),
        published,
        state,
    };
    let objects =
        [(Version(1), object(1, true, CopyState::Durable)), (Version(2), object(7, false, CopyState::Missing))];
    let ended = [(Version(2), vec![ids::copy(20), ids::copy(21)])].into();
    let archive = Archive { policy: Some(Policy::Every(300)), objects: objects.into(), ended };
    state.archives.insert(archived, Arc::new(archive));
    state
}

pub(super) fn before_tiers() -> State {
    let mut state = before_leases();
    let owned = state.segments.values().find(|segment| segment.owner.is_some()).unwrap().id;
    state.leases.insert(owned, Lease::given(LogTime(7), Duration::from_millis(2500)));
    state
}

pub(super) fn before_leases() -> State {
    let mut state = before_origins();
    let source = Source { cluster: ids::cluster(7), revision: 70_000 };
    let (ancestors, floor) = ([source.cluster, ids::cluster(6)].into(), Epoch(1 << 32));
    // No log can produce this state: the other records belong to a cluster that was not restored.
    let origin = Origin { source, ancestors, floor, since: LogTime(5), phase: Phase::Over };
    state.origin = Some(Arc::new(origin));
    state
}

fn before_origins() -> State {
    let mut log = log();
    let (incarnation, profile) = (ids::incarnation(4), script::profile(4, Role::Storage));
    log.extend([
        Command::Join { incarnation, profile },
        Command::Drain { node: ids::node(4), draining: true },
        Command::Remove { node: ids::node(4), incarnation },
    ]);
    let state = applied(log);
    assert_eq!(state.removed.len(), 1);
    state
}

/// Returns the sample state without the items that older versions of the format cannot hold.
fn before_removals() -> State {
    applied(log())
}

fn applied(log: Vec<Command>) -> State {
    let mut state = State::default();
    for (clock, command) in (0..).zip(log) {
        let at = Position { term: 1, index: clock + 1 };
        let stamp = Stamp { clock: LogTime(clock), term: 1 };
        let _ = state.apply(at, &Entry { stamp, at: WallTime(1_700_000_000_000 + clock), command });
    }
    assert_eq!(violations(&state), Vec::<String>::new());
    assert!(state.cluster.is_some() && state.members.len() == 3 && state.segments.len() == 3);
    assert!(state.epochs.len() == 1 && state.gone.len() == 2);
    let (good, bad): (Vec<_>, Vec<_>) = state.answers.values().partition(|answer| answer.reply.is_ok());
    assert!(good.len() == 12 && bad.len() == 1, "{} and {}", good.len(), bad.len());
    state
}

fn log() -> Vec<Command> {
    let profile = |number, role| (ids::incarnation(number), script::profile(number, role));
    let (first, second, third) = (profile(1, Role::Executor), profile(2, Role::Executor), profile(3, Role::Storage));
    let request = |number: u64| Request { id: ids::request(number), until: LogTime(60_000 + number) };
    let register = |number: u64, name: &str, segment: u64, kind| Command::Register {
        request: request(number),
        name: name.parse().unwrap(),
        segment: ids::segment(segment),
        owner: ids::node(1),
        kind,
    };
    let receipt = |copy, node| Receipt { copy: ids::copy(copy), node: ids::node(node), until: LogTime(3_600_000) };
    let commit = |number, segment, after, receipts| Command::Commit {
        request: request(number),
        commit: Commit {
            segment: ids::segment(segment),
            owner: ids::node(1),
            epoch: Epoch(1),
            after: Version(after),
            size: 1_000_000 * (after + 1),
            digest: Digest::of(&[u8::try_from(after).unwrap()]),
            receipts,
            wanted: 2,
            ack: Ack::One,
            keep: 300,
            labels: [("app".to_owned(), "postgres".to_owned())].into(),
        },
    };
    let segment = ids::segment;
    let lose =
        |copy, finding| Command::Lose { segment: segment(1), version: Version(1), copy: ids::copy(copy), finding };
    vec![
        Command::Found { cluster: ids::cluster(1), incarnation: first.0, profile: first.1 },
        Command::Join { incarnation: second.0, profile: second.1 },
        Command::Join { incarnation: third.0, profile: third.1 },
        Command::Mark { node: ids::node(2), up: true },
        Command::Drain { node: ids::node(3), draining: true },
        register(1, "db/main", 1, Kind::File),
        commit(2, 1, 0, vec![receipt(1, 1), receipt(2, 2), receipt(3, 3)]),
        commit(3, 1, 1, vec![receipt(4, 1), receipt(5, 3)]),
        lose(2, Finding::Corrupt),
        lose(3, Finding::Missing),
        Command::Confirm {
            segment: segment(1),
            version: Version(1),
            digest: Digest::of(&[0]),
            receipt: receipt(6, 2),
        },
        commit(4, 1, 0, vec![receipt(7, 1), receipt(8, 2)]),
        Command::Claim {
            request: request(5),
            segment: segment(1),
            epoch: Epoch(1),
            head: Version(2),
            node: ids::node(2),
        },
        Command::Release { request: request(6), segment: segment(1), epoch: Epoch(2) },
        register(7, "web", 2, Kind::Tree),
        register(8, "gone", 3, Kind::File),
        Command::Unregister { request: request(9), segment: segment(3), scope: Scope::Segment },
        register(10, "gone/too", 4, Kind::File),
        Command::Unregister { request: request(11), segment: segment(4), scope: Scope::IfEmpty },
        register(12, "gone/too", 5, Kind::File),
        Command::Pin { request: request(13), segment: segment(1), version: Version(1) },
    ]
}
