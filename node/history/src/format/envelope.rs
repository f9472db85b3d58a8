//! The outer layer of each object: a header, and frames that are compressed and then sealed.
//!
//! Each object has its own cipher key, which is derived from the secret, the header and the object's key in the store. A
//! changed header or a renamed object therefore fails in its first frame. The nonce numbers the frames and marks the last,
//! so none can be moved or cut off.

use std::io;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use super::flaw::Flaw;
use super::secrets::{Secret, SecretId, Secrets};

const MAGIC: &[u8; 6] = b"CAIRNH";
const FORMAT: u16 = 1;
/// The id in the header of an unencrypted object.
const NO_SECRET: SecretId = SecretId([0; 8]);
const ZSTD_LEVEL: i32 = 3;
const TAG_BYTES: usize = 16;

pub(crate) const HEADER_BYTES: usize = 48;
/// Size of the number before each frame, in bytes.
pub(crate) const LENGTH_BYTES: usize = 4;
/// Maximum content of a frame, in bytes.
pub(crate) const FRAME_BYTES: usize = 1 << 20;
/// Maximum number of bytes that a frame adds to incompressible content.
const OVERHEAD_BYTES_MAX: usize = FRAME_BYTES / 128;

/// Returns the maximum size of an object with this much content, in bytes.
pub(crate) fn size_max(content_bytes: u64) -> u64 {
    let frames = content_bytes / FRAME_BYTES as u64 + 1;
    HEADER_BYTES as u64 + content_bytes + frames * OVERHEAD_BYTES_MAX as u64
}

/// Returns a text that differs between two programs or key files that may seal one content to different bytes.
pub(crate) fn sealing_id(secrets: &Secrets) -> String {
    let secret = secrets.writing().map_or(NO_SECRET, Secret::id);
    let build = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH, zstd::zstd_safe::version_number());
    format!("{secret} {build:?} {FORMAT} {ZSTD_LEVEL} {FRAME_BYTES}")
}

/// Reads the number before a frame.
pub(crate) fn frame_length(bytes: &[u8]) -> Result<usize, Flaw> {
    let length = u32::from_le_bytes(*bytes.first_chunk().ok_or(Flaw::Missing)?) as usize;
    (length <= FRAME_BYTES + OVERHEAD_BYTES_MAX).then_some(length).ok_or(Flaw::Damaged("a frame is too long"))
}

/// Seals or opens the frames of one object, in their order.
pub(crate) struct Envelope {
    /// `None` if the object is unencrypted.
    pub(crate) secret: Option<SecretId>,
    cipher_key: [u8; 32],
    frames: u64,
}

impl Envelope {
    /// Starts a new object, and also returns its header. Other bytes need a new salt.
    pub(crate) fn create(secrets: &Secrets, key: &str, salt: [u8; 32]) -> (Self, Vec<u8>) {
        let id = secrets.writing().map_or(NO_SECRET, Secret::id);
        let header = [MAGIC.as_slice(), &FORMAT.to_le_bytes(), &id.0, &salt].concat();
        (Self::derive(secrets.writing(), key, &header), header)
    }

    /// Starts to read the object with this header.
    pub(crate) fn of_header(secrets: &Secrets, key: &str, header: &[u8]) -> Result<Self, Flaw> {
        let rest = header.strip_prefix(MAGIC).ok_or(Flaw::Damaged("it is not an object of a history"))?;
        let (format, rest) = rest.split_first_chunk().ok_or(Flaw::Missing)?;
        if u16::from_le_bytes(*format) > FORMAT {
            return Err(Flaw::Newer(u16::from_le_bytes(*format)));
        }
        let secret = match SecretId(*rest.first_chunk().ok_or(Flaw::Missing)?) {
            NO_SECRET if secrets.writing().is_some() => return Err(Flaw::Unencrypted),
            NO_SECRET => None,
            id => Some(secrets.find(id).ok_or(Flaw::Locked(id))?),
        };
        Ok(Self::derive(secret, key, header))
    }

    fn derive(secret: Option<&Secret>, key: &str, header: &[u8]) -> Self {
        let material = [&secret.map_or([0; 32], |secret| secret.0), header, key.as_bytes()].concat();
        let cipher_key = blake3::derive_key("cairn 2027 history object", &material);
        Self { secret: secret.map(Secret::id), cipher_key, frames: 0 }
    }

    /// Returns the next frame with its length. `content` has at most [`FRAME_BYTES`].
    pub(crate) fn seal(&mut self, content: &[u8], is_last: bool) -> io::Result<Vec<u8>> {
        let mut frame = zstd::bulk::compress(content, ZSTD_LEVEL)?;
        let nonce = self.next_nonce(is_last);
        match self.secret {
            None => frame.extend(self.checksum(&nonce, &frame)),
            Some(_) => self
                .cipher()
                .and_then(|cipher| cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut frame).ok())
                .ok_or_else(|| io::Error::other("cannot encrypt a frame"))?,
        }
        Ok([u32::try_from(frame.len()).map_err(io::Error::other)?.to_le_bytes().as_slice(), &frame].concat())
    }

    /// Omits a frame that was sealed before.
    pub(crate) fn skip(&mut self) {
        self.frames += 1;
    }

    /// Returns the content of the next frame.
    pub(crate) fn open(&mut self, frame: &mut [u8], is_last: bool) -> Result<Vec<u8>, Flaw> {
        let nonce = self.next_nonce(is_last);
        let compressed = match self.secret {
            None => {
                frame.split_last_chunk().and_then(|(body, tag)| (self.checksum(&nonce, body) == *tag).then_some(body))
            }
            Some(_) => {
                self.cipher().and_then(|cipher| Some(&*cipher.open_in_place(nonce, Aad::empty(), frame).ok()?))
            }
        };
        let compressed = compressed.ok_or(Flaw::Damaged("it was changed, truncated or renamed"))?;
        zstd::bulk::decompress(compressed, FRAME_BYTES).map_err(|_| Flaw::Damaged("a frame cannot be decompressed"))
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let number = u128::from(self.frames) | u128::from(is_last) << 64;
        self.frames += 1;
        Nonce::assume_unique_for_key(number.to_le_bytes().first_chunk().copied().unwrap_or([0; NONCE_LEN]))
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&AES_256_GCM, &self.cipher_key).ok().map(LessSafeKey::new)
    }

    fn checksum(&self, nonce: &Nonce, body: &[u8]) -> [u8; TAG_BYTES] {
        let mut tag = [0; TAG_BYTES];
        blake3::Hasher::new_keyed(&self.cipher_key).update(nonce.as_ref()).update(body).finalize_xof().fill(&mut tag);
        tag
    }
}

/// Returns an object with one frame, which holds at most 1 MiB.
pub fn seal_small(secrets: &Secrets, key: &str, salt: [u8; 32], content: &[u8]) -> io::Result<Vec<u8>> {
    if content.len() > FRAME_BYTES {
        return Err(io::Error::other(format!(
            "{key} would have {} bytes, and can have {FRAME_BYTES}",
            content.len()
        )));
    }
    let (mut envelope, header) = Envelope::create(secrets, key, salt);
    Ok([header, envelope.seal(content, true)?].concat())
}

/// Returns the content of an object with one frame.
pub fn open_small(secrets: &Secrets, key: &str, object: &[u8]) -> Result<Vec<u8>, Flaw> {
    let (header, rest) = object.split_at_checked(HEADER_BYTES).ok_or(Flaw::Missing)?;
    let mut envelope = Envelope::of_header(secrets, key, header)?;
    let length = frame_length(rest)?;
    let frame = rest.get(LENGTH_BYTES..).filter(|frame| frame.len() == length).ok_or(Flaw::Missing)?;
    envelope.open(&mut frame.to_vec(), true)
}

/// Returns the secret that has sealed an object, or `None` for an unencrypted one.
pub(crate) fn secret_of(secrets: &Secrets, key: &str, object: &[u8]) -> Result<Option<SecretId>, Flaw> {
    Ok(Envelope::of_header(secrets, key, object.get(..HEADER_BYTES).ok_or(Flaw::Missing)?)?.secret)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secrets(byte: u8) -> Secrets {
        Secret([byte; 32]).line().parse().unwrap()
    }

    #[test]
    fn every_change_truncation_and_rename_is_rejected() {
        for secrets in [secrets(1), Secrets::UNENCRYPTED] {
            let object = seal_small(&secrets, "a", [2; 32], b"content").unwrap();
            assert_eq!(open_small(&secrets, "a", &object).unwrap(), b"content");
            assert_eq!(object.windows(7).any(|it| it == b"content"), secrets.writing().is_none());
            assert!(open_small(&secrets, "b", &object).is_err());
            for at in 0..object.len() {
                let mut changed = object.clone();
                changed[at] ^= 1;
                assert!(open_small(&secrets, "a", &changed).is_err(), "byte {at}");
                assert!(open_small(&secrets, "a", &object[..at]).is_err(), "{at} bytes");
            }
        }
    }

    #[test]
    fn frame_opens_only_in_its_place() {
        for secrets in [secrets(1), Secrets::UNENCRYPTED] {
            let (mut envelope, header) = Envelope::create(&secrets, "a", [2; 32]);
            let frames = [b"one", b"two"].map(|content| envelope.seal(content, false).unwrap());
            let opens_first = |nth: usize, is_last| {
                let mut envelope = Envelope::of_header(&secrets, "a", &header).unwrap();
                envelope.open(&mut frames[nth][LENGTH_BYTES..].to_vec(), is_last).is_ok()
            };
            assert_eq!([opens_first(0, false), opens_first(0, true), opens_first(1, false)], [true, false, false]);
        }
    }

    #[test]
    fn wrong_missing_and_unexpected_secrets_are_named() {
        let open = |writer, reader| open_small(&reader, "a", &seal_small(&writer, "a", [2; 32], b"").unwrap());
        let locked = Err(Flaw::Locked(Secret([1; 32]).id()));
        assert_eq!(open(secrets(1), secrets(2)), locked);
        assert_eq!(open(secrets(1), Secrets::UNENCRYPTED), locked);
        assert_eq!(open(Secrets::UNENCRYPTED, secrets(1)), Err(Flaw::Unencrypted));
    }

    #[test]
    fn frame_that_expands_beyond_the_limit_is_rejected() {
        let (mut envelope, header) = Envelope::create(&secrets(1), "a", [2; 32]);
        let object = [header, envelope.seal(&vec![0; FRAME_BYTES + 1], true).unwrap()].concat();
        assert_eq!(open_small(&secrets(1), "a", &object), Err(Flaw::Damaged("a frame cannot be decompressed")));
    }
}
