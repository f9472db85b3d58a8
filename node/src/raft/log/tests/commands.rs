//! The frozen encoding of every command. Each release must be able to apply the entries of older releases.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_store::access::{Grant, KeyKind, NodeKeys, PublicKey, Right, Rights, Who};
use cairn_store::application::{OwnerReport, Report};
use cairn_store::archive::{Archive, Object, ObjectReceipt, Policy, Reach};
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId};
use cairn_store::level::Level;
use cairn_store::meta::{
    AccessCommand, Command, Commit, Finding, Kept, NewKey, Request, RollBack, Scope, Source, SteerCommand,
};
use cairn_store::node::{NodeName, Profile, Role};
use cairn_store::segment::{Ack, CopyState, Epoch, Kind, Receipt, Registration, Segment, Version, VersionRecord};
use cairn_store::steering::{OrderStep, Placement, Retention, Rule, Rules, Task};
use codeq::{Decode, Encode};
use uuid::Uuid;

use super::*;

#[test]
fn commands_of_0_1_0_match_their_fixture() {
    assert_written_as("log-commands-v1.bin", commands());
}

#[test]
fn commands_since_0_2_0_match_their_fixture() {
    let members = [(NodeId(1), Incarnation(Uuid::from_u128(2))), (NodeId(300), Incarnation(Uuid::from_u128(3)))];
    let joined = commands().into_iter().find_map(|command| match command {
        Command::Join { incarnation, profile } => Some((incarnation, profile)),
        _ => None,
    });
    let (incarnation, profile) = joined.unwrap();
    let admit = |keys| Command::Admit { incarnation, profile: profile.clone(), supports: Level(3), keys };
    let mut all =
        vec![admit(None), admit(Some(NODE_KEYS)), Command::Raise { level: Level(3), members: members.into() }];
    let callers =
        [Who::Anonymous, Who::Key(PublicKey([4; 32])), Who::Operator(NodeId(1)), Who::Application(NodeId(300))];
    all.extend(
        callers.map(|who| Command::As { who, command: Box::new(Command::Mark { node: NodeId(2), up: true }) }),
    );
    all.extend(access_commands().into_iter().map(Command::Access));
    all.push(Command::Access(AccessCommand::Close).by(Who::Operator(NodeId(1))));
    all.extend(attribute_commands());
    all.push(Command::Tick.by(Who::Operator(NodeId(1))).while_open());
    all.extend(steer_commands().into_iter().map(Command::Steer));
    assert_written_as("log-commands-0.2.0.bin", all);
}

#[test]
fn commands_for_safety_pins_match_their_fixture() {
    use cairn_store::meta::SafetyCommand;
    use cairn_store::safety::Cause;

    let (segment, version, node) = (SegmentId(Uuid::from_u128(1)), Version(7), NodeId(2));
    let request = Request { id: RequestId(Uuid::from_u128(5)), until: LogTime(6) };
    let ends = Cause::ALL.map(|cause| SafetyCommand::End { segment, version, cause });
    let of_nodes = ends.into_iter().chain([SafetyCommand::Shrinking { segment, version }]).map(Command::Safety);
    let reports = [Report::Safeguard(version, Cause::Changed), Report::NoRoom];
    let all =
        Vec::from_iter(of_nodes.chain(reports.map(|report| Command::Report { request, segment, node, report })));
    assert!(all.iter().all(|command| command.level() == Level(6)));
    assert_written_as("log-commands-safety.bin", all);
}

#[test]
fn report_of_first_files_matches_its_fixture() {
    let request = Request { id: RequestId(Uuid::from_u128(5)), until: LogTime(6) };
    let command = Command::Report {
        request,
        segment: SegmentId(Uuid::from_u128(1)),
        node: NodeId(2),
        report: Report::HasFiles,
    };
    assert_eq!(command.level(), Level(6));
    assert_written_as("log-commands-first-files.bin", vec![command]);
}

#[test]
fn command_for_given_files_matches_its_fixture() {
    let all = steer_commands().into_iter().filter_map(|command| match command {
        SteerCommand::RollBack { request, rollback } => {
            Some(Command::Steer(SteerCommand::TakeGiven { request, rollback, given: SegmentId(Uuid::from_u128(9)) }))
        }
        _ => None,
    });
    assert_written_as("log-commands-given-files.bin", all.collect());
}

#[test]
fn commands_since_0_4_0_match_their_fixture() {
    let scope = Scope::IfNewest(Digest::of(b"bytes"));
    let request = Request { id: RequestId(Uuid::from_u128(5)), until: LogTime(60_000) };
    let remove = Command::Unregister { request, segment: SegmentId(Uuid::from_u128(1)), scope };
    assert_eq!(remove.level(), Level(5));
    assert_written_as("log-commands-0.4.0.bin", vec![remove]);
}

#[test]
fn commands_since_0_3_0_match_their_fixture() {
    let (segment, node) = (SegmentId(Uuid::from_u128(1)), NodeId(2));
    let [Command::SaveWith { request, commit, policy, object, pin, .. }, _] = attribute_commands() else {
        panic!("no save")
    };
    let all = vec![
        Command::Measured { node, bytes: None },
        Command::Measured { node, bytes: Some(3) },
        Command::Uploading { segment, version: Version(4), node, is_renewal: true },
        Command::Steer(SteerCommand::Set { request, segment, rule: Rule::Keep(5) }),
        Command::FirstTree { request, commit, policy, object, pin },
    ];
    let (request, version) = (Request { id: RequestId(Uuid::from_u128(5)), until: LogTime(6) }, Version(7));
    let of_owner = [
        OwnerReport::Started(Some(version)),
        OwnerReport::Steady(version),
        OwnerReport::Failed,
        OwnerReport::Stopped,
        OwnerReport::FellBack(version),
        OwnerReport::Deputy(node),
    ];
    let reports = [Report::Joined, Report::Left, Report::Pin(version), Report::Unpin(version)]
        .into_iter()
        .chain(of_owner.map(|report| Report::Owner(Epoch(8), report)))
        .map(|report| Command::Report { request, segment, node, report });
    assert_written_as("log-commands-0.3.0.bin", all.into_iter().chain(reports).collect());
}

fn attribute_commands() -> [Command; 2] {
    let attributes: Attributes = r#"{"mode":384}"#.to_owned().try_into().unwrap();
    let Some(Command::Save { request, commit, policy, object }) =
        commands().into_iter().find(|command| matches!(command, Command::Save { .. }))
    else {
        panic!("no save")
    };
    let source = Source { cluster: ClusterId(Uuid::from_u128(1)), revision: 70 };
    let versions = vec![(commit.segment, Version(7), attributes.clone())];
    let attributes = Some(attributes);
    [
        Command::SaveWith { request, commit, policy, object, attributes, pin: true },
        Command::Reattach { source, versions },
    ]
}

fn steer_commands() -> Vec<SteerCommand> {
    let (segment, order) = (SegmentId(Uuid::from_u128(1)), RequestId(Uuid::from_u128(2)));
    let (request, node) = (Request { id: order, until: LogTime(3) }, "n1".parse::<NodeName>().unwrap());
    let placement = Placement { prefer: Some(node.clone()), never: [node.clone()].into() };
    let retention = Retention { within: Some(Duration::from_secs(4)), hourly: 5, daily: 6, every: 7 };
    let rules = [Rule::Placement(placement.clone()), Rule::Maintenance(true), Rule::Retention(retention)];
    let tasks = [Task::Move(node), Task::RollBack(Version(8))];
    let steps = [OrderStep::Extend, OrderStep::Accept(Epoch(9)), OrderStep::Fail("why".into())];
    let receipts = vec![Receipt { copy: CopyId(Uuid::from_u128(10)), node: NodeId(11), until: LogTime(12) }];
    let rollback = RollBack {
        segment,
        epoch: Epoch(13),
        after: Version(15),
        version: Version(14),
        receipts,
        order: Some(order),
    };
    let kept = [
        Kept::Rules(Rules { placement, maintenance: true, retention }),
        Kept::Labels(Version(16), [("k".into(), "v".into())].into()),
    ];
    let source = Source { cluster: ClusterId(Uuid::from_u128(17)), revision: 18 };
    let mut all = Vec::from(rules.map(|rule| SteerCommand::Set { request, segment, rule }));
    all.extend(tasks.map(|task| SteerCommand::Post { request, segment, order, task }));
    all.extend(steps.map(|step| SteerCommand::Advance { segment, order, step }));
    all.push(SteerCommand::RollBack { request, rollback });
    all.push(SteerCommand::Restore { source, kept: kept.map(|part| (segment, part)).into() });
    all
}

const NODE_KEYS: NodeKeys =
    NodeKeys { member: PublicKey([1; 32]), operator: PublicKey([2; 32]), application: PublicKey([3; 32]) };

/// Returns every command that changes keys, with every variant of the enums that it contains.
fn access_commands() -> Vec<AccessCommand> {
    let incarnation = Incarnation(Uuid::from_u128(2));
    let request = Request { id: RequestId(Uuid::from_u128(5)), until: LogTime(60_000) };
    let (public, pin) = (PublicKey([4; 32]), PublicKey([5; 32]));
    let span = Some(Duration::from_millis(3_600_500));
    let name = || "web".parse().unwrap();
    let key = |span| NewKey { name: name(), public, pin, span };
    let rights = || Rights { may: Right::ALL.into(), on: ["app/web".parse().unwrap(), "db".parse().unwrap()].into() };
    let grant =
        |kind| (public, Grant { name: name(), rights: rights(), pin, span, expires: Some(LogTime(70_000)), kind });
    let kinds = [KeyKind::Regular, KeyKind::Replaced, KeyKind::Invitation, KeyKind::Used(incarnation)];
    let source = Source { cluster: ClusterId(Uuid::from_u128(9)), revision: 70_000 };
    let all = vec![
        AccessCommand::Begin { keys: NODE_KEYS, cluster_key: pin, invitation: None },
        AccessCommand::Begin { keys: NODE_KEYS, cluster_key: pin, invitation: Some(public) },
        AccessCommand::Enroll { node: NodeId(2), incarnation, keys: NODE_KEYS },
        AccessCommand::FirstKey(pin),
        AccessCommand::Rotate { request, key: pin },
        AccessCommand::Grant { request, key: key(None), rights: rights(), is_invitation: false },
        AccessCommand::Grant { request, key: key(span), rights: Rights::to_join(), is_invitation: true },
        AccessCommand::Renew { request, key: key(span), grace: Duration::from_millis(2500) },
        AccessCommand::Revoke { request, name: name() },
        AccessCommand::Close,
        AccessCommand::Restore { source, time: LogTime(50_000), grants: kinds.map(grant).into() },
        AccessCommand::NextKey { old: pin, new: public },
    ];
    let mut numbers: Vec<_> = all.iter().map(access_number).collect();
    numbers.dedup();
    assert_eq!(numbers, (0..numbers.len()).collect::<Vec<_>>(), "every command appears, in order");
    all
}

/// The match is exhaustive, so a new command fails to compile until it is added to these tests.
fn access_number(command: &AccessCommand) -> usize {
    match command {
        AccessCommand::Begin { .. } => 0,
        AccessCommand::Enroll { .. } => 1,
        AccessCommand::FirstKey(_) => 2,
        AccessCommand::Rotate { .. } => 3,
        AccessCommand::Grant { .. } => 4,
        AccessCommand::Renew { .. } => 5,
        AccessCommand::Revoke { .. } => 6,
        AccessCommand::Close => 7,
        AccessCommand::Restore { .. } => 8,
        AccessCommand::NextKey { .. } => 9,
    }
}

/// `UPDATE_FIXTURE=1` rewrites the fixture. Use it only for a format that has not been released.
#[track_caller]
fn assert_written_as(fixture: &str, commands: Vec<Command>) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(fixture);
    let payloads: Vec<_> = (0..).zip(commands).map(|(number, command)| payload(number, command)).collect();
    let mut written = Vec::new();
    for payload in &payloads {
        Payload::encode_entry(payload).unwrap().encode(&mut written).unwrap();
    }
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        fs::write(&path, &written).unwrap();
    }
    let kept = fs::read(&path).unwrap();
    let mut rest = kept.as_slice();
    for payload in payloads {
        assert_eq!(Payload::decode(&mut rest).unwrap().decode_entry().unwrap(), payload);
    }
    assert!(rest.is_empty() && kept == written, "the on-disk format changed: add a new version");
}

fn payload(number: u64, command: Command) -> payload::EntryPayload {
    let stamp = Stamp { clock: LogTime(1000 * number), term: 1 + number };
    EntryPayload::Normal(AppEntry(Entry { stamp, at: WallTime(1_700_000_000_000 + number), command }))
}

/// Returns every command of 0.1.0, with every variant of the enums that it contains.
fn commands() -> Vec<Command> {
    let uuid = Uuid::from_u128;
    let (incarnation, segment, copy) = (Incarnation(uuid(2)), SegmentId(uuid(3)), CopyId(uuid(4)));
    let request = || Request { id: RequestId(uuid(5)), until: LogTime(60_000) };
    let profile = |role| Profile {
        name: "n1".parse().unwrap(),
        role,
        zone: "zone".into(),
        rpc: "10.0.0.1:7420".into(),
        data: "10.0.0.1:7421".into(),
        http: "127.0.0.1:7422".into(),
        capacity: 1 << 40,
    };
    let receipt = Receipt { copy, node: NodeId(2), until: LogTime(3_600_000) };
    let commit = |ack| Commit {
        segment,
        owner: NodeId(1),
        epoch: Epoch(2),
        after: Version(6),
        size: 70_000,
        digest: Digest::of(b"bytes"),
        receipts: vec![receipt],
        wanted: 2,
        ack,
        keep: 300,
        labels: BTreeMap::from([("app".into(), "postgres".into())]),
    };
    let register = |kind| Command::Register {
        request: request(),
        name: "db/main".parse().unwrap(),
        segment,
        owner: NodeId(1),
        kind,
    };
    let unregister = |scope| Command::Unregister { request: request(), segment, scope };
    let lose = |finding| Command::Lose { segment, version: Version(7), copy, finding };
    let source = Source { cluster: ClusterId(uuid(9)), revision: 70_000 };
    let record = VersionRecord {
        size: 70_000,
        digest: Digest::of(b"bytes"),
        created: WallTime(1_700_000_000_000),
        epoch: Epoch(2),
        owner: NodeId(1),
        request: request().id,
        wanted: 2,
        copies: Vec::new(),
        ended: Vec::new(),
        pinned: true,
    };
    let readmitted = Segment {
        id: segment,
        name: "db/main".parse().unwrap(),
        kind: Kind::Tree,
        owner: None,
        epoch: Epoch(3),
        head: Version(7),
        versions: BTreeMap::from([(Version(7), Arc::new(record))]),
        keep: 300,
        labels: BTreeMap::from([("app".into(), "postgres".into())]),
        registered: Registration { request: request().id, at: LogTime(5), epoch: Epoch(1) },
        claimed: None,
        modified: WallTime(1_700_000_000_001),
        revision: 600,
    };
    let tier = TierId(uuid(11));
    let receipt_there = ObjectReceipt { object: copy, tier, until: LogTime(3_600_000) };
    let object = Some(receipt_there);
    let kept = Object { id: copy, tier, cluster: ClusterId(uuid(9)), published: true, state: CopyState::Durable };
    let archive = Archive { policy: None, objects: [(Version(7), kept)].into(), ended: BTreeMap::new() };
    let all = vec![
        Command::Tick,
        Command::Found { cluster: ClusterId(uuid(1)), incarnation, profile: profile(Role::Executor) },
        Command::Join { incarnation, profile: profile(Role::Storage) },
        Command::Describe { node: NodeId(2), incarnation, profile: profile(Role::Executor) },
        Command::Mark { node: NodeId(2), up: true },
        Command::Drain { node: NodeId(2), draining: false },
        register(Kind::File),
        register(Kind::Tree),
        Command::Commit { request: request(), commit: commit(Ack::All) },
        Command::Commit { request: request(), commit: commit(Ack::Quorum) },
        Command::Commit { request: request(), commit: commit(Ack::One) },
        Command::Commit { request: request(), commit: commit(Ack::Local) },
        Command::Confirm { segment, version: Version(7), digest: Digest::of(b"bytes"), receipt },
        lose(Finding::Corrupt),
        lose(Finding::Missing),
        Command::Claim { request: request(), segment, epoch: Epoch(2), head: Version(7), node: NodeId(3) },
        Command::Release { request: request(), segment, epoch: Epoch(3) },
        unregister(Scope::Segment),
        unregister(Scope::IfEmpty),
        unregister(Scope::Version(Version(7))),
        Command::Expire { segment },
        Command::Pin { request: request(), segment, version: Version(7) },
        Command::Unpin { request: request(), segment, version: None },
        Command::Unpin { request: request(), segment, version: Some(Version(7)) },
        Command::Retire { segment, version: Version(7), copy, stay: vec![CopyId(uuid(6)), CopyId(uuid(7))] },
        Command::Disown { segment, node: NodeId(2) },
        Command::Abandon { segment, version: Version(7), copy, force: true },
        Command::Remove { node: NodeId(2), incarnation },
        Command::Restore { source, ancestors: vec![ClusterId(uuid(10))], floor: Epoch(2 << 32) },
        Command::Readmit { source, segments: vec![readmitted] },
        Command::Restored { source },
        Command::Resume,
        Command::Lease {
            request: request(),
            segment,
            epoch: Epoch(2),
            head: Version(7),
            node: NodeId(3),
            span: Duration::from_millis(2500),
        },
        Command::Renew { request: request(), segment, epoch: Epoch(3) },
        Command::Lapse { segment },
        Command::Save { request: request(), commit: commit(Ack::Global), policy: Some(Policy::Every(300)), object },
        Command::Save { request: request(), commit: commit(Ack::All), policy: Some(Policy::Never), object: None },
        Command::Save {
            request: request(),
            commit: commit(Ack::All),
            policy: Some(Policy::Background),
            object: None,
        },
        Command::Save { request: request(), commit: commit(Ack::All), policy: Some(Policy::Always), object: None },
        Command::Reach { node: NodeId(2), incarnation, reach: None },
        Command::Reach { node: NodeId(2), incarnation, reach: Some(Reach::Down(None)) },
        Command::Reach { node: NodeId(2), incarnation, reach: Some(Reach::Down(Some(tier))) },
        Command::Reach { node: NodeId(2), incarnation, reach: Some(Reach::Up(tier)) },
        Command::Reach { node: NodeId(2), incarnation, reach: Some(Reach::Readable(tier)) },
        Command::Deposited { segment, version: Version(7), digest: Digest::of(b"bytes"), receipt: receipt_there },
        Command::LoseObject { segment, version: Version(7), object: copy, finding: Finding::Corrupt },
        Command::Refile { source, archives: vec![(segment, archive)] },
    ];
    let mut numbers: Vec<_> = all.iter().map(number).collect();
    numbers.dedup();
    assert_eq!(numbers, (0..numbers.len()).collect::<Vec<_>>(), "every command appears, in order");
    all
}

/// The match is exhaustive, so a new command fails to compile until it is added to these tests.
fn number(command: &Command) -> usize {
    match command {
        Command::Tick => 0,
        Command::Found { .. } => 1,
        Command::Join { .. } => 2,
        Command::Describe { .. } => 3,
        Command::Mark { .. } => 4,
        Command::Drain { .. } => 5,
        Command::Register { .. } => 6,
        Command::Commit { .. } => 7,
        Command::Confirm { .. } => 8,
        Command::Lose { .. } => 9,
        Command::Claim { .. } => 10,
        Command::Release { .. } => 11,
        Command::Unregister { .. } => 12,
        Command::Expire { .. } => 13,
        Command::Pin { .. } => 14,
        Command::Unpin { .. } => 15,
        Command::Retire { .. } => 16,
        Command::Disown { .. } => 17,
        Command::Abandon { .. } => 18,
        Command::Remove { .. } => 19,
        Command::Restore { .. } => 20,
        Command::Readmit { .. } => 21,
        Command::Restored { .. } => 22,
        Command::Resume => 23,
        Command::Lease { .. } => 24,
        Command::Renew { .. } => 25,
        Command::Lapse { .. } => 26,
        Command::Save { .. } => 27,
        Command::Reach { .. } => 28,
        Command::Deposited { .. } => 29,
        Command::LoseObject { .. } => 30,
        Command::Refile { .. } => 31,
        // Since 0.2.0.
        Command::Admit { .. } => 32,
        Command::Raise { .. } => 33,
        Command::As { .. } => 34,
        Command::Access(_) => 35,
        Command::SaveWith { .. } => 36,
        Command::Reattach { .. } => 37,
        Command::WhileOpen(_) => 38,
        Command::Steer(_) => 39,
        // Since 0.3.0.
        Command::Measured { .. } => 40,
        Command::Uploading { .. } => 41,
        Command::Report { .. } => 42,
        Command::FirstTree { .. } => 43,
        Command::Log(_) => 44,
        Command::Revive { .. } => 45,
        Command::Import { .. } => 46,
        Command::MoveCursor { .. } => 47,
        Command::Safety(_) => 48,
        Command::EndUpload { .. } => 49,
    }
}
