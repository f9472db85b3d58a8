//! The envelope of every durable record: `kind u32 | version u16 | length u32 | crc32c u32 | body`, little-endian.
//!
//! The checksum covers the preceding header fields and the body. The body is bincode with the crate-wide options.
//! Each kind and version has one frozen struct. A reader that meets an unknown one fails with an error and never
//! skips it.

use bincode::Options;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Size of the header, in bytes.
pub const HEADER_BYTES: usize = 14;

/// Maximum size of the body, in bytes.
pub const BODY_BYTES_MAX: usize = 64 << 20;

/// The type of a record: a four-letter tag and the version of its body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    /// Four ASCII letters.
    pub tag: [u8; 4],
    /// The format version, raised whenever the body changes.
    pub version: u16,
}

/// Reason why a record cannot be encoded or decoded.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The record is truncated.
    #[error("the record is truncated")]
    Short,
    /// The record has a different tag.
    #[error("this is a record of kind {found:?}, not {wanted:?}")]
    Kind {
        /// The tag in the bytes.
        found: String,
        /// The tag that was expected.
        wanted: String,
    },
    /// A version that this build does not know.
    #[error("the record has version {found}, {}", version_problem(*.found, *.known))]
    Version {
        /// The version in the bytes.
        found: u16,
        /// The newest version that is known.
        known: u16,
    },
    /// The length field exceeds [`BODY_BYTES_MAX`].
    #[error("the record's length of {0} bytes exceeds the limit of {BODY_BYTES_MAX}")]
    TooLong(u32),
    /// The bytes are damaged.
    #[error("the record's checksum does not match its bytes")]
    Checksum,
    /// The checksum matches but the body does not decode, which indicates a bug rather than corruption.
    #[error("the record's body cannot be decoded: {0}")]
    Body(String),
}

fn version_problem(found: u16, known: u16) -> String {
    if found > known {
        format!("this build reads up to {known}: a newer cairnd wrote it")
    } else {
        format!("which is older than any that this build reads (up to {known}): it is damaged or obsolete")
    }
}

/// Returns the encoding options for bodies: varint integers, no trailing bytes, limited size.
pub fn bincode_options() -> impl Options {
    bincode::DefaultOptions::new().with_limit(BODY_BYTES_MAX as u64)
}

/// Encodes a record.
pub fn encode<T: Serialize>(kind: Kind, body: &T) -> Result<Vec<u8>, RecordError> {
    let body = bincode_options().serialize(body).map_err(|e| RecordError::Body(e.to_string()))?;
    let length = u32::try_from(body.len()).map_err(|_| RecordError::TooLong(u32::MAX))?;
    let mut bytes = Vec::with_capacity(HEADER_BYTES + body.len());
    bytes.extend_from_slice(&kind.tag);
    bytes.extend_from_slice(&kind.version.to_le_bytes());
    bytes.extend_from_slice(&length.to_le_bytes());
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes), &body);
    bytes.extend_from_slice(&crc.to_le_bytes());
    bytes.extend_from_slice(&body);
    Ok(bytes)
}

/// Decodes the first record in `bytes`. Returns its body and the remaining bytes.
pub fn decode<T: DeserializeOwned>(kind: Kind, bytes: &[u8]) -> Result<(T, &[u8]), RecordError> {
    let (header, rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(RecordError::Short)?;
    let length = body_len(kind, header)?;
    let (body, rest) = rest.split_at_checked(length).ok_or(RecordError::Short)?;
    let (covered, crc) = header.split_at(HEADER_BYTES - 4);
    if crc32c::crc32c_append(crc32c::crc32c(covered), body).to_le_bytes() != crc {
        return Err(RecordError::Checksum);
    }
    let body = bincode_options().deserialize(body).map_err(|e| RecordError::Body(e.to_string()))?;
    Ok((body, rest))
}

/// Validates `header` and returns the length of the body that follows it.
pub fn body_len(kind: Kind, header: &[u8; HEADER_BYTES]) -> Result<usize, RecordError> {
    let [t0, t1, t2, t3, v0, v1, l0, l1, l2, l3, ..] = *header;
    let tag = [t0, t1, t2, t3];
    let version = u16::from_le_bytes([v0, v1]);
    let length = u32::from_le_bytes([l0, l1, l2, l3]);
    if tag != kind.tag {
        let text = |tag: [u8; 4]| tag.escape_ascii().to_string();
        return Err(RecordError::Kind { found: text(tag), wanted: text(kind.tag) });
    }
    if version != kind.version {
        return Err(RecordError::Version { found: version, known: kind.version });
    }
    if length as usize > BODY_BYTES_MAX {
        return Err(RecordError::TooLong(length));
    }
    Ok(length as usize)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KIND: Kind = Kind { tag: *b"TEST", version: 3 };

    proptest! {
        #[test]
        fn records_round_trip(number: u64, text: String, tail: Vec<u8>) {
            let mut bytes = encode(KIND, &(number, &text)).unwrap();
            bytes.extend_from_slice(&tail);
            let (body, rest) = decode::<(u64, String)>(KIND, &bytes).unwrap();
            prop_assert_eq!(body, (number, text));
            prop_assert_eq!(rest, &tail[..]);
        }

        #[test]
        fn any_flipped_bit_or_truncation_is_detected(text: String, at in any::<prop::sample::Index>(), bit in 0..8u8) {
            let good = encode(KIND, &text).unwrap();
            let at = at.index(good.len());
            let mut bad = good.clone();
            bad[at] ^= 1 << bit;
            prop_assert!(decode::<String>(KIND, &bad).is_err());
            prop_assert_eq!(decode::<String>(KIND, &good[..at]), Err(RecordError::Short));
        }

        #[test]
        fn garbage_never_panics(bytes: Vec<u8>) {
            let _ = decode::<Vec<String>>(KIND, &bytes);
        }
    }

    #[test]
    fn wrong_kind_or_version_is_reported() {
        let bytes = encode(KIND, &1u8).unwrap();
        let other = Kind { tag: *b"ELSE", version: 3 };
        let newer = Kind { tag: *b"TEST", version: 2 };
        let kind = RecordError::Kind { found: "TEST".into(), wanted: "ELSE".into() };
        assert_eq!(decode::<u8>(other, &bytes), Err(kind));
        assert_eq!(decode::<u8>(newer, &bytes), Err(RecordError::Version { found: 3, known: 2 }));
    }

    #[test]
    fn only_a_higher_version_is_blamed_on_a_newer_release() {
        let is_blamed = |found| RecordError::Version { found, known: 2 }.to_string().contains("a newer cairnd");
        assert_eq!([0, 1, 3].map(is_blamed), [false, false, true]);
    }
}
