//! Replaces the `:authority` in the HTTP/2 frames that a kubelet sends to the CSI driver.
//!
//! Go's gRPC client may send the socket's path there, and `h2` resets a stream whose authority is no host name. The
//! replacement needs no HPACK decoder. The new value is no longer than the old one, so the server's table of headers
//! keeps every entry that the client's has, under the same index.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

const PREFACE_BYTES: usize = 24;
/// Largest frame that the server permits.
const FRAME_BYTES_MAX: usize = 16 << 10;
/// The type of frame that begins a request, and its flags that add fields before the headers.
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;
/// The index of `:authority` in HPACK's static table.
const AUTHORITY: usize = 1;
/// The new value, after its length.
const REPLACEMENT: &[u8] = b"\x01x";

/// Copies a client's side of a connection until it ends or fails.
pub async fn copy_replacing(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<!> {
    let mut preface = [0; PREFACE_BYTES];
    from.read_exact(&mut preface).await?;
    to.write_all(&preface).await?;
    loop {
        let mut head = [0; 9];
        from.read_exact(&mut head).await?;
        let [high, middle, low, kind, flags, stream @ ..] = head;
        let length = u32::from_be_bytes([0, high, middle, low]) as usize;
        if length > FRAME_BYTES_MAX {
            return Err(io::Error::other(format!("a frame has {length} bytes, and the limit is {FRAME_BYTES_MAX}")));
        }
        let mut payload = vec![0; length];
        from.read_exact(&mut payload).await?;
        if kind == HEADERS {
            payload = replaced(&payload, flags).unwrap_or(payload);
        }
        let [.., high, middle, low] = payload.len().to_be_bytes();
        to.write_all(&[[high, middle, low, kind, flags].as_slice(), &stream, &payload].concat()).await?;
    }
}

/// Returns the payload with another authority, or `None` if it spells none out.
fn replaced(payload: &[u8], flags: u8) -> Option<Vec<u8>> {
    let mut rest = payload.get(usize::from(flags & PADDED != 0) + 5 * usize::from(flags & PRIORITY != 0)..)?;
    loop {
        // The first bits say whether this is an index, a literal that is added to the table, a new size of the table,
        // or another literal.
        let (mask, is_literal) = match rest.first()? {
            0x80.. => (0x7f, false),
            0x40..0x80 => (0x3f, true),
            0x20..0x40 => (0x1f, false),
            ..0x20 => (0x0f, true),
        };
        let index = take_integer(&mut rest, mask)?;
        if !is_literal {
            continue;
        }
        if index == 0 {
            skip_string(&mut rest)?;
        }
        let before = payload.strip_suffix(rest)?;
        let length = skip_string(&mut rest)?;
        if index == AUTHORITY {
            // An empty value would grow.
            return (length > 0).then(|| [before, REPLACEMENT, rest].concat());
        }
    }
}

/// Returns the length of the skipped string.
fn skip_string(bytes: &mut &[u8]) -> Option<usize> {
    let length = take_integer(bytes, 0x7f)?;
    bytes.split_off(..length).map(<[u8]>::len)
}

/// Takes an integer that begins in the bits of `mask`, and continues in at most three further bytes.
fn take_integer(bytes: &mut &[u8], mask: u8) -> Option<usize> {
    let mut value = usize::from(bytes.split_off_first()? & mask);
    if value < usize::from(mask) {
        return Some(value);
    }
    for shift in [0, 7, 14] {
        let byte = bytes.split_off_first()?;
        value += usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// Any bytes, with many short lengths and authorities among them.
    fn noise() -> impl Strategy<Value = Vec<u8>> {
        vec(prop_oneof![any::<u8>(), 0..4_u8, Just(0x41), Just(0xff)], 0..48)
    }

    fn string() -> impl Strategy<Value = Vec<u8>> {
        (1..=254_u8, any::<u8>()).prop_map(|(length, byte)| {
            let huffman = byte & 0x80;
            let prefix = if length < 0x7f { vec![huffman | length] } else { vec![huffman | 0x7f, length - 0x7f] };
            [prefix, vec![byte; length.into()]].concat()
        })
    }

    /// A field that spells out no authority.
    fn other_field() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            prop_oneof![0x81..0xff_u8, 0x20..0x3f_u8].prop_map(|byte| vec![byte]),
            (0x42..0x7f_u8, string()).prop_map(|(name, value)| [vec![name], value].concat()),
            (0..0x80_u8, string()).prop_map(|(name, value)| [vec![0x1f, name], value].concat()),
            (string(), string()).prop_map(|(name, value)| [vec![0], name, value].concat()),
        ]
    }

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, payload.len().try_into().unwrap(), kind, flags, 1, 2, 3, 4], payload].concat()
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 1024, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn authority_is_found_after_any_fields(
            fields in vec(other_field(), 0..6),
            name in prop_oneof![Just(0x01_u8), Just(0x11), Just(0x41)],
            value in string(),
            rest in noise(),
        ) {
            let fields = fields.concat();
            let with = |value: &[u8]| [fields.as_slice(), &[name], value, &rest].concat();
            prop_assert_eq!(replaced(&fields, 0), None);
            prop_assert_eq!(replaced(&with(&value), 0), Some(with(REPLACEMENT)));
        }

        #[test]
        fn arbitrary_frames_stay_framed_and_never_grow(
            frames in vec((0..3_u8, any::<u8>(), noise()), 0..6),
            rest in noise(),
        ) {
            let mut input = vec![b'P'; PREFACE_BYTES];
            let mut expected = input.clone();
            for (kind, flags, payload) in frames {
                input.extend(frame(kind, flags, &payload));
                let new = replaced(&payload, flags).filter(|_| kind == HEADERS);
                let new = new.as_ref().unwrap_or(&payload);
                prop_assert!(new.len() <= payload.len());
                expected.extend(frame(kind, flags, new));
            }
            input.extend(rest);
            let mut output = Vec::new();
            prop_assert!(copy_replacing(input.as_slice(), &mut output).now_or_never().is_some());
            prop_assert!(output.starts_with(&expected) && output.len() <= input.len());
        }
    }

    #[test]
    fn only_a_complete_literal_authority_is_replaced() {
        let before = b"\x3f\xe1\x1f\x83\x86\x44\x02/\x41\x00\x01a\x01b\x41".as_slice();
        let request = [before, b"\xff\x49", &[b'/'; 200], b"\xbe"].concat();
        let expected = [before, REPLACEMENT, b"\xbe"].concat();
        assert_eq!(replaced(&request, 0).as_ref(), Some(&expected));
        let with_fields = |payload: &[u8]| [&[0x41; 6], payload].concat();
        assert_eq!(replaced(&with_fields(&request), PADDED | PRIORITY), Some(with_fields(&expected)));
        assert!((0..request.len() - 1).all(|length| replaced(&request[..length], 0).is_none()));
        assert_eq!(replaced(b"\x83\x81\xbe", 0), None);
    }
}
