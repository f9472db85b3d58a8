//! Fuzz target for snapshots of the replicated state, read from disk or received from another member.

use bincode::Options;
use cairn_node::raft::View;
use cairn_node::raft::machine::PLACE_KIND;
use cairn_node::raft::types::{LogId, Types};
use cairn_store::meta::State;
use cairn_store::meta::snapshot::Loader;
use cairn_store::record::{self, HEADER_BYTES};
use openraft::type_config::alias::StoredMembershipOf;

use crate::{crc, named};

/// The oldest and the two newest fixtures from the store's tests, with every kind of record.
const STATE_V1: &[u8] = include_bytes!("../../../store/fixtures/snapshot-v1.bin");
const STATE_V7: &[u8] = include_bytes!("../../../store/fixtures/snapshot-v7.bin");
pub(crate) const STATE_V8: &[u8] = include_bytes!("../../../store/fixtures/snapshot-v8.bin");

/// Parses `bytes` as a snapshot file and as bare state records, both unchanged and with corrected checksums.
pub fn run(bytes: &[u8]) {
    read(bytes);
    read(&crc::records(bytes));
}

fn read(bytes: &[u8]) {
    let whole = View::read(&mut &bytes[..]).map(|view| view.state);
    if let Ok(state) = &whole {
        same(state);
    }
    // Parse it as a receiving member does: in chunks, and without the record that holds the log position.
    let pieces = pieces(bytes);
    if let Ok(state) = State::read(&mut &bytes[..]) {
        same(&state);
        assert_eq!(pieces.as_ref(), Some(&state), "chunked loading gave a different state");
    } else {
        assert_eq!(pieces, None, "chunked loading accepted an invalid snapshot");
    }
}

fn pieces(bytes: &[u8]) -> Option<State> {
    let mut loader = Loader::default();
    let length = bytes.first().map_or(1, |byte| usize::from(*byte) + HEADER_BYTES / 2);
    for piece in bytes.chunks(length) {
        loader.add(piece).ok()?;
    }
    loader.finish().ok()
}

/// Asserts that `state` survives a round trip.
fn same(state: &State) {
    let written: Vec<u8> = state.records().flat_map(|record| record.expect("a decoded state encodes")).collect();
    let again = State::read(&mut &written[..]).expect("an encoded state decodes");
    assert_eq!(&again, state);
}

/// Returns an empty state and a state with every kind of record, each with and without a log position.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let empty: Vec<u8> = State::default().records().flat_map(Result::unwrap).collect();
    let place = |applied: Option<LogId>| {
        let body = (applied, StoredMembershipOf::<Types>::default());
        record::encode(PLACE_KIND, &body).unwrap()
    };
    let applied = record::bincode_options().serialize(&Some((3_u64, 7_u64))).unwrap();
    let applied = record::bincode_options().deserialize(&applied).unwrap();
    named([
        ("empty", empty.clone()),
        ("state", STATE_V1.to_vec()),
        ("state-v7", STATE_V7.to_vec()),
        ("state-v8", STATE_V8.to_vec()),
        ("empty-file", [place(None), empty].concat()),
        ("file", [place(applied), STATE_V1.to_vec()].concat()),
    ])
}
