//! An object of any number of frames that is held in memory, in its sealed form only.

use std::io::{self, Read};

use bytes::{Buf, Bytes};

use super::envelope::{Envelope, FRAME_BYTES, HEADER_BYTES, LENGTH_BYTES, frame_length};
use super::flaw::Flaw;
use super::secrets::Secrets;

/// Returns the object whose content is the concatenation of `pieces`. Each attempt needs a new salt.
pub fn seal(
    secrets: &Secrets,
    key: &str,
    salt: [u8; 32],
    pieces: impl IntoIterator<Item = io::Result<Vec<u8>>>,
) -> io::Result<Vec<u8>> {
    let (mut envelope, mut object) = Envelope::create(secrets, key, salt);
    let mut pending = Vec::new();
    for piece in pieces {
        pending.extend(piece?);
        while pending.len() > FRAME_BYTES {
            let rest = pending.split_off(FRAME_BYTES);
            object.extend(envelope.seal(&std::mem::replace(&mut pending, rest), false)?);
        }
    }
    object.extend(envelope.seal(&pending, true)?);
    Ok(object)
}

/// The content of an object. It yields only authenticated bytes, and ends only after the last frame.
pub struct Content<'a> {
    /// `None` after the last frame.
    envelope: Option<Envelope>,
    frames: &'a [u8],
    /// The rest of the current frame's content.
    unread: Bytes,
}

impl<'a> Content<'a> {
    /// Checks the header of an object. The flaw of a frame is an error of the read that reaches it.
    pub fn open(secrets: &Secrets, key: &str, object: &'a [u8]) -> Result<Self, Flaw> {
        let (header, frames) = object.split_at_checked(HEADER_BYTES).ok_or(Flaw::Missing)?;
        Ok(Self { envelope: Some(Envelope::of_header(secrets, key, header)?), frames, unread: Bytes::new() })
    }

    fn fill(&mut self) -> Result<(), Flaw> {
        while self.unread.is_empty()
            && let Some(envelope) = &mut self.envelope
        {
            let length = frame_length(self.frames)?;
            let split = self.frames.get(LENGTH_BYTES..).and_then(|rest| rest.split_at_checked(length));
            let (frame, rest) = split.ok_or(Flaw::Missing)?;
            self.unread = envelope.open(&mut frame.to_vec(), rest.is_empty())?.into();
            self.frames = rest;
            self.envelope.take_if(|_| rest.is_empty());
        }
        Ok(())
    }
}

impl Read for Content<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.fill().map_err(|flaw| io::Error::new(io::ErrorKind::InvalidData, format!("it {flaw}")))?;
        (&mut self.unread).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::secrets::Secret;

    fn secrets() -> Secrets {
        Secret([1; 32]).line().parse().unwrap()
    }

    fn read(key: &str, object: &[u8]) -> Option<Vec<u8>> {
        let mut content = Vec::new();
        Content::open(&secrets(), key, object).ok()?.read_to_end(&mut content).ok().map(|_| content)
    }

    #[test]
    fn content_of_any_size_comes_back() {
        for size in [0, 1, FRAME_BYTES, FRAME_BYTES + 1, 3 * FRAME_BYTES] {
            let content = Vec::from_iter((0..251).cycle().take(size));
            for piece_bytes in [70_001, usize::MAX] {
                let pieces = content.chunks(piece_bytes).map(|piece| Ok(piece.to_vec()));
                let object = seal(&secrets(), "a", [2; 32], pieces).unwrap();
                assert!(read("a", &object).as_ref() == Some(&content), "{size} bytes");
            }
        }
    }

    #[test]
    fn object_that_was_renamed_extended_or_cut_at_any_byte_is_rejected() {
        let object = seal(&secrets(), "a", [2; 32], [Ok(vec![7; FRAME_BYTES + 1])]).unwrap();
        assert_eq!(read("b", &object), None);
        assert_eq!(read("a", &[object.as_slice(), &[0]].concat()), None);
        assert!((0..object.len()).all(|end| read("a", &object[..end]).is_none()));
    }
}
