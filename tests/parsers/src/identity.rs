//! Fuzz target for a node's identity file, `node.toml`.

use cairn_node::cluster::identity::Identity;
use cairn_store::id::{ClusterId, Incarnation, NodeId};
use uuid::Uuid;

use crate::named;

/// Parses `bytes` as the file. Also builds an identity from `bytes`, changes one byte of its text, and parses that.
pub fn run(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(identity) = Identity::from_toml(text)
    {
        let written = identity.to_toml().expect("a decoded identity encodes");
        assert_eq!(Identity::from_toml(&written).expect("an encoded identity decodes"), identity);
    }
    let Some((seed, rest)) = bytes.split_first_chunk::<41>() else { return };
    let number = |at: usize| u128::from_le_bytes(seed[at..at + 16].try_into().unwrap());
    let identity = Identity {
        cluster: ClusterId(Uuid::from_u128(number(0))),
        node: NodeId(u64::from_le_bytes(seed[32..40].try_into().unwrap())),
        incarnation: Incarnation(Uuid::from_u128(number(16))),
        founder: seed[40] % 2 == 1,
    };
    // TOML integers are limited to `i64`. Real node ids count up from 1 and never reach that limit.
    let Ok(text) = identity.to_toml() else {
        assert!(i64::try_from(identity.node.0).is_err());
        return;
    };
    assert_eq!(Identity::from_toml(&text).unwrap(), identity);
    let [at, byte, ..] = *rest else { return };
    let mut edited = text.into_bytes();
    let at = usize::from(at) % edited.len();
    edited[at] = byte;
    if let Ok(other) = std::str::from_utf8(&edited)
        && let Ok(other) = Identity::from_toml(other)
    {
        assert_eq!(other, identity, "an edited file was accepted as a different identity");
    }
}

/// Returns the v1 fixture, edited variants of it, and bytes to build an identity from.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let text = include_str!("../../../node/fixtures/node-v1.toml");
    named([
        ("v1", text.as_bytes().to_vec()),
        ("edited", text.replace("node = 3", "node = 4").into_bytes()),
        ("newer", text.replace("version = 1", "version = 2").into_bytes()),
        ("made-of", (0..48).collect()),
    ])
}
