//! Fuzz target for a node's secret keys, the file `keyring`.

use cairn_client_protocol::key::Secret;
use cairn_node::cluster::keyring::{KEYRING_KIND, Keyring, Keys};
use cairn_store::access::PublicKey;
use cairn_store::id::Incarnation;
use cairn_store::record;
use uuid::Uuid;

use crate::{crc, named};

/// Parses `bytes` as the file, both unchanged and with a corrected checksum.
pub fn run(bytes: &[u8]) {
    read(bytes);
    read(&crc::records(bytes));
}

fn read(bytes: &[u8]) {
    let Ok((ring, _)) = record::decode::<Keyring>(KEYRING_KIND, bytes) else { return };
    assert_eq!(record::decode::<Keyring>(KEYRING_KIND, &encode(&ring)).expect("an encoded keyring decodes").0, ring);
    let held = ring.pin.filter(|pin| ring.holds(*pin));
    let keys = Keys::new(ring, Incarnation(Uuid::from_u128(1))).expect("any secrets are usable for TLS");
    assert_eq!(keys.served(), held);
}

fn encode(ring: &Keyring) -> Vec<u8> {
    record::encode(KEYRING_KIND, ring).expect("a keyring encodes")
}

/// Returns the keyrings of a node in an open cluster, of a new member, of a first node, and after many rotations.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let open = Keyring::new(Secret([0; 32]));
    let mut joined = open.clone();
    joined.is_closed = true;
    joined.pin = Some(PublicKey([1; 32]));
    let mut first = joined.clone();
    first.pin = Some(first.add(Secret([2; 32])));
    first.invitation = Some(PublicKey([3; 32]));
    let mut rotated = first.clone();
    for number in 4..12 {
        rotated.pin = Some(rotated.add(Secret([number; 32])));
    }
    let rings = [("open", open), ("joined", joined), ("first", first), ("rotated", rotated)];
    named(rings.map(|(name, ring)| (name, encode(&ring))))
}
