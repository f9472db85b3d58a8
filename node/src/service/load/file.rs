//! The file that the client of a load reads: the copy, or the tar stream of an image.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use cairn_client_protocol::api::{Code, Error};
use cairn_store::digest::Digest;
use cairn_store::id::CopyId;
use cairn_store::level::Level;
use cairn_store::segment::Kind;

use super::Loading;
use crate::env::Disk;
use crate::storage::tars::{TarError, is_image};

/// The fields of a load's reply that describe the file.
pub(super) struct File {
    pub(super) copy: CopyId,
    pub(super) size: u64,
    pub(super) digest: Digest,
    pub(super) path: PathBuf,
}

impl Loading<'_> {
    /// Returns the file for a loaded copy, and writes it first if necessary.
    pub(super) async fn file(&self, copy: CopyId) -> Result<File, Error> {
        let Self { core, request, details, fetch, meter, .. } = self;
        let (name, record) = (&fetch.segment.name, fetch.record);
        let has_patches = fetch.state.level >= Level::PATCHES;
        let is_copied = details.is_copied && has_patches;
        let is_image = has_patches && fetch.segment.kind == Kind::Tree && {
            let read = core.env.on_disk(move |disk| is_image(disk.open_copy(copy)?.content.as_ref()));
            read.await.map_err(|error| self.failed(copy, &error))?
        };
        let is_tar = is_image && !details.takes_images;
        let file = if is_tar {
            let tar = core.storage.tar_of(name, record.digest, copy, meter).await.map_err(|error| match error {
                TarError::Disk(error) => self.failed(copy, &error),
                invalid => {
                    Error::new(Code::Corrupt, format!("cannot read version {} of {name}: {invalid}", fetch.version))
                        .hint(format!("load another version from `cairn history {name}`"))
                }
            })?;
            File { copy: tar.copy, size: tar.table.size(), digest: tar.digest, path: core.env.disk.tar(tar.copy) }
        } else {
            // No application may take an image for a tar stream.
            let path_of = move |disk: &Disk| if is_image { disk.toc(copy) } else { disk.path_of(copy) };
            let path = match is_copied {
                true => core.env.on_disk(move |disk| disk.write_deferred(copy).map(|()| path_of(disk))).await,
                false => core.storage.hand_out(copy, meter).await,
            };
            File {
                copy,
                size: record.size,
                digest: record.digest,
                path: path.map_err(|error| self.failed(copy, &error))?,
            }
        };
        if is_copied || !request.stale {
            return Ok(file);
        }
        // The cluster will never refer to the copy of a stale load. Each load gets a link in the spool, which its
        // caller removes.
        let (link, spare, id) = (format!("stale-{}", core.env.uuid()), core.storage.space.reserve(), file.copy);
        let expose = if is_tar { Disk::expose_tar } else { Disk::expose };
        let exposed = core.env.on_disk(move |disk| expose(disk, id, &link, spare));
        match meter.while_copying(&core.env, file.size, exposed).await {
            Ok(path) => Ok(File { path, ..file }),
            Err(error) => Err(Error::new(Code::Internal, format!("cannot write to the spool: {error}"))),
        }
    }

    fn failed(&self, copy: CopyId, error: &io::Error) -> Error {
        match error.kind() {
            ErrorKind::NotFound | ErrorKind::InvalidData => {
                self.core.storage.suspect(copy);
                Error::unavailable(format!("this node's copy of {} cannot be used: {error}", self.request.name))
            }
            _ => self.core.storage.storage_failed(error, "free space before you retry"),
        }
    }
}
