//! The hashes that an agent stores at a stop, so that its next start reads only the files that have changed.
//!
//! They are a cache, and no release depends on their format. Anything doubtful is dropped, and then costs one read.

use std::time::Duration;

use cairn_client_files::page_hashes::{PageHashes, adopt_secret, secret};
use cairn_client_files::tree::image::Run;
use cairn_store::digest::Digest;
use cairn_store::segment::Kind;
use serde::{Deserialize, Serialize};

use crate::content::{Content, pages_in};
use crate::entries::MirrorEntry;
use crate::handles::Use;
use crate::loaded::{LoadedFile, LoadedPages, Proof};
use crate::mirror::Mirror;
use crate::pages::Pages;
use crate::source::Source;
use crate::stamp;
use crate::version::Versions;

/// The context of the checksum that precedes the encoding. Another format or hash of pages needs another text.
const FORMAT: &str = "cairn stored page hashes 1";

#[derive(Serialize, Deserialize)]
struct Stored {
    secret: Vec<u8>,
    /// The time of the stop, since 1970.
    at: Duration,
    kind: Kind,
    /// The digest and the size.
    version: (Digest, u64),
    hashes: PageHashes,
    files: Vec<LoadedFile>,
}

impl LoadedPages {
    /// Encodes the knowledge of the cut in `mirror`, which `versions` has saved with this digest. The result has the secret
    /// of the hashes. Returns `None` if the version is too large.
    pub fn encode(mirror: &Mirror, versions: &Versions, digest: Digest) -> Option<Vec<u8>> {
        let hashes = versions.page_hashes(mirror)?;
        let files = mirror.entries.iter().filter_map(|entry| describe(mirror, versions, &hashes, entry)).collect();
        let (secret, version) = (secret().to_vec(), (digest, versions.size()));
        let stored = Stored { secret, at: stamp::now(), kind: mirror.source.kind, version, hashes, files };
        let body = bincode::serialize(&stored).ok()?;
        Some([&blake3::derive_key(FORMAT, &body)[..], &body].concat())
    }

    /// Decodes that knowledge for the state `source`. Call this before any page is hashed.
    pub fn decode(source: &Source, bytes: &[u8]) -> Option<Self> {
        let (checksum, body) = bytes.split_first_chunk()?;
        let body = (*checksum == blake3::derive_key(FORMAT, body)).then_some(body)?;
        let Stored { secret, at, kind, version, hashes, files } = bincode::deserialize(body).ok()?;
        // After the clock was set back, a write could give a file its stored stamp again.
        let is_usable = kind == source.kind && at <= stamp::now() && adopt_secret(&secret);
        is_usable.then(|| Self::of_files(source, version, hashes, files.into_iter()))
    }
}

/// Returns the place of an entry in the version, if it is a file that has one.
fn describe(mirror: &Mirror, versions: &Versions, hashes: &PageHashes, entry: &MirrorEntry) -> Option<LoadedFile> {
    let inode = entry.stamp.inode;
    let content = mirror.contents.get(&inode).filter(|content| !content.is_kept)?;
    let in_place =
        |pages: std::ops::Range<u64>| Run { page: pages.start, count: pages.end - pages.start, at: pages.start };
    let (path, runs) = match mirror.source.kind {
        Kind::Tree => (entry.path.to_vec(), versions.runs_of(inode)?.to_vec()),
        Kind::File => (Vec::new(), pages_in(&content.extents).into_iter().map(in_place).collect()),
    };
    let size = content.size();
    // A database differs from its version if its log was folded in.
    let proof = proof_of(content).filter(|_| Pages::of_runs(size, &runs, hashes).hash() == content.hash);
    Some(LoadedFile { path, size, runs, proof, hides_changes: content.hides_changes })
}

fn proof_of(content: &Content) -> Option<Proof> {
    let stamp = content.stamp.filter(|stamp| content.is_current(*stamp) && content.used == Use::CLOSED)?;
    Some(Proof { stamp, audited_at: stamp::now().saturating_sub(content.read_whole_at.elapsed()) })
}
