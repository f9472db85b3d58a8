//! Short ids: `S1`, `c1`, `r1`, `i1`, `k1` and `t1` stand for fixed UUIDs, `n1` for a node.
//!
//! Public keys are `p1` for a client, `x1` for a cluster, and `m1`, `o1` and `a1` for a node as a member, its operator
//! and its applications.

use uuid::Uuid;

use crate::access::{NodeKeys, PublicKey};
use crate::id::{ClusterId, CopyId, Incarnation, NodeId, RequestId, SegmentId, TierId};

pub(super) fn segment(number: u64) -> SegmentId {
    SegmentId(uuid('S', number))
}

pub(super) fn copy(number: u64) -> CopyId {
    CopyId(uuid('c', number))
}

pub(super) fn request(number: u64) -> RequestId {
    RequestId(uuid('r', number))
}

pub(super) fn incarnation(number: u64) -> Incarnation {
    Incarnation(uuid('i', number))
}

pub(super) fn cluster(number: u64) -> ClusterId {
    ClusterId(uuid('k', number))
}

pub(super) fn tier(number: u64) -> TierId {
    TierId(uuid('t', number))
}

pub(super) fn node(number: u64) -> NodeId {
    NodeId(number)
}

pub(super) fn key(letter: char, number: u64) -> PublicKey {
    let mut bytes = [0; 32];
    bytes[..16].copy_from_slice(uuid(letter, number).as_bytes());
    PublicKey(bytes)
}

pub(super) fn node_keys(number: u64) -> NodeKeys {
    NodeKeys { member: key('m', number), operator: key('o', number), application: key('a', number) }
}

/// Returns the short form of a public key.
pub(super) fn short_key(key: PublicKey) -> String {
    short(Uuid::from_slice(&key.0[..16]).unwrap())
}

/// Parses the number after the letter.
pub(super) fn number(letter: char, text: &str) -> u64 {
    let number = text.strip_prefix(letter).and_then(|number| number.parse().ok());
    number.unwrap_or_else(|| panic!("{text:?} should be {letter}1, {letter}2…"))
}

/// Returns the short form of an id.
pub(super) fn short(id: Uuid) -> String {
    let (letter, number) = id.as_u64_pair();
    let letter = u32::try_from(letter).ok().and_then(char::from_u32).unwrap_or('?');
    format!("{letter}{number}")
}

fn uuid(letter: char, number: u64) -> Uuid {
    Uuid::from_u64_pair(u64::from(u32::from(letter)), number)
}
