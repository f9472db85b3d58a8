//! Pins the messages of release 0.1.0 byte for byte, so that its clients and members interoperate with every later
//! release.
//!
//! The files in `tests/released/0.1.0/messages/` have one message per line: its name, its bytes, and its `Debug`
//! text. Existing lines must never change. `UPDATE_FIXTURE=1` rewrites the files. Use it only for messages that no
//! release has sent.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

mod sample;

use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};

use bincode::Options;
use cairn_client::api::{CairnRequest, CairnResponse, FRAME_BYTES_MAX};
use cairn_client::wire::{
    self, AskBackup, BackupAnswer, Body, Greeting, HEADER_BYTES, Header, Pull, PullAnswer, Push, PushAnswer,
    PushDone, Sealed, Welcome,
};
use cairn_node::raft::message::{SnapshotHeader, SnapshotReply};
use cairn_node::raft::rpc::{PeerRequest, PeerResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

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
    format!("{name} {} {meaning}", hex(bytes)).trim_end().to_owned() + "\n"
}

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("released/0.1.0/messages").join(file)
}

/// Asserts that `again` reproduces each line of `file` from the line's name and bytes.
fn compare(file: &str, write: impl Fn() -> Vec<String>, again: impl Fn(&str, &[u8]) -> String) {
    if std::env::var_os("UPDATE_FIXTURE").is_some() {
        let mut lines = write();
        lines.dedup();
        fs::write(path(file), lines.concat()).unwrap();
    }
    let kept = fs::read_to_string(path(file)).unwrap();
    assert!(kept.lines().count() > 5, "{file} is empty");
    for kept in kept.lines() {
        let (name, rest) = kept.split_once(' ').unwrap();
        let bytes = unhex(rest.split(' ').next().unwrap());
        assert_eq!(again(name, &bytes).trim_end(), kept, "{file}");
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
fn member_replies_match_the_released_bytes() {
    assert_calls::<PeerResponse>("member-replies.txt", &RAFT_REPLIES);
}

fn frame<B: Body + Debug>(body: &B) -> String {
    let meaning = format!("{body:?}");
    let name = std::any::type_name::<B>().rsplit("::").next().unwrap();
    line(name, &wire::encode(B::KIND, &options().serialize(body).unwrap()).unwrap(), &meaning)
}

fn framed_again<B: Body + Debug>(bytes: &[u8]) -> String {
    let (header, body) = bytes.split_first_chunk::<HEADER_BYTES>().unwrap();
    Header::decode(header).unwrap().check(body).unwrap();
    frame::<B>(&wire::decode(body).unwrap())
}

/// These two frames have no `Body` type. The files hold them as 0.1.0 encoded them.
#[test]
fn snapshot_frames_match_the_released_bytes() {
    fn assert_round_trip<T: Serialize + DeserializeOwned>(file: &str) {
        let frame = fs::read(path(file)).unwrap();
        let body = &frame[HEADER_BYTES..];
        let message: T = options().deserialize(body).unwrap();
        assert_eq!(options().serialize(&message).unwrap(), body, "{file}");
    }
    assert_round_trip::<SnapshotHeader>("snapshot-header.bin");
    assert_round_trip::<Result<SnapshotReply, String>>("snapshot-reply.bin");
}

macro_rules! frames {
    ($($body:ident),*) => {
        #[test]
        fn frames_match_the_released_bytes() {
            let write = || [$(sample::samples::<$body>().iter().map(frame).collect::<Vec<_>>()),*].concat();
            let again = |name: &str, bytes: &[u8]| match name {
                $(stringify!($body) => framed_again::<$body>(bytes),)*
                _ => panic!("unknown frame {name}"),
            };
            compare("frames.txt", write, again);
        }
    };
}
frames!(Greeting, Welcome, Push, PushAnswer, Sealed, PushDone, Pull, PullAnswer, AskBackup, BackupAnswer);
