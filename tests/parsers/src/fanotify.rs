//! The kernel's events about the files below an agent's mount.

use cairn_client_cut::noticed_names;

use crate::named;

/// Parses the events of one read. An event of another process must give a name, or count as dropped.
pub fn run(bytes: &[u8]) {
    let is_foreign = bytes.get(20..24).is_some_and(|process| process != u32::MAX.to_ne_bytes());
    assert!(noticed_names(bytes).is_none_or(|names| !is_foreign || !names.is_empty()));
}

/// Returns a write and a removal.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let events = [event(0x2, b"log\0"), event(0x200, b"wal\0")].concat();
    assert_eq!(noticed_names(&events).map(|names| names.len()), Some(2));
    named([("two-events", events)])
}

/// Returns an event of process 0, with an empty handle.
fn event(mask: u64, name: &[u8; 4]) -> Vec<u8> {
    [&48_u32.to_ne_bytes()[..], &[3, 0], &24_u16.to_ne_bytes(), &mask.to_ne_bytes(), &[0; 28], name].concat()
}
