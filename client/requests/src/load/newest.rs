//! Reads a name's newest version for an agent, whose next version can then be a patch of it.

use std::io;
use std::ops::Range;

use cairn_client_files::replaced::Replaced;
use cairn_client_files::tree::image::Index;
use cairn_client_files::{BUFFER_BYTES, parts};
use cairn_client_protocol::api::Loaded;
use cairn_client_protocol::wire::WireError;
use cairn_store::digest::{BlockTable, Digest};
use cairn_store::name::Name;
use cairn_store::patch::Patch;
use cairn_store::segment::Kind;
use futures::future::BoxFuture;
use rangemap::RangeSet;
use tokio::time::timeout;

use super::LoadOptions;
use crate::connection::Client;
use crate::deliver::InPlace;
use crate::fetch::{ChangeFetch, FetchError, Wanted};

/// A transfer of a name's newest version from the local node.
#[doc(hidden)]
pub struct NewestVersion {
    pub kind: Kind,
    pub size: u64,
    pub digest: Digest,
    fetch: ChangeFetch,
    /// The version as a patch of nothing.
    patch: Patch,
}

impl Client {
    /// Starts to read a name's newest version. Returns `None` if the node does not have it within this client's
    /// time-out. `output` is left as it is.
    #[doc(hidden)]
    pub fn open_newest<'a>(&'a self, name: &'a Name, output: &'a InPlace) -> BoxFuture<'a, Option<NewestVersion>> {
        Box::pin(async move {
            let (request, replaced) = (self.new_request(), Replaced::default());
            let options = LoadOptions { request, ..LoadOptions::new(name.clone()) };
            let loaded = timeout(self.timeout(), self.load_in_place(options, &replaced, output)).await;
            let Loaded { kind, copy, size, digest, data, .. } = loaded.ok()?.ok()?;
            let (wanted, nothing) = (Wanted { request, copy, size, digest }, BlockTable::of(&[]));
            let (fetch, patch) =
                ChangeFetch::open(self.connector(), &data, wanted, &nothing, self.timeout()).await.ok()?;
            Some(NewestVersion { kind, size, digest, fetch, patch })
        })
    }
}

impl NewestVersion {
    /// Returns the index, if the version is an image. The index is valid, but is not verified against the digest.
    pub async fn index(mut self) -> Option<Index> {
        let index = match self.kind {
            Kind::Tree => self.fetch.index(&[], RangeSet::new(), self.size).await.ok(),
            Kind::File => None,
        };
        self.fetch.end().await;
        index
    }

    /// Ends the transfer without reading the version.
    pub async fn end(self) {
        self.fetch.end().await;
    }

    /// Passes all bytes to `take`, in parts and with their offsets. They are verified only if this succeeds. Fails for a
    /// tar stream.
    pub async fn read(self, mut take: impl FnMut(&[u8], u64) -> io::Result<()>) -> io::Result<()> {
        let Self { kind, size, digest, mut fetch, patch } = self;
        let (mut hasher, zeros) = (blake3::Hasher::new(), vec![0; BUFFER_BYTES]);
        let mut take_after_hole = |bytes: &[u8], offset: u64| {
            let zeros_for = |part: Range<u64>| (zeros.get(..(part.end - part.start) as usize), part.start);
            for (bytes, offset) in parts(hasher.count()..offset).map(zeros_for).chain([(Some(bytes), offset)]) {
                let bytes = bytes.unwrap_or_default();
                if kind == Kind::Tree && offset == 0 {
                    Index::length(bytes, size)?;
                }
                hasher.update(bytes);
                take(bytes, offset)?;
            }
            io::Result::Ok(())
        };
        let take_data =
            |bytes: &[u8], offset| take_after_hole(bytes, offset).map_err(|error| WireError::Io(error).into());
        fetch.read::<FetchError>(patch.data(), take_data).await.map_err(io::Error::other)?;
        fetch.end().await;
        take_after_hole(&[], size)?;
        match Digest(hasher.finalize().into()) == digest {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::InvalidData, "the node's copy does not match its digest")),
        }
    }
}
