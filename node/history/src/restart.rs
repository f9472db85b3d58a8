//! A single machine's evidence of the versions that it can have uploaded (R26).
//!
//! A disk that was restored from a snapshot looks like one after a crash. If it then saves without its store, it gives the
//! numbers of its original's later versions to other bytes:
//!
//! ```text
//!                  snapshot
//! original   … 8 ── 9 ─┬─ 10 ── 11             uploaded by writer 3
//! restored             └─ 10 ── 11 ── 12       saved after a restart at version 9
//! ```
//!
//! A restart ends the writer, so its own uploads cannot exceed the version that was the newest then. The node records
//! that version before it saves again. Version 11 of writer 3 is thus foreign, after any number of further restarts.

use std::collections::BTreeMap;

use cairn_store::archive::history::CursorState;
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};

/// The first restart after a segment's last take.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The number of the writer that it has ended.
    pub writer: u32,
    /// The segment's newest version at that time.
    pub head: Version,
}

/// The restarts of a node's segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restarts(BTreeMap<SegmentId, Restart>);

impl Restarts {
    /// Decodes a record. If it is damaged, only the uploads that the cursors of `state` show count as the node's own.
    pub fn decode(bytes: &[u8], state: &State) -> Self {
        serde_json::from_slice(bytes).unwrap_or_else(|_| {
            let cursors = state.cursors.iter();
            Self(cursors.map(|(id, cursor)| (*id, Restart { writer: cursor.writer, head: cursor.version })).collect())
        })
    }

    /// Encodes the record.
    pub fn encode(&self) -> std::io::Result<Vec<u8>> {
        serde_json::to_vec(self).map_err(std::io::Error::other)
    }

    /// Returns a segment's restart.
    pub fn of(&self, segment: SegmentId) -> Option<Restart> {
        self.0.get(&segment).copied()
    }

    /// Returns the record for a node that has just started with `state`.
    pub fn after_start(&self, state: &State) -> Self {
        let restarts = state.cursors.iter().filter_map(|(id, cursor)| {
            let now = Restart { writer: cursor.writer, head: state.segments.get(id)?.head };
            let earlier = self.of(*id).filter(|earlier| earlier.writer >= cursor.writer);
            Some((*id, earlier.or((cursor.state == CursorState::Writing).then_some(now))?))
        });
        Self(restarts.collect())
    }

    /// Returns the record after a take, if that changes it. A take reuses the number of one that has failed.
    pub fn after_take(&self, segment: SegmentId, writer: u32) -> Option<Self> {
        self.of(segment).filter(|restart| restart.writer >= writer)?;
        let mut rest = self.clone();
        rest.0.remove(&segment);
        Some(rest)
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::archive::history::Cursor;
    use cairn_store::id::TierId;
    use uuid::Uuid;

    use super::*;

    const SEGMENT: SegmentId = SegmentId(Uuid::nil());
    const RECORD: &[u8] = br#"{"00000000-0000-0000-0000-000000000000":{"writer":3,"head":9}}"#;

    #[test]
    fn damaged_record_leaves_only_the_recorded_uploads() {
        let mut state = State::default();
        let cursor =
            Cursor { tier: TierId(Uuid::nil()), writer: 3, version: Version(7), state: CursorState::Writing };
        state.cursors.insert(SEGMENT, cursor);
        let head_in = |bytes| Restarts::decode(bytes, &state).of(SEGMENT).unwrap().head;
        assert_eq!(head_in(RECORD), Version(9));
        assert_eq!(head_in(&RECORD[..50]), Version(7));
    }

    #[test]
    fn take_under_the_same_number_ends_the_limit() {
        let restarts = Restarts::decode(RECORD, &State::default());
        assert_eq!(restarts.encode().unwrap(), RECORD);
        assert_eq!(restarts.after_take(SEGMENT, 3), Some(Restarts::default()));
        assert_eq!(restarts.after_take(SEGMENT, 4), None);
    }
}
