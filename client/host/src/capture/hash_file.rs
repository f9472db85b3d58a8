//! The hidden file beside the state in which the hashes of its pages outlast a stop.
//!
//! An agent removes the file when it starts, and its next mark makes that durable. A crash therefore leaves none.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use cairn_client_cut::LoadedPages;
use cairn_client_files::room::Reserve;
use cairn_store::disk::open_regular;
use rustix::process::geteuid;

use crate::state::StatePath;

const SUFFIX: &str = ".cairn-hashes";
/// Largest file that is read, in bytes.
const BYTES_MAX: u64 = 1 << 30;

/// Removes the file, and returns its content unless that is damaged or another user could know its secret. Blocks.
pub(super) fn take(state: &StatePath) -> Option<LoadedPages> {
    let path = state.hidden(SUFFIX);
    let file = open_regular(&path).ok()?;
    fs::remove_file(&path).ok()?;
    file.metadata().ok().filter(|there| there.uid() == geteuid().as_raw() && there.mode() & 0o077 == 0)?;
    let mut bytes = Vec::new();
    file.take(BYTES_MAX).read_to_end(&mut bytes).ok()?;
    LoadedPages::decode(&state.source()?, &bytes)
}

/// Writes the file, if it fits. It needs no sync, because its content has a checksum. Blocks.
pub(super) fn write(state: &StatePath, bytes: &[u8]) {
    let path = state.hidden(SUFFIX);
    let write = || {
        state.check_uncovered().map_err(io::Error::other)?;
        // A new file does not follow a link that another process has placed there.
        let _ = fs::remove_file(&path);
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
        let written = Reserve::Kept.check(&file, bytes.len() as u64).and_then(|()| file.write_all(bytes));
        written.inspect_err(|_| drop(fs::remove_file(&path)))
    };
    if let Err(error) = write() {
        tracing::info!("cannot write {}, so the next start reads the whole state: {error}", path.display());
    }
}
