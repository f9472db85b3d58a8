//! Fuzz target for data plane frames: greetings, pushes, pulls, and the header of a snapshot transfer.

use std::time::Duration;

use bincode::Options;
use cairn_client_protocol::introduction::{self, First, Introduction};
use cairn_client_protocol::wire::commit_log::{Append, KeepLog, LogReply, OpenLog};
use cairn_client_protocol::wire::patches::{
    Changes, PatchAnswer, PatchPull, PatchPush, Predecessor, RangePushAfter, SmallPatchPush,
};
use cairn_client_protocol::wire::ranges::{
    Ask, Checksums, Follow, HoleList, RangePull, RangePush, RangesSupported, Shortcuts, SmallPull, SmallPush, Span,
    Written, check_ranges,
};
use cairn_client_protocol::wire::upload::{Admission, Held, Upload, UploadAnswer, UploadDone, UploadEnd};
use cairn_client_protocol::wire::{
    self, AskBackup, BODY_BYTES_MAX, BackupAnswer, BackupOf, Frame, Greeting, HEADER_BYTES, Header, Kind, Offer,
    Pull, PullAnswer, Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, Welcome,
};
use cairn_node::raft::message::{SnapshotHeader, SnapshotReply};
use cairn_node::raft::types::{Types, Vote};
use cairn_store::digest::{BLOCK_BYTES, Digest};
use cairn_store::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::level::Level;
use cairn_store::record;
use cairn_store::segment::{Epoch, Receipt, SIZE_MAX, Version};
use cairn_store::time::LogTime;
use futures::executor::block_on;
use openraft::type_config::alias::SnapshotMetaOf;
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

use crate::{assert_round_trip, crc, named};

/// Largest file that is divided into spans, in bytes. That takes one step per block.
const DIVIDED_BYTES_MAX: u64 = 1 << 30;

/// Parses `bytes` as a stream of frames, both unchanged and with corrected checksums.
pub fn run(bytes: &[u8]) {
    stream(bytes);
    stream(&crc::frames(bytes));
}

fn stream(bytes: &[u8]) {
    if let Some(header) = bytes.first_chunk::<HEADER_BYTES>()
        && let Ok(header) = Header::decode(header)
    {
        assert!(header.length <= BODY_BYTES_MAX, "the frame length exceeds its limit");
    }
    let mut rest = bytes;
    while let Ok((kind, body)) = block_on(wire::receive_bytes(&mut rest)) {
        match kind {
            1 => decoded::<Greeting>(&body),
            2 => decoded::<Welcome>(&body),
            3 => decoded::<Push>(&body),
            4 => decoded::<PushAnswer>(&body),
            5 => decoded::<Sealed>(&body),
            6 => decoded::<PushDone>(&body),
            7 => decoded::<Pull>(&body),
            8 => decoded::<PullAnswer>(&body),
            // Snapshot frames have no `Body` type. The node's snapshot transfer decodes them itself.
            9 => head::<SnapshotHeader>(&body),
            11 => head::<Result<SnapshotReply, String>>(&body),
            12 => decoded::<AskBackup>(&body),
            13 => decoded::<BackupAnswer>(&body),
            introduction::KIND => introduced(&body),
            RangesSupported::NUMBER => decoded::<RangesSupported>(&body),
            RangePush::NUMBER => {
                decoded::<RangePush>(&body);
                if let Ok(RangePush { push, holes, .. }) = wire::decode(&body) {
                    divided(holes, push.size.min(DIVIDED_BYTES_MAX));
                }
            }
            wire::AskWholeBackup::NUMBER => decoded::<wire::AskWholeBackup>(&body),
            RangePull::NUMBER => decoded::<RangePull>(&body),
            HoleList::NUMBER => decoded::<HoleList>(&body),
            Ask::NUMBER => {
                decoded::<Ask>(&body);
                if let Ok(Ask::Bytes(ranges)) = wire::decode(&body)
                    && check_ranges(&ranges, 0..SIZE_MAX).is_ok()
                {
                    assert!(ranges.iter().map(|range| range.end - range.start).sum::<u64>() <= SIZE_MAX);
                }
            }
            Checksums::NUMBER => decoded::<Checksums>(&body),
            SmallPush::NUMBER => decoded::<SmallPush>(&body),
            SmallPull::NUMBER => decoded::<SmallPull>(&body),
            PatchPush::NUMBER => decoded::<PatchPush>(&body),
            RangePushAfter::NUMBER => decoded::<RangePushAfter>(&body),
            SmallPatchPush::NUMBER => decoded::<SmallPatchPush>(&body),
            OpenLog::NUMBER => decoded::<OpenLog>(&body),
            KeepLog::NUMBER => decoded::<KeepLog>(&body),
            Append::NUMBER => decoded::<Append>(&body),
            LogReply::NUMBER => decoded::<LogReply>(&body),
            PatchAnswer::NUMBER => decoded::<PatchAnswer>(&body),
            PatchPull::NUMBER => decoded::<PatchPull>(&body),
            Changes::NUMBER => decoded::<Changes>(&body),
            Follow::NUMBER => decoded::<Follow>(&body),
            Written::NUMBER => decoded::<Written>(&body),
            Upload::NUMBER => {
                decoded::<Upload>(&body);
                if let Ok(Upload { size, holes, .. }) = wire::decode(&body) {
                    divided(holes, size.min(DIVIDED_BYTES_MAX));
                }
            }
            UploadAnswer::NUMBER => decoded::<UploadAnswer>(&body),
            UploadEnd::NUMBER => decoded::<UploadEnd>(&body),
            UploadDone::NUMBER => decoded::<UploadDone>(&body),
            _ => {}
        }
    }
}

fn decoded<B: Frame>(body: &[u8]) {
    let Ok(value) = wire::decode::<B>(body) else { return };
    let mut sent = Vec::new();
    block_on(wire::send(&mut sent, &value)).expect("a decoded frame encodes");
    let again: B = block_on(wire::receive(&mut sent.as_slice())).expect("an encoded frame decodes");
    let mut twice = Vec::new();
    block_on(wire::send(&mut twice, &again)).expect("the frame encodes a second time");
    assert!(sent == twice, "the frame changed in a round trip");
}

/// Checks that the spans of an accepted list cover the file in whole blocks, and hold all of its data.
fn divided(list: HoleList, size: u64) {
    let Ok(holes) = list.checked(size) else { return };
    let (mut at, mut data) = (0, 0);
    while at < size {
        let span = Span::first(&holes, at..size, |_| false);
        assert!(span.bytes.start == at && at % BLOCK_BYTES as u64 == 0, "the span {span:?} is misplaced");
        assert!(span.data.is_empty() || check_ranges(&span.data, span.bytes.clone()).is_ok(), "{span:?} is refused");
        at = span.bytes.end;
        data += span.data_bytes();
    }
    let hole_bytes: u64 = holes.ranges().iter().map(|hole| hole.end - hole.start).sum();
    assert_eq!((at, data + hole_bytes), (size, size));
}

fn introduced(body: &[u8]) {
    let Ok(first) = First::decode(introduction::KIND, body) else { return };
    let mut sent = Vec::new();
    block_on(first.send(&mut sent)).expect("a decoded frame encodes");
    assert_eq!(block_on(First::receive(&mut sent.as_slice())).expect("an encoded frame decodes"), first);
}

fn head<T: Serialize + DeserializeOwned>(body: &[u8]) {
    if let Ok(value) = record::bincode_options().deserialize::<T>(body) {
        assert_round_trip(record::bincode_options, &value);
    }
}

/// Returns one frame of each kind.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let (copy, segment) = (CopyId(Uuid::from_u128(2)), SegmentId(Uuid::from_u128(1)));
    let request = RequestId(Uuid::from_u128(3));
    let node = (NodeId(1), Incarnation(Uuid::from_u128(4)));
    let refusal = || Refusal { code: RefusalCode::Full, message: "no room".into() };
    let push = Push {
        request,
        segment,
        name: "app/state".parse().unwrap(),
        version: Version(1),
        epoch: Epoch(1),
        save: true,
        copy,
        size: 70_000,
    };
    let receipt = Receipt { copy, node: node.0, until: LogTime(3_600_000) };
    let sealed = Sealed { digest: Digest::of(b"x"), table: 32, time: LogTime(7) };
    let offer = Offer { size: 9, digest: Digest::of(b"x"), table: 32 };
    let meta = SnapshotMetaOf::<Types>::default();
    let head = record::bincode_options().serialize(&SnapshotHeader::new(Vote::new_committed(3, 1), meta)).unwrap();
    let conversation = [
        sent(&Greeting::Node { cluster: ClusterId(Uuid::from_u128(5)), from: node, to: node }),
        sent(&push),
        sent(&sealed),
        sent(&PushAnswer(Err(refusal()))),
    ];
    let mut introduction = Vec::new();
    let member = Introduction::member(ClusterId(Uuid::from_u128(5)), Level::NEWEST, node, node);
    block_on(First::Introduction(member).send(&mut introduction)).unwrap();
    let holes = HoleList(vec![0..4096, 8192..200 << 20]);
    let shortcuts = Shortcuts { reuse: true, upstream: Some((node.0, copy)) };
    let large = Push { size: 200 << 20, ..push.clone() };
    let ranges = [
        sent(&RangesSupported),
        sent(&RangePush { push: large, holes: holes.clone(), shortcuts, is_followed: true }),
        sent(&RangePull { request, copy }),
        sent(&holes),
        sent(&Ask::Bytes(holes.0.clone())),
        sent(&Ask::Checksums(1)),
        sent(&Checksums(vec![[1; 32]])),
        sent(&Follow(copy)),
        sent(&SmallPush { push: push.clone(), holes: HoleList(vec![]), digest: sealed.digest, time: sealed.time }),
        sent(&SmallPull(RangePull { request, copy })),
        sent(&Written(65 << 20)),
    ];
    let upload = [
        sent(&Upload {
            name: push.name.clone(),
            epoch: None,
            process: request.0,
            size: 200 << 20,
            holes: holes.clone(),
        }),
        sent(&UploadAnswer(Ok(Admission::Accepted))),
        sent(&UploadEnd(sealed.digest)),
        sent(&UploadDone(Ok(Held { ticket: "ticket".into(), hold_every: Duration::from_secs(5) }))),
    ];
    let Sealed { digest, time, .. } = sealed;
    let patch =
        PatchPush { push: push.clone(), predecessor: Predecessor::of(&push), digest, time, allows_note: true };
    named([
        ("small-patch", sent(&SmallPatchPush { offer: patch, parent: digest, length: 9 })),
        ("upload", upload.concat()),
        ("ranges", ranges.concat()),
        ("client", sent(&Greeting::Client)),
        ("introduction", introduction),
        ("conversation", conversation.concat()),
        ("ask-backup", sent(&AskBackup { wait: Duration::from_secs(30), of: BackupOf::Stored(None) })),
        ("backup-answer", [sent(&BackupAnswer(Ok(()))), sent(&BackupAnswer(Err(refusal())))].concat()),
        ("welcome", sent(&Welcome(Ok(())))),
        ("refused", sent(&Welcome(Err(refusal())))),
        ("push", sent(&push)),
        ("sealed", sent(&sealed)),
        ("pushed", sent(&PushDone(Ok(receipt)))),
        ("not-pushed", sent(&PushDone(Err(refusal())))),
        ("pull", sent(&Pull { request, copy, from_block: 7 })),
        ("offer", sent(&PullAnswer(Ok(offer)))),
        ("snapshot", wire::encode(Kind::Snapshot, &head).unwrap()),
        ("piece", wire::encode(Kind::SnapshotPiece, b"bytes").unwrap()),
        ("installed", wire::encode(Kind::SnapshotDone, &installed()).unwrap()),
    ])
}

fn installed() -> Vec<u8> {
    let done: Result<SnapshotReply, String> = Ok(SnapshotReply { vote: Vote::new(3, 1) });
    record::bincode_options().serialize(&done).unwrap()
}

fn sent(body: &impl Frame) -> Vec<u8> {
    let mut bytes = Vec::new();
    block_on(wire::send(&mut bytes, body)).unwrap();
    bytes
}
