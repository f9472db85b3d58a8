//! Fuzz targets for the Raft log on disk: a whole log file, and the payload of one entry.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bincode::Options;
use cairn_node::raft::log::{LogTuning, WalLog};
use cairn_node::raft::types::{AppEntry, LogEntry, LogId, Peer, Types, Vote};
use cairn_store::access::{Grant, KeyKind, NodeKeys, PublicKey, Right, Rights, Who};
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::level::Level;
use cairn_store::meta::{AccessCommand, Command, Commit, Entry, NewKey, Request, Source, Stamp};
use cairn_store::node::{Profile, Role};
use cairn_store::record;
use cairn_store::segment::{Ack, Epoch, Kind, Receipt, Version};
use cairn_store::time::{LogTime, WallTime};
use futures::executor::block_on;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::type_config::alias::{CommittedLeaderIdOf, EntryPayloadOf};
use openraft::{EntryPayload, Membership};
use tempfile::TempDir;
use uuid::Uuid;

use crate::{assert_round_trip, crc, named, one_of, scratch};

/// Name that raft-log gives to the first file of a log.
const FIRST: &str = "r-00_000_000_000_000_000_000.wal";

/// Opens `bytes` as a single-file log with corrected checksums, and for some inputs also unchanged.
pub fn file(bytes: &[u8]) {
    let corrected = crc::log(bytes);
    if corrected != bytes && one_of(8, bytes) {
        open(bytes, false);
    }
    open(&corrected, one_of(4, bytes));
}

fn open(bytes: &[u8], twice: bool) {
    // The directory is deleted when the thread exits.
    thread_local!(static FOLDER: TempDir = scratch());
    FOLDER.with(|folder| open_in(folder.path(), bytes, twice));
}

fn open_in(dir: &Path, bytes: &[u8], twice: bool) {
    let path = dir.join(FIRST);
    fs::write(&path, bytes).unwrap();
    match read_log(dir) {
        Ok(held) if twice => assert_eq!(read_log(dir).ok(), Some(held), "reopening the log changed its contents"),
        Ok(_) => {}
        // Opening may truncate an unfinished write, but must leave any other corruption untouched.
        Err(_) => {
            let left = fs::read(&path).unwrap_or_default();
            assert!(bytes.starts_with(&left), "opening a corrupt log overwrote it");
        }
    }
    for file in files(dir) {
        fs::remove_file(file).unwrap();
    }
}

/// Opens the log and returns its span, as text, and all of its entries.
fn read_log(dir: &Path) -> std::io::Result<(String, Vec<LogEntry>)> {
    let log = WalLog::open(dir, tuning())?;
    let span = format!("{:?}", log.span()?);
    let mut entries = Vec::new();
    log.read_through(&mut |entry| entries.push(entry))?;
    Ok((span, entries))
}

fn files(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect()
}

fn tuning() -> LogTuning {
    LogTuning { ballast_bytes: 0, read_buffer_bytes: 4096, ..LogTuning::default() }
}

/// Parses `bytes` as the payload of an entry, without its version prefix and raft-log's framing.
pub fn entry(bytes: &[u8]) {
    if let Ok(payload) = record::bincode_options().deserialize::<EntryPayloadOf<Types>>(bytes) {
        assert_round_trip(record::bincode_options, &payload);
    }
}

/// Returns log files with every kind of record.
pub fn file_seeds() -> Vec<(String, Vec<u8>)> {
    let written = |write: fn(&mut WalLog)| {
        let dir = scratch();
        let mut log = WalLog::open(dir.path(), tuning()).unwrap();
        write(&mut log);
        drop(log);
        fs::read(dir.path().join(FIRST)).unwrap()
    };
    let all = |log: &mut WalLog| {
        block_on(async {
            log.save_vote(&Vote::new(1, 1)).await.unwrap();
            log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
            log.save_committed(None).await.unwrap();
        });
        append(log, entries());
        block_on(async {
            log.save_committed(Some(id(1, 2))).await.unwrap();
            log.truncate_after(Some(id(1, 3))).await.unwrap();
            log.purge(id(1, 1)).await.unwrap();
        });
    };
    named([
        ("new", written(|_| {})),
        ("vote", written(|log| block_on(log.save_vote(&Vote::new(2, 3))).unwrap())),
        ("entries", written(|log| append(log, entries()))),
        ("all", written(all)),
    ])
}

fn append(log: &mut WalLog, entries: Vec<LogEntry>) {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(log.blocking_append(entries)).unwrap();
}

/// Returns the payloads of some sample entries.
pub fn entry_seeds() -> Vec<(String, Vec<u8>)> {
    let carried = |entry: LogEntry| record::bincode_options().serialize(&entry.payload).unwrap();
    let numbered = (0..).zip(entries());
    let keys = key_commands().into_iter().map(|(name, command)| {
        let payload = EntryPayload::Normal(AppEntry(Entry { stamp: Stamp::default(), at: WallTime(1), command }));
        (name.to_owned(), carried(LogEntry { log_id: id(1, 1), payload }))
    });
    numbered.map(|(number, entry)| (format!("entry-{number}"), carried(entry))).chain(keys).collect()
}

/// The keys of a node.
pub(crate) const NODE_KEYS: NodeKeys =
    NodeKeys { member: PublicKey([1; 32]), operator: PublicKey([2; 32]), application: PublicKey([3; 32]) };

/// Returns a client's key that is limited to a name and has a lifetime.
pub(crate) fn sample_grant() -> (PublicKey, Grant) {
    let grant = Grant {
        name: "web".parse().unwrap(),
        rights: Rights { may: [Right::Load, Right::Save].into(), on: ["app/web".parse().unwrap()].into() },
        pin: PublicKey([5; 32]),
        span: Some(Duration::from_secs(3600)),
        expires: Some(LogTime(3_600_000)),
        kind: KeyKind::Regular,
    };
    (PublicKey([4; 32]), grant)
}

/// Returns each command that concerns keys, and each kind of caller.
pub(crate) fn key_commands() -> Vec<(&'static str, Command)> {
    let (public, grant) = sample_grant();
    let Grant { name, rights, pin, span, .. } = grant.clone();
    let key = NewKey { name: name.clone(), public, pin, span };
    let (node, incarnation) = (NodeId(1), Incarnation(Uuid::from_u128(1)));
    let request = Request { id: RequestId(Uuid::from_u128(6)), until: LogTime(60_000) };
    let source = Source { cluster: ClusterId(Uuid::from_u128(2)), revision: 70 };
    let admit = Command::Admit { incarnation, profile: profile(), supports: Level::KEYS, keys: Some(NODE_KEYS) };
    let release = Command::Release { request, segment: SegmentId(Uuid::from_u128(5)), epoch: Epoch(1) };
    let by_operator = |command| Command::Access(command).by(Who::Operator(node));
    let begin = AccessCommand::Begin { keys: NODE_KEYS, cluster_key: pin, invitation: Some(public) };
    vec![
        ("as-key", admit.by(Who::Key(public))),
        ("as-application", release.by(Who::Application(node))),
        ("begin", Command::Access(begin)),
        ("enroll", Command::Access(AccessCommand::Enroll { node, incarnation, keys: NODE_KEYS })),
        ("first-key", Command::Access(AccessCommand::FirstKey(pin))),
        ("next-key", Command::Access(AccessCommand::NextKey { old: pin, new: public })),
        ("rotate", by_operator(AccessCommand::Rotate { request, key: pin })),
        ("grant", by_operator(AccessCommand::Grant { request, key: key.clone(), rights, is_invitation: false })),
        ("renew-key", by_operator(AccessCommand::Renew { request, key, grace: Duration::from_secs(60) })),
        ("revoke", by_operator(AccessCommand::Revoke { request, name })),
        ("close", by_operator(AccessCommand::Close)),
        (
            "restore-keys",
            by_operator(AccessCommand::Restore { source, time: LogTime(7), grants: vec![(public, grant)] }),
        ),
    ]
}

fn profile() -> Profile {
    Profile {
        name: "n1".parse().unwrap(),
        role: Role::Executor,
        zone: "a".into(),
        rpc: "127.0.0.1:1".into(),
        data: "127.0.0.1:2".into(),
        http: "127.0.0.1:3".into(),
        capacity: 1 << 40,
    }
}

fn id(term: u64, index: u64) -> LogId {
    LogId { leader_id: CommittedLeaderIdOf::<Types>::new(term), index }
}

/// Returns the first entries of a new cluster.
pub(crate) fn entries() -> Vec<LogEntry> {
    let (incarnation, uuid) = (Incarnation(Uuid::from_u128(1)), Uuid::from_u128);
    let request = |number| Request { id: RequestId(uuid(number)), until: LogTime(60_000) };
    let peer = Peer { rpc: "127.0.0.1:1".into(), data: "127.0.0.1:2".into(), incarnation: Some(incarnation) };
    let membership = Membership::new(vec![[1].into_iter().collect()], std::collections::BTreeMap::from([(1, peer)]));
    let segment = SegmentId(uuid(5));
    let register = Command::Register {
        request: request(6),
        name: "app/state".parse().unwrap(),
        segment,
        owner: NodeId(1),
        kind: Kind::File,
    };
    let receipt = Receipt { copy: CopyId(uuid(7)), node: NodeId(1), until: LogTime(3_600_000) };
    let commit = Commit {
        segment,
        owner: NodeId(1),
        epoch: Epoch(1),
        after: Version(0),
        size: 5,
        digest: Digest::of(b"bytes"),
        receipts: vec![receipt],
        wanted: 0,
        ack: Ack::All,
        keep: 3,
        labels: [("app".to_owned(), "postgres".to_owned())].into(),
    };
    let commands = [
        Command::Found { cluster: ClusterId(uuid(2)), incarnation, profile: profile() },
        Command::Tick,
        register,
        Command::Commit { request: request(8), commit },
    ];
    let normal = |(clock, command)| {
        let stamp = Stamp { clock: LogTime(clock), term: 1 };
        EntryPayload::Normal(AppEntry(Entry { stamp, at: WallTime(1_700_000_000_000), command }))
    };
    let first = [EntryPayload::Membership(membership.unwrap()), EntryPayload::Blank];
    let payloads = first.into_iter().chain((1..).zip(commands).map(normal));
    (0..).zip(payloads).map(|(index, payload)| LogEntry { log_id: id(1, index), payload }).collect()
}
