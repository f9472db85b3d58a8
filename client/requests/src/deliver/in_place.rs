//! Delivery in place: patches an output that has an earlier version, instead of replacing it.
//!
//! ```text
//! fetch the patch ──► check the output ──► create the marker ──► write ──► verify ──► sync ──► remove the marker
//! ```
//!
//! The output is inconsistent while its marker exists. If the patch fails, the output is deleted, because it has only
//! saved bytes. If another process may have changed it, as after a kill, it is moved aside instead. The next delivery
//! writes it whole.

mod verify;

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_files::blocking::blocking;
use cairn_client_files::page_hashes::PageHashes;
use cairn_client_files::replaced::{Replaced, delete_torn, put_aside};
use cairn_client_files::tree::image::{Index, Update};
use cairn_client_files::tree::{Attributes, Fingerprint};
use cairn_client_files::{sqlite, torn, writers};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::{BlockTable, Digest, Mismatch, TableTracker};
use cairn_store::patch::{Edit, Patch};
use cairn_store::plan::patch::is_worthwhile;
use rangemap::RangeSet;
use rustix::fs::{CWD, FallocateFlags, Mode, OFlags, fallocate, openat};
use tokio::runtime::Handle;

use super::Permissions;
use crate::fetch::{ChangeFetch, FetchError};

pub use verify::Verified;

/// Minimum size of a version that is patched in place, in bytes. A smaller one is replaced atomically.
const SIZE_MIN: u64 = 1 << 20;

/// An output that only its loads write to, and the version that it has. Clones share that knowledge.
#[derive(Clone, Debug)]
pub struct InPlace {
    path: PathBuf,
    /// Keep the hash of each page that is delivered.
    hashes_pages: bool,
    applied: Arc<Mutex<Option<Applied>>>,
    /// Held by the thread of a patch, which outlives a load that is cancelled.
    turn: Arc<tokio::sync::Mutex<()>>,
}

/// The version in an output.
#[derive(Debug)]
pub(super) struct Applied {
    table: TableTracker,
    pages: Option<PageHashes>,
    form: Form,
    /// The output's inode and change time after the delivery.
    stamp: Option<(u64, i64, i64)>,
}

/// The knowledge of a version that its loads leave to the next owner.
#[derive(Debug)]
pub struct DeliveredVersion {
    /// Its digest.
    pub digest: Digest,
    /// Its size, in bytes.
    pub size: u64,
    /// The hashes of its verified pages, if they were kept.
    pub pages: Option<PageHashes>,
    /// The index, if the version is an image.
    pub index: Option<Index>,
    /// The time before which all changes to the output are durable, since 1970.
    pub durable_at: Duration,
}

/// The form in which a version was delivered.
#[derive(Debug)]
pub(super) enum Form {
    /// A single file, with its saved attributes.
    File(Option<Attributes>),
    Image(Index),
}

/// The reason why a patch has failed.
#[derive(Debug, thiserror::Error)]
enum Unpatched {
    #[error("another process uses it, or has changed it")]
    Used,
    #[error(transparent)]
    Fetch(#[from] FetchError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    File(FileFault),
}

impl InPlace {
    /// Describes the output at `path`. With `hashes_pages`, its loads collect [`DeliveredVersion::pages`].
    pub fn new(path: PathBuf, hashes_pages: bool) -> Self {
        Self { path, hashes_pages, applied: Arc::default(), turn: Arc::default() }
    }

    /// Waits until no patch is being written.
    pub async fn until_idle(&self) {
        drop(self.turn.lock().await);
    }

    /// Returns whether the next load may be a patch.
    pub fn has_version(&self) -> bool {
        self.lock().is_some()
    }

    /// Returns the digest of the version in the output, if that is known.
    pub fn digest(&self) -> Option<Digest> {
        self.lock().as_ref().map(|applied| applied.table().digest())
    }

    /// Records that the output is about to be changed, so that the next load replaces it.
    pub async fn forget(&self) {
        self.until_idle().await;
        self.take();
    }

    /// Works like [`InPlace::forget`], and returns the version in the output.
    pub async fn take_version(&self) -> Option<DeliveredVersion> {
        self.until_idle().await;
        let Applied { table, pages, form, stamp } = self.take()?;
        let (_, seconds, nanos) = stamp.unwrap_or_default();
        Some(DeliveredVersion {
            digest: table.table().digest(),
            size: table.table().size(),
            pages,
            index: if let Form::Image(index) = form { Some(index) } else { None },
            durable_at: Duration::new(seconds.try_into().unwrap_or(0), nanos.try_into().unwrap_or(0)),
        })
    }

    /// Moves the output aside if it is torn. Returns whether it was torn.
    pub fn put_torn_aside(&self) -> Result<bool, FileFault> {
        if !torn::is_marked(&self.path) {
            return Ok(false);
        }
        if let Some(aside) = put_aside(&self.path)? {
            tracing::warn!(
                "the last load into {} was not completed: moved it to {}",
                self.path.display(),
                aside.display()
            );
        }
        torn::unmark(&self.path).map(|()| true)
    }

    /// Deletes the output if its last patch was not completed. Moving it aside could evict a copy with unsaved changes.
    fn delete_torn(&self) -> Result<(), FileFault> {
        if !torn::is_marked(&self.path) {
            return Ok(());
        }
        delete_torn(&self.path)
    }

    /// Returns room for the hashes of a whole delivery of `size` bytes, if they are to be kept.
    pub(super) fn new_hashes(&self, size: u64) -> Option<PageHashes> {
        self.hashes_pages.then(PageHashes::default)?.resized(size)
    }

    /// Records that a version with this table was delivered whole.
    pub(super) fn set(&self, table: BlockTable, pages: Option<PageHashes>, form: Option<Form>) {
        *self.lock() =
            form.map(|form| Applied { table: TableTracker::new(table), pages, form, stamp: stamp(&self.path) });
    }

    pub(super) fn take(&self) -> Option<Applied> {
        self.lock().take()
    }

    pub(super) fn put_back(&self, applied: Applied) {
        *self.lock() = Some(applied);
    }

    /// Applies a patch whose result has this digest. Returns false if the output must be replaced instead.
    pub(super) async fn patch(
        self,
        mut applied: Applied,
        (mut fetch, patch): (ChangeFetch, Patch),
        digest: Digest,
        (permissions, replaced): (Permissions, Replaced),
    ) -> Result<bool, Fault> {
        let (turn, runtime) = (Arc::clone(&self.turn).lock_owned().await, Handle::current());
        let patch = async move {
            let (_turn, Applied { table, pages, form, stamp: known }) = (turn, &mut applied);
            let mut patching = Patching { output: &self, fetch: &mut fetch, patch, table, pages, digest };
            let patched = match form {
                // The patch to a tar stream, and to an image with another layout, has most of its bytes.
                _ if !is_worthwhile(patching.patch.data_bytes(), patching.patch.size()) => return Ok(false),
                Form::File(_) if stamp(&self.path) != *known => Err(Unpatched::Used),
                Form::File(_) => patching.file().await,
                Form::Image(index) => patching.image(index, &permissions, &replaced).await,
            };
            fetch.end().await;
            if let Err(error) = patched.and_then(|()| torn::unmark(&self.path).map_err(Unpatched::File)) {
                tracing::info!("cannot patch {}, so it is loaded whole: {error}", self.path.display());
                let removed = match error {
                    Unpatched::Used => self.put_torn_aside().map(drop),
                    _ => self.delete_torn(),
                };
                return removed.map(|()| false);
            }
            self.put_back(Applied { stamp: stamp(&self.path), ..applied });
            Ok(true)
        };
        // The thread is never cancelled, because that would leave the output torn.
        Ok(blocking(move || runtime.block_on(patch)).await??)
    }

    fn lock(&self) -> MutexGuard<'_, Option<Applied>> {
        self.applied.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn stamp(path: &Path) -> Option<(u64, i64, i64)> {
    fs::symlink_metadata(path).ok().map(|there| (there.ino(), there.ctime(), there.ctime_nsec()))
}

impl Applied {
    pub(super) fn table(&self) -> &BlockTable {
        self.table.table()
    }

    /// Returns whether to try a patch to a version of `size` bytes. A single file keeps its attributes.
    pub(super) fn may_become(&self, size: u64, is_tree: bool, permissions: &Permissions) -> bool {
        let is_alike = match &self.form {
            Form::File(attributes) => !is_tree && *attributes == permissions.file,
            Form::Image(_) => is_tree,
        };
        is_alike && size >= SIZE_MIN
    }
}

/// One patch of an output. Its methods block.
struct Patching<'a> {
    output: &'a InPlace,
    fetch: &'a mut ChangeFetch,
    patch: Patch,
    table: &'a mut TableTracker,
    pages: &'a mut Option<PageHashes>,
    digest: Digest,
}

impl Patching<'_> {
    async fn file(&mut self) -> Result<(), Unpatched> {
        let file = File::from(self.open(OFlags::RDWR)?);
        // A reader keeps the version that it has opened, and a log must not be replayed onto another one.
        if writers::is_open_elsewhere(&file) || sqlite::sidecars(&self.output.path).iter().any(|file| file.exists()) {
            return Err(Unpatched::Used);
        }
        torn::mark(&self.output.path)?;
        file.set_len(self.patch.size())?;
        for Edit { bytes, .. } in self.patch.edits().iter().filter(|edit| edit.is_hole) {
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(&file, flags, bytes.start, bytes.end - bytes.start).map_err(io::Error::from)?;
        }
        let write = |bytes: &[u8], offset| file.write_all_at(bytes, offset).map_err(Unpatched::Io);
        self.fetch.read(self.patch.data(), write).await?;
        self.verify(self.changed(), |buffer, offset| file.read_exact_at(buffer, offset))?;
        Ok(file.sync_data()?)
    }

    async fn image(
        &mut self,
        old: &mut Index,
        permissions: &Permissions,
        replaced: &Replaced,
    ) -> Result<(), Unpatched> {
        let (path, mut changed) = (&self.output.path, self.changed());
        let check = |index: &Index| if index.describes(path) { Ok(()) } else { Err(Unpatched::Used) };
        let (root, new) = (self.open(OFlags::DIRECTORY)?, self.index(old).await?);
        check(old)?;
        torn::mark(&self.output.path)?;
        let mut update = Update::begin(&root, path, permissions.owner, old, &new).map_err(Unpatched::File)?;
        let wanted = update.wanted(&changed);
        let write = |bytes: &[u8], offset| update.write(bytes, offset).map_err(Unpatched::File);
        self.fetch.read(wanted.iter().cloned(), write).await?;
        changed.extend(wanted);
        self.verify(changed, |buffer, offset| update.read(buffer, offset))?;
        update.finish_durably().map_err(Unpatched::File)?;
        replaced.set_written(Fingerprint::record(path, &root));
        check(&new)?;
        *old = new;
        Ok(())
    }

    async fn index(&mut self, old: &Index) -> Result<Index, FetchError> {
        self.fetch.index(old.bytes(), self.changed(), self.patch.size()).await
    }

    fn changed(&self) -> RangeSet<u64> {
        self.patch.edits().iter().map(|edit| edit.bytes.clone()).collect()
    }

    /// Reads the `written` bytes back, and checks that the output now has the digest.
    fn verify(
        &mut self,
        written: RangeSet<u64>,
        mut read: impl FnMut(&mut [u8], u64) -> io::Result<()>,
    ) -> Result<(), Unpatched> {
        *self.pages = self.pages.take().and_then(|pages| pages.resized(self.patch.size()));
        self.table.update(self.patch.size(), written.into_iter(), |buffer, offset| {
            read(buffer, offset).map(|()| self.pages.iter_mut().for_each(|pages| pages.set(offset, buffer)))
        })?;
        if self.table.table().digest() == self.digest {
            Ok(())
        } else {
            Err(FetchError::from(Mismatch::Table).into())
        }
    }

    fn open(&self, flags: OFlags) -> io::Result<OwnedFd> {
        Ok(openat(
            CWD,
            &self.output.path,
            flags | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC,
            Mode::empty(),
        )?)
    }
}
