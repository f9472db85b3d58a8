//! Encrypts a large payload in blocks, so that it can travel like a plain one.
//!
//! Each block travels as its AES-128-GCM ciphertext followed by the tag, so both ends work in one buffer. The nonce is
//! the block's number, and the associated data is the payload's length. Each payload has a key of its own, so a block
//! is valid only at its place in its payload.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_store::digest::BLOCK_BYTES;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::env::{ReadAt, Sink};

/// Size of a payload's key, in bytes.
pub(super) const KEY_BYTES: usize = 16;
/// Size of a block's tag, in bytes.
const TAG_BYTES: usize = 16;
/// Size of a full block on the wire, in bytes.
pub(super) const WIRE_BLOCK_BYTES: usize = BLOCK_BYTES + TAG_BYTES;

/// The key and the length of one payload.
pub(super) struct Cipher {
    key: LessSafeKey,
    length: u64,
}

impl Cipher {
    /// Creates the cipher for a payload of `length` bytes. `key` must not be used for any other payload.
    pub(super) fn new(key: &[u8; KEY_BYTES], length: u64) -> io::Result<Self> {
        let key = UnboundKey::new(&AES_128_GCM, key).map_err(|_| io::Error::other("the payload's key is invalid"))?;
        Ok(Self { key: LessSafeKey::new(key), length })
    }

    /// Returns the number of bytes on the wire.
    pub(super) fn wire_bytes(&self) -> u64 {
        self.length.saturating_add(self.length.div_ceil(BLOCK_BYTES as u64) * TAG_BYTES as u64)
    }

    fn context(&self, block: u64) -> (Nonce, Aad<[u8; 8]>) {
        let mut nonce = [0; NONCE_LEN];
        nonce.iter_mut().zip(block.to_le_bytes()).for_each(|(to, from)| *to = from);
        (Nonce::assume_unique_for_key(nonce), Aad::from(self.length.to_le_bytes()))
    }
}

/// The encrypted form of a source from an offset on. It can be read once, block by block.
pub(super) struct Encrypting {
    cipher: Cipher,
    source: Arc<dyn ReadAt>,
    start: u64,
    next: AtomicU64,
}

impl Encrypting {
    pub(super) fn new(cipher: Cipher, source: Arc<dyn ReadAt>, start: u64) -> Self {
        Self { cipher, source, start, next: AtomicU64::new(0) }
    }
}

impl ReadAt for Encrypting {
    fn size(&self) -> u64 {
        self.cipher.wire_bytes()
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        // A second read of a block would reuse its nonce, and the source may have changed.
        let block = self.next.fetch_add(1, Ordering::Relaxed);
        let length = self.size().saturating_sub(offset).min(WIRE_BLOCK_BYTES as u64);
        let is_next = offset == block * WIRE_BLOCK_BYTES as u64 && buffer.len() as u64 == length;
        let Some((plain, tag)) = buffer.split_last_chunk_mut::<TAG_BYTES>().filter(|_| is_next) else {
            return Err(io::Error::other("an encrypted payload must be read in whole blocks, in order"));
        };
        self.source.read_exact_at(plain, self.start + block * BLOCK_BYTES as u64)?;
        let (nonce, aad) = self.cipher.context(block);
        let made = self.cipher.key.seal_in_place_separate_tag(nonce, aad, plain);
        tag.copy_from_slice(made.map_err(|_| io::Error::other("cannot encrypt a block"))?.as_ref());
        Ok(())
    }

    fn unchanged(&self) -> io::Result<bool> {
        self.source.unchanged()
    }

    fn file(&self) -> Option<&File> {
        None
    }
}

/// A sink for encrypted blocks. It passes on only authenticated bytes.
pub(super) struct Decrypting {
    cipher: Cipher,
    sink: Box<dyn Sink>,
    next: u64,
}

impl Decrypting {
    pub(super) fn new(cipher: Cipher, sink: Box<dyn Sink>) -> Self {
        Self { cipher, sink, next: 0 }
    }
}

impl Sink for Decrypting {
    fn block(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        let (nonce, aad) = self.cipher.context(self.next);
        let plain = self.cipher.key.open_in_place(nonce, aad, bytes);
        let plain =
            plain.map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "a block was changed in transit"))?;
        self.next += 1;
        self.sink.block(plain)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use super::*;

    const KEY: [u8; KEY_BYTES] = [7; KEY_BYTES];

    struct Bytes(Vec<u8>);

    impl ReadAt for Bytes {
        fn size(&self) -> u64 {
            self.0.len() as u64
        }

        fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
            buffer.copy_from_slice(&self.0[usize::try_from(offset).unwrap()..][..buffer.len()]);
            Ok(())
        }

        fn unchanged(&self) -> io::Result<bool> {
            Ok(true)
        }

        fn file(&self) -> Option<&File> {
            None
        }
    }

    impl Sink for Arc<Mutex<Vec<Vec<u8>>>> {
        fn block(&mut self, bytes: &mut [u8]) -> io::Result<()> {
            self.lock().unwrap().push(bytes.to_vec());
            Ok(())
        }
    }

    fn encrypting(plain: &[u8], start: usize) -> Encrypting {
        let cipher = Cipher::new(&KEY, (plain.len() - start) as u64).unwrap();
        Encrypting::new(cipher, Arc::new(Bytes(plain.to_vec())), start as u64)
    }

    fn encrypt(plain: &[u8], start: usize) -> Vec<Vec<u8>> {
        let source = encrypting(plain, start);
        let mut wire = vec![0; usize::try_from(source.size()).unwrap()];
        for (offset, block) in (0..).step_by(WIRE_BLOCK_BYTES).zip(wire.chunks_mut(WIRE_BLOCK_BYTES)) {
            source.read_exact_at(block, offset).unwrap();
        }
        wire.chunks(WIRE_BLOCK_BYTES).map(<[u8]>::to_vec).collect()
    }

    /// Returns the blocks that reached the sink, and whether all of `wire` was accepted.
    fn decrypt(key: &[u8; KEY_BYTES], length: usize, wire: &[Vec<u8>]) -> (Vec<Vec<u8>>, bool) {
        let got = Arc::new(Mutex::new(Vec::new()));
        let mut sink = Decrypting::new(Cipher::new(key, length as u64).unwrap(), Box::new(got.clone()));
        let is_accepted = wire.iter().all(|block| sink.block(&mut block.clone()).is_ok());
        let blocks = got.lock().unwrap().clone();
        (blocks, is_accepted)
    }

    #[test]
    fn payload_of_any_length_arrives_in_whole_blocks() {
        let plain: Vec<u8> = (0..=250).cycle().take(2 * BLOCK_BYTES + 100).collect();
        let block = BLOCK_BYTES;
        for length in [1, block - 1, block, block + 1, block + TAG_BYTES, 2 * block, 2 * block + 1] {
            let start = plain.len() - length;
            let (blocks, is_accepted) = decrypt(&KEY, length, &encrypt(&plain, start));
            assert!(is_accepted && blocks.iter().eq(plain[start..].chunks(block)), "{length} bytes");
        }
    }

    #[test]
    fn equal_blocks_differ_on_the_wire() {
        let wire = encrypt(&vec![0; 2 * BLOCK_BYTES], 0);
        assert!(wire[0][..32] != [0; 32] && wire[0][..32] != wire[1][..32]);
    }

    #[test]
    fn changed_moved_or_foreign_block_never_reaches_the_sink() {
        let length = 3 * BLOCK_BYTES;
        let wire = encrypt(&vec![1; length], 0);
        let changed = |change: fn(&mut Vec<Vec<u8>>)| {
            let mut wire = wire.clone();
            change(&mut wire);
            decrypt(&KEY, length, &wire)
        };
        let refused = (Vec::new(), false);
        assert!(changed(|wire| wire[0][5] ^= 1) == refused, "a changed byte");
        assert!(changed(|wire| wire[0][BLOCK_BYTES] ^= 1) == refused, "a changed tag");
        assert!(changed(|wire| wire.swap(0, 1)) == refused, "another order");
        assert!(changed(|wire| wire[1] = wire[0].clone()) == (vec![vec![1; BLOCK_BYTES]], false), "a repeated block");
        assert!(changed(|wire| wire[0].truncate(3)) == refused, "a truncated block");
        assert!(decrypt(&[8; KEY_BYTES], length, &wire) == refused, "another key");
        assert!(decrypt(&KEY, length - 1, &wire) == refused, "another length");
    }

    #[test]
    fn block_cannot_be_encrypted_twice() {
        let source = encrypting(&vec![0; 2 * BLOCK_BYTES], 0);
        let mut block = vec![0; WIRE_BLOCK_BYTES];
        source.read_exact_at(&mut block, 0).unwrap();
        assert!(source.read_exact_at(&mut block, 0).is_err());
    }
}
