//! Fuzz target for the contents of global storage: keys, manifests, and the marker object that identifies it.

use cairn_node::global::mark;
use cairn_store::archive::key::{KEY_BYTES_MAX, Key, Part, Stem};
use cairn_store::archive::manifest::{MANIFEST_BYTES_MAX, Manifest};
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, CopyId, SegmentId};
use cairn_store::segment::Version;
use uuid::Uuid;

use crate::named;

const MANIFEST_V1: &[u8] = include_bytes!("../../../store/fixtures/manifest-v1.json");

/// Parses `bytes` as a key, a manifest and a marker object. The manifest is also parsed with a corrected checksum.
pub fn run(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        if let Ok(key) = text.parse::<Key>() {
            assert_eq!(key.to_string(), text, "a key must have exactly one text form");
            assert!(text.len() <= KEY_BYTES_MAX);
        }
        let body = text.lines().next().unwrap_or_default();
        manifest(format!("{body}\n{{\"blake3\":\"{}\"}}\n", Digest::of(body.as_bytes())).as_bytes());
    }
    manifest(bytes);
    let _ = mark::read(bytes);
}

fn manifest(bytes: &[u8]) {
    let Ok(manifest) = Manifest::decode(bytes) else { return };
    assert!(bytes.len() <= MANIFEST_BYTES_MAX);
    // The encoded manifest may be shorter than the input, but must decode to the same value.
    if let Ok(written) = manifest.encode() {
        assert_eq!(Manifest::decode(&written).expect("an encoded manifest decodes"), manifest);
    }
    let key = manifest.stem().key(Part::Bytes).to_string();
    assert_eq!(key.parse(), Ok(manifest.stem().key(Part::Bytes)));
}

/// Returns a manifest, a marker object, and a key of each kind.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let uuid = Uuid::from_u128;
    let (cluster, segment, object) = (ClusterId(uuid(1)), SegmentId(uuid(2)), CopyId(uuid(3)));
    let stem = Stem { cluster, segment, version: Version(7), digest: Digest::of(b"bytes"), object };
    let key = |key: Key| key.to_string().into_bytes();
    named([
        ("manifest", MANIFEST_V1.to_vec()),
        ("bytes", key(stem.key(Part::Bytes))),
        ("table", key(stem.key(Part::Table))),
        ("manifest-key", key(stem.key(Part::Manifest))),
        ("backup", key(Key::Backup(cluster, 90))),
        ("mark", key(Key::Mark)),
        ("mark-text", format!("{{\"format\":1,\"tier\":\"{}\"}}\n", uuid(4)).into_bytes()),
    ])
}
