//! Pins the messages of each release byte for byte, so that its clients and members interoperate with every later
//! release.
//!
//! The files in `tests/released/VERSION/messages/` have one message per line: its name, its bytes, and its `Debug`
//! text. Existing lines must never change. `UPDATE_FIXTURE=1` writes the files of this build's version.
//!
//! The module `json` pins the messages that are JSON documents.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod json;
mod sample;

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use bincode::Options;
use cairn_client_protocol::api::{CairnRequest, CairnResponse, FRAME_BYTES_MAX};
use cairn_client_protocol::wire::commit_log::{Append, KeepLog, LogReply, OpenLog};
use cairn_client_protocol::wire::patches::{
    Changes, PatchAnswer, PatchPull, PatchPush, RangePushAfter, SmallPatchPush,
};
use cairn_client_protocol::wire::ranges::{
    Ask, Checksums, Follow, HoleList, RangePull, RangePush, RangesSupported, SmallPull, SmallPush, Written,
};
use cairn_client_protocol::wire::upload::{Hold, Upload, UploadAnswer, UploadDone, UploadEnd};
use cairn_client_protocol::wire::{
    self, AskBackup, AskWholeBackup, BackupAnswer, Frame, Greeting, HEADER_BYTES, Pull, PullAnswer, Push, PushAnswer,
    PushDone, Sealed, Welcome,
};
use cairn_node::raft::message::{SnapshotHeader, SnapshotReply};
use cairn_node::raft::rpc::{PeerRequest, PeerResponse};
use cairn_store::patch::{Edit, Patch};
use futures::executor::block_on;
use serde::Serialize;
use serde::de::DeserializeOwned;

const RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];

/// Internal types and fields whose name in the released `Debug` text is another one. The name is not sent.
const RENAMED: [(&str, &str); 2] = [("GlobalReport", "TierWord"), ("allows_note", "is_frequent")];

/// The bytes of a sampled membership whose voter 6 has no address, and the same with voter 7. openraft refuses to decode
/// the former, and no release has sent such a membership.
const VALID_MEMBERSHIP: (&str, &str) = ("0201010601070261", "0201010701070261");

/// Requests and replies that contain openraft types. Their `Debug` text may change, but their bytes must not.
const RAFT_REQUESTS: [&str; 4] = ["Append", "Vote", "PreVote", "Transfer"];
const RAFT_REPLIES: [&str; 6] = ["Append", "Vote", "PreVote", "Transfer", "Propose", "ReadIndex"];

fn options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(FRAME_BYTES_MAX as u64)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(text: &str) -> Vec<u8> {
    (0..text.len()).step_by(2).map(|at| u8::from_str_radix(&text[at..at + 2], 16).unwrap()).collect()
}

/// Formats a message as a fixture line.
fn line(name: &str, bytes: &[u8], meaning: &str) -> String {
    let meaning = RENAMED.iter().fold(meaning.to_owned(), |text, (now, released)| text.replace(now, released));
    format!("{name} {} {meaning}", hex(bytes)).trim_end().to_owned() + "\n"
}

fn path(release: &str, file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join(format!("released/{release}/messages/{file}"))
}

/// Writes `file` for this build's version if `UPDATE_FIXTURE` is set.
fn write_on_request(file: &str, lines: impl Fn() -> Vec<String>) {
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        let path = path(env!("CARGO_PKG_VERSION"), file);
        let mut lines = lines();
        lines.dedup();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, lines.concat()).unwrap();
    }
}

fn read(release: &str, file: &str) -> String {
    let kept = fs::read_to_string(path(release, file)).unwrap();
    assert!(kept.lines().count() > 5, "{file} of {release} is empty");
    kept.replace(VALID_MEMBERSHIP.0, VALID_MEMBERSHIP.1)
}

/// Asserts that `again` reproduces each line of each release's `file` from the line's name and bytes.
fn compare(file: &str, write: impl Fn() -> Vec<String>, again: impl Fn(&str, &[u8]) -> String) {
    write_on_request(file, write);
    for release in RELEASES {
        for kept in read(release, file).lines() {
            let (name, rest) = kept.split_once(' ').unwrap();
            let bytes = unhex(rest.split(' ').next().unwrap());
            assert_eq!(again(name, &bytes).trim_end(), kept, "{file} of {release}");
        }
    }
}

/// Formats a request or reply as a fixture line. Messages named in `opaque` get no `Debug` text.
fn call<T: Serialize + Debug>(message: &T, opaque: &[&str]) -> String {
    let meaning = format!("{message:?}");
    let name = meaning.split(|c: char| !c.is_alphanumeric()).next().unwrap().to_owned();
    let bytes = options().serialize(message).unwrap();
    line(&name, &bytes, if opaque.contains(&name.as_str()) { "" } else { &meaning })
}

#[track_caller]
fn assert_calls<T: Serialize + DeserializeOwned + Debug>(file: &str, opaque: &[&str]) {
    let write = || sample::samples::<T>().iter().map(|message| call(message, opaque)).collect();
    let again = |name: &str, bytes: &[u8]| match options().deserialize::<T>(bytes) {
        Ok(message) => call(&message, opaque),
        Err(error) => panic!("{file}: cannot decode {name}: {error}"),
    };
    compare(file, write, again);
}

#[test]
fn client_requests_match_the_released_bytes() {
    assert_calls::<CairnRequest>("requests.txt", &[]);
}

#[test]
fn client_replies_match_the_released_bytes() {
    assert_calls::<CairnResponse>("replies.txt", &[]);
}

#[test]
fn member_requests_match_the_released_bytes() {
    assert_calls::<PeerRequest>("member-requests.txt", &RAFT_REQUESTS);
}

#[test]
fn samples_for_the_next_release_have_a_membership_with_a_voter() {
    assert!(format!("{:?}", sample::samples::<PeerRequest>()).contains("configs: [{"));
}

#[test]
fn member_replies_match_the_released_bytes() {
    assert_calls::<PeerResponse>("member-replies.txt", &RAFT_REPLIES);
}

fn frame<B: Frame + Debug>(body: &B) -> String {
    let meaning = format!("{body:?}");
    let name = std::any::type_name::<B>().rsplit("::").next().unwrap();
    let mut bytes = Vec::new();
    block_on(wire::send(&mut bytes, body)).unwrap();
    line(name, &bytes, &meaning)
}

fn framed_again<B: Frame + Debug>(bytes: &[u8]) -> String {
    frame::<B>(&block_on(wire::receive(&mut { bytes })).unwrap())
}

/// These two frames have no `Body` type. The files hold them as 0.1.0 encoded them.
#[test]
fn snapshot_frames_match_the_released_bytes() {
    fn assert_round_trip<T: Serialize + DeserializeOwned>(file: &str) {
        let frame = fs::read(path("0.1.0", file)).unwrap();
        let body = &frame[HEADER_BYTES..];
        let message: T = options().deserialize(body).unwrap();
        assert_eq!(options().serialize(&message).unwrap(), body, "{file}");
    }
    assert_round_trip::<SnapshotHeader>("snapshot-header.bin");
    assert_round_trip::<Result<SnapshotReply, String>>("snapshot-reply.bin");
}

/// The sampler cannot generate valid edits.
fn changes_with_edits() -> Changes {
    Changes::Known(Patch::checked(9000, vec![Edit::data(1..300), Edit::hole(4096..8192)]).unwrap())
}

macro_rules! frames {
    ($($body:ident),*) => {
        #[test]
        fn frames_match_the_released_bytes() {
            let sampled = || [$(sample::samples::<$body>().iter().map(frame).collect::<Vec<_>>()),*].concat();
            let write = || [sampled(), vec![frame(&changes_with_edits())]].concat();
            let again = |name: &str, bytes: &[u8]| match name {
                $(stringify!($body) => framed_again::<$body>(bytes),)*
                _ => panic!("unknown frame {name}"),
            };
            compare("frames.txt", write, again);
        }
    };
}
frames! {
    Greeting, Welcome, Push, PushAnswer, Sealed, PushDone, Pull, PullAnswer, AskBackup, BackupAnswer, AskWholeBackup,
    RangesSupported, RangePush, RangePull, HoleList, Ask, Checksums, Follow, Written, SmallPush, SmallPull,
    Upload, UploadAnswer, UploadEnd, UploadDone, Hold,
    PatchPush, PatchAnswer, PatchPull, Changes, RangePushAfter, SmallPatchPush,
    OpenLog, KeepLog, Append, LogReply
}
