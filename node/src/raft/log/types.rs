//! The on-disk format of log ids and votes: `mark u8 | version u8 | fields`, little-endian and of fixed size.
//!
//! raft-log's framing has no lengths, so a flipped bit in a record's kind or an option's flag makes it decode the
//! wrong type. The mark detects this at the first byte, before a longer read reaches the end of the file and looks
//! like a torn write.

use std::io::{self, Read, Write};

use codeq::{Decode, Encode};

use super::callback::Done;
use super::payload::Payload;
use crate::raft::types::{LogId, Types, Vote};

/// The type parameters for raft-log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Wal;

impl raft_log::Types for Wal {
    type LogId = StoredId;
    type LogPayload = Payload;
    type Vote = StoredVote;
    type Callback = Done;
    type UserData = ();

    fn log_index(id: &StoredId) -> u64 {
        id.index
    }

    fn payload_size(payload: &Payload) -> u64 {
        payload.len() as u64
    }
}

/// A log id. Ordered as openraft orders them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredId {
    pub(super) term: u64,
    pub(super) index: u64,
}

/// A vote, ordered so that every successor that openraft allows compares greater. Within a term, the vote for the
/// elected leader follows the vote for any candidate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StoredVote {
    pub(super) term: u64,
    pub(super) committed: bool,
    pub(super) node: u64,
}

type CommittedLeaderId = openraft::type_config::alias::CommittedLeaderIdOf<Types>;

impl From<&LogId> for StoredId {
    fn from(id: &LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<StoredId> for LogId {
    fn from(id: StoredId) -> Self {
        Self { leader_id: CommittedLeaderId::new(id.term), index: id.index }
    }
}

impl From<&Vote> for StoredVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id.term, committed: vote.committed, node: vote.leader_id.voted_for }
    }
}

impl From<StoredVote> for Vote {
    fn from(vote: StoredVote) -> Self {
        let StoredVote { term, committed, node } = vote;
        if committed { Self::new_committed(term, node) } else { Self::new(term, node) }
    }
}

const ID: RecordHeader = RecordHeader { mark: b'I', version: 1, what: "a log id" };
const VOTE: RecordHeader = RecordHeader { mark: b'V', version: 1, what: "a vote" };

impl Encode for StoredId {
    fn encode<W: Write>(&self, mut w: W) -> io::Result<usize> {
        let fields = [self.term, self.index];
        Ok(ID.write(&mut w)? + write_numbers(&mut w, fields)?)
    }
}

impl Decode for StoredId {
    fn decode<R: Read>(mut r: R) -> io::Result<Self> {
        ID.read(&mut r)?;
        let [term, index] = read_numbers(&mut r)?;
        Ok(Self { term, index })
    }
}

impl Encode for StoredVote {
    fn encode<W: Write>(&self, mut w: W) -> io::Result<usize> {
        let fields = [self.term, u64::from(self.committed), self.node];
        Ok(VOTE.write(&mut w)? + write_numbers(&mut w, fields)?)
    }
}

impl Decode for StoredVote {
    fn decode<R: Read>(mut r: R) -> io::Result<Self> {
        VOTE.read(&mut r)?;
        let [term, committed, node] = read_numbers(&mut r)?;
        let committed = match committed {
            0 => false,
            1 => true,
            other => return Err(invalid(format!("a vote's committed flag must be 0 or 1, not {other}"))),
        };
        Ok(Self { term, committed, node })
    }
}

/// The header that precedes the fields.
struct RecordHeader {
    mark: u8,
    version: u8,
    what: &'static str,
}

impl RecordHeader {
    fn write(&self, w: &mut impl Write) -> io::Result<usize> {
        w.write_all(&[self.mark, self.version])?;
        Ok(2)
    }

    fn read(&self, r: &mut impl Read) -> io::Result<()> {
        let Self { mark, version, what } = self;
        let [found] = read_bytes(r)?;
        if found != *mark {
            return Err(invalid(format!("expected {what}, found byte {found:#04x}: the record is damaged")));
        }
        let [found] = read_bytes(r)?;
        if found != *version {
            return Err(unknown_version(what, u16::from(found), u16::from(*version)));
        }
        Ok(())
    }
}

fn write_numbers<const N: usize>(w: &mut impl Write, numbers: [u64; N]) -> io::Result<usize> {
    for number in numbers {
        w.write_all(&number.to_le_bytes())?;
    }
    Ok(N * 8)
}

fn read_numbers<const N: usize>(r: &mut impl Read) -> io::Result<[u64; N]> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = u64::from_le_bytes(read_bytes(r)?);
    }
    Ok(numbers)
}

pub(super) fn read_bytes<const N: usize>(r: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    r.read_exact(&mut bytes)?;
    Ok(bytes)
}

pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

pub(super) fn unknown_version(what: &str, found: u16, known: u16) -> io::Error {
    invalid(format!(
        "{what} has version {found}, this build reads {known}: a newer cairnd wrote it, or it is damaged"
    ))
}
