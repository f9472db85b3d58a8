//! Compares an output on its disk with the block table of its version, one part at a time.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use cairn_client_files::blocking::blocking;
use cairn_client_files::tree::{image, open_root, uncached};
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::disk::open_regular;

use super::{Applied, Form, InPlace};

/// Size of a part, in bytes. A load waits for one part at most.
const PART_BYTES: u64 = 4 * BLOCK_BYTES as u64;

/// The result of verifying one part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verified {
    /// The part is intact. The next one starts at this offset, if there is one.
    Intact(Option<u64>),
    /// The part is damaged or unreadable, for this reason.
    Damaged(String),
    /// The output's block table is unknown. A tar stream has none that fits its files.
    Unknown,
}

impl InPlace {
    /// Verifies the part at `offset`, which is 0 or the result of the last call. No load may run meanwhile.
    pub async fn verify(&self, offset: u64) -> Verified {
        let (output, turn) = (self.clone(), Arc::clone(&self.turn).lock_owned().await);
        let verified = blocking(move || {
            let _turn = turn;
            let Some(applied) = &*output.lock() else { return Verified::Unknown };
            output
                .verify_part(applied, offset)
                .map_or_else(|error| Verified::Damaged(error.to_string()), Verified::Intact)
        });
        verified.await.unwrap_or(Verified::Unknown)
    }

    fn verify_part(&self, applied: &Applied, offset: u64) -> io::Result<Option<u64>> {
        let table = applied.table();
        let end = table.size().min(offset + PART_BYTES);
        let mut part = vec![0; end.saturating_sub(offset) as usize];
        match &applied.form {
            Form::File(_) => {
                let file = open_regular(&self.path)?;
                if file.metadata()?.len() != table.size() {
                    return Err(io::Error::other("its size differs from that of its version"));
                }
                uncached::read_exact_at(&file, &mut part, offset)?;
            }
            Form::Image(index) => {
                image::read_uncached(&OwnedFd::from(open_root(&self.path)?), index, &mut part, offset)?
            }
        }
        for (index, block) in (offset / BLOCK_BYTES as u64..).zip(part.chunks(BLOCK_BYTES)) {
            table
                .verify(index, block)
                .map_err(|_| io::Error::other(format!("block {index} differs from its version")))?;
        }
        Ok((end < table.size()).then_some(end))
    }
}
