//! Derives the tar stream of an image, for a client that does not take images.
//!
//! The stream gets an id, a block table and a digest of its own, so the client reads and verifies it like a copy. Only
//! this process's memory knows them. The stream is never published, so nothing else can mistake it for a version.
//!
//! - `registry`: the known streams, and their bounds. `writer`: writes one. `verified`: reads the image for it.

mod registry;
mod verified;
mod writer;

use std::io::{self, ErrorKind};
use std::sync::Arc;

use cairn_client_files::tree::image::{self, MAGIC_BYTES};
use cairn_store::digest::Digest;
use cairn_store::disk::{OpenCopy, Toc};
use cairn_store::id::CopyId;
use cairn_store::name::Name;

use super::reading::Reading;
use super::{Room, Storage};
use crate::env::{Disk, ReadAt};
use crate::support::jobs::Meter;
use registry::Key;
pub use registry::Tars;
pub use verified::VerifiedCopy;
pub use writer::write_tar;

/// The reason why an image has no tar stream.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    /// The copy is intact, but the version's index is invalid.
    #[error("the image is invalid: {0}")]
    Invalid(io::Error),
    /// The copy is damaged (`InvalidData`) or gone (`NotFound`), the disk is full, or a write has failed.
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// Returns whether the content of a directory's version is an image. This call blocks.
pub fn is_image(content: &dyn ReadAt) -> io::Result<bool> {
    let mut start = [0; MAGIC_BYTES];
    if content.size() < MAGIC_BYTES as u64 {
        return Ok(false);
    }
    content.read_exact_at(&mut start, 0).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    Ok(image::is_image(&start))
}

impl Storage {
    /// Returns the description of a verified tar stream of the image in `copy`, which has this name and digest.
    pub async fn tar_of(
        &self,
        name: &Name,
        digest: Digest,
        copy: CopyId,
        meter: &Arc<Meter>,
    ) -> Result<Arc<Toc>, TarError> {
        let key = (name.clone(), digest);
        let _turn = meter.while_queued(&self.env, self.tars.turns.wait(&key)).await;
        if let Some(tar) = self.tars.touch(&key, self.env.clock.now())
            && self.is_intact(tar.clone(), meter.clone()).await
            // The verification may have taken longer than an idle stream stays.
            && self.tars.touch(&key, self.env.clock.now()).is_some()
        {
            return Ok(tar);
        }
        let _permit = meter.while_queued(&self.env, self.tars.writing.acquire()).await;
        self.remove_tars(self.tars.make_room(&key)).await?;
        let id = self.env.copy_id();
        match self.derive(&key, copy, id, meter).await {
            Ok((tar, room)) => {
                tracing::info!(%name, %copy, %id, size = tar.table.size(), "wrote an image as a tar stream");
                self.remove_tars(self.tars.insert(key, tar.clone(), room, self.env.clock.now())).await?;
                Ok(tar)
            }
            Err(error) => {
                self.env.on_disk(move |disk| disk.remove_tar(id)).await?;
                Err(error)
            }
        }
    }

    async fn derive(
        &self,
        (name, _): &Key,
        copy: CopyId,
        id: CopyId,
        meter: &Arc<Meter>,
    ) -> Result<(Arc<Toc>, Room), TarError> {
        let image = Arc::new(VerifiedCopy::new(self.env.on_disk(move |disk| disk.open_copy(copy)).await?));
        let measured = image.clone();
        let measure = self.env.blocking(move || image::tar_size(measured.as_ref()));
        let size = meter.while_ticking(&self.env, measure).await?.map_err(|error| image.explain(error))?;
        let create = || self.create_with(size, size, move |disk| disk.create_tar(id, size));
        let (mut file, room) = match create().await {
            Err(error) if error.kind() == ErrorKind::StorageFull => {
                self.tidy_tars(true).await?;
                create().await?
            }
            created => created?,
        };
        let (source, steps, cluster) = (image.clone(), meter.clone(), self.cluster.clone());
        let write = move || {
            let table = write_tar(source.as_ref(), size, |block| {
                steps.tick(1);
                match cluster.stop.is_set() {
                    true => Err(io::Error::new(ErrorKind::ResourceBusy, "the node is stopping")),
                    false => file.append(block),
                }
            });
            table.map(|table| (table, file))
        };
        let (table, file) = self.env.blocking(write).await??;
        meter.while_ticking(&self.env, self.env.blocking(move || file.sync())).await??;
        let tar =
            Toc { copy: id, name: name.clone(), digest: table.digest(), ..image.toc().info().with_table(table) };
        Ok((Arc::new(tar), room))
    }

    /// Verifies a stream, because the disk or an application may have changed its file.
    async fn is_intact(&self, tar: Arc<Toc>, meter: Arc<Meter>) -> bool {
        let verify = move |disk: &Disk| {
            let mut reading = Reading::of(open(disk, &tar)?)?;
            reading.read(disk, usize::MAX, |_| {
                meter.tick(1);
                Ok(())
            })
        };
        self.env.on_disk(verify).await.is_ok()
    }

    /// Opens the tar stream with this id like a copy. `None` if there is none.
    pub async fn open_tar(&self, id: CopyId) -> Option<OpenCopy> {
        let tar = self.tars.touch_id(id, self.env.clock.now())?;
        self.env.on_disk(move |disk| open(disk, &tar)).await.ok()
    }

    /// Removes the files of the streams that have been idle for too long. `needs_space` shortens that time.
    pub async fn tidy_tars(&self, needs_space: bool) -> io::Result<()> {
        let state = self.cluster.now().state;
        let is_kept = |(name, digest): &Key| {
            state.by_name(name).is_some_and(|segment| segment.versions.values().any(|it| it.digest == *digest))
        };
        self.remove_tars(self.tars.expire(self.env.clock.now(), needs_space, is_kept)).await
    }

    async fn remove_tars(&self, files: Vec<(CopyId, Room)>) -> io::Result<()> {
        if files.is_empty() {
            return Ok(());
        }
        self.env.on_disk(move |disk| files.into_iter().try_for_each(|(id, _room)| disk.remove_tar(id))).await
    }
}

fn open(disk: &Disk, tar: &Toc) -> io::Result<OpenCopy> {
    Ok(OpenCopy { toc: tar.clone(), content: disk.open_tar(tar.copy)?.into(), patched: None })
}
