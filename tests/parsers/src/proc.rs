//! The lines of `/proc`, in which other users choose the paths and the names of programs.

use cairn_store::proc::{Mount, SharedMap, Stat, bytes_field};

use crate::named;

const MOUNT: &[u8] = b"51 32 0:45 /sub /a\\040b rw shared:3 - fuse.cairn cairn-1f rw,user_id=7";
const MAP: &[u8] = b"7f00-7f10 rw-s 00000000 fe:00 42     /srv/db";
const STAT_FIELDS: &str = "S 5 7 7 0 -1 4194560 1 2 3 4 5 6 7 8 20 0 1 0 99";

/// Parses the input as each kind of line. As the name of a program, it must not change any other field.
pub fn run(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = (Mount::parse(bytes), SharedMap::parse(bytes), Stat::parse(&text), bytes_field(&text, "VmHWM"));
    assert_eq!(Stat::parse(&format!("7 ({text}) {STAT_FIELDS}")).map(|stat| stat.parent), Some(5));
}

/// Returns one line of each kind.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    assert!(Mount::parse(MOUNT).is_some() && SharedMap::parse(MAP).is_some());
    let stat = format!("7 (sh) {STAT_FIELDS}");
    named([("mount", MOUNT.into()), ("map", MAP.into()), ("stat", stat.into()), ("field", "VmHWM:\t12 kB".into())])
}
