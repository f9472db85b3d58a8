//! Fuzz target for sizes, durations, times, addresses, paths, secrets, the labels of branches, URLs and AWS profiles.

use std::path::Path;
use std::time::Duration;

use cairn_client_kubernetes::quantity::Storage;
use cairn_client_protocol::input::{address, bucket, duration, path, secret, size, text, time};
use cairn_node::env::real::{StoredObjects, aws_profile};
use cairn_store::branch::BranchLabel;
use cairn_store::time::WallTime;

use crate::named;

/// Parses `bytes` as every kind of value.
pub fn run(bytes: &[u8]) {
    assert_eq!(secret::spellings(bytes)[0], secret::material(bytes));
    assert!(secret::check_strength(bytes).is_err() || !bytes.trim_ascii().is_empty());
    let Some(text) = text::decode(bytes) else { return };
    if let Ok(size) = size::rate(&text) {
        assert_eq!(size::parse(&format!("{size} B")), Ok(size));
    }
    let quantity = Storage { storage: text.clone() }.bytes();
    assert!(quantity.is_none() || text.trim_start_matches(['+', '.']).starts_with(char::is_numeric));
    if let Ok(span) = duration::within(&text, Duration::ZERO..=Duration::from_secs(1 << 40)) {
        let is_same = duration::parse(&text.to_ascii_lowercase()) == Ok(span);
        assert!(is_same || duration::reading(&text).is_some(), "the case changes a duration that is not echoed");
    }
    if let Ok(early) = time::parse(&text, WallTime(0)) {
        assert!(time::parse(&text, WallTime(u64::MAX)).unwrap() >= early);
    }
    if let Ok(label) = text.parse::<BranchLabel>() {
        assert_eq!(label.to_string().parse(), Ok(label));
    }
    assert!(bucket::warnings(&text).is_empty() || text.contains("://"));
    assert!(StoredObjects::check(&text).is_err() || text.contains(':'));
    if let Ok(settings) = aws_profile::parse("default", &text, "") {
        assert!(settings.len() >= 2 && settings.iter().all(|(_, value)| !value.is_empty() && text.contains(value)));
    }
    let completed = address::with_port(&text, 1);
    assert!(completed == text::bare(&text) || address::with_port(&completed, 2) == completed);
    assert!(address::list(&text).iter().all(|endpoint| !endpoint.is_empty()));
    assert!(path::unexpanded(Path::new(&text)).is_none_or(|start| Path::new(&text).starts_with(start)));
}

/// Returns examples of each kind.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let seeds = [
        ("size", "251.97 GiB/s"),
        ("duration", "1H 30M 1.5s"),
        ("overflow", "18446744073709551615s 1000ms"),
        ("time", "2026-01-31 12:00:00.5 +05:30"),
        ("address", "[fd00::1]"),
        ("endpoints", "'db1, ::1:7420,unix:~/socket'"),
        ("path", "~ann/./$HOME/${job}"),
        ("url", "s3://h:1/${a}&b?region=c?d#e"),
        ("profile", "[default]\naws_access_key_id=a\naws_secret_access_key=b\ns3=\n endpoint_url=c"),
        ("branch", "9f3c5e1a7b2d4c68:17:9"),
        ("secret", "'0123456789abcdef\r\n0123456789abcdef'"),
    ];
    named(seeds.map(|(name, text)| (name, text.as_bytes().to_vec())))
}
