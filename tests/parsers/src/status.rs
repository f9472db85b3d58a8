//! Fuzz target for a failover agent's status file, which the node reads from its spool.

use std::time::Duration;

use cairn_client_protocol::status_file::{AgentStatus, CODES, FILE_BYTES, REASON_BYTES_MAX};
use cairn_store::time::WallTime;

use crate::named;

/// Parses `bytes` as a status file, and its first line as the JSON of a file with a correct checksum.
pub fn run(bytes: &[u8]) {
    read(bytes);
    let json = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let head = format!("cairn-status 1 {:08x}\n", crc32c::crc32c(json));
    let mut file = [head.as_bytes(), json, b"\n"].concat();
    file.resize(FILE_BYTES.max(file.len()), b' ');
    read(&file);
}

fn read(bytes: &[u8]) {
    let Some(status) = AgentStatus::decode(bytes) else { return };
    assert!(status.failed_saves.keys().all(|code| CODES.contains(&code.as_str())));
    let reason = status.reason.as_deref().unwrap_or_default();
    assert!(reason.len() <= REASON_BYTES_MAX && !reason.contains(char::is_control), "{reason:?}");
    // Time comparisons must work for any pair of values.
    for now in [0, 1 << 40, u64::MAX].map(WallTime) {
        assert!(!status.is_overdue(now) || status.unsaved_for(now) > Duration::from_secs(30));
    }
    let written = status.encode().expect("a decoded status fits into a file");
    let again = AgentStatus::decode(&written).expect("an encoded status is valid");
    // A full file has room only for the start of the reason.
    assert!(reason.starts_with(again.reason.as_deref().unwrap_or_default()));
    assert_eq!(AgentStatus { reason: status.reason.clone(), ..again }, status);
}

/// Returns a file as an agent writes it, and a bare JSON body.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let json = r#"{"name":"app/state","every_ms":10000,"saved_at_ms":1,"unsaved_since_ms":2,"failed_saves":{"io":3},"reason":"a full disk"}"#;
    let new = AgentStatus::new("app/state".parse().unwrap(), None).encode().unwrap();
    named([("new", new), ("json", json.into())])
}
