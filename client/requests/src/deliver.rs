//! Delivery, the last step of a load: copies a version from a node's local storage or data plane to the caller's
//! output.
//!
//! A file or directory is written next to its destination, verified, synced and then renamed, so it appears
//! atomically.
//!
//! - `output`: the destination. `permissions`: its mode and owner. `blocks`: the thread that writes it.
//! - `in_place`: patches the output of an agent's standby instead.

mod blocks;
mod in_place;
mod output;
mod permissions;
#[cfg(test)]
mod tests;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client_files::atomic_file::AtomicFile;
use cairn_client_files::blocking::{StopOnDrop, blocking};
use cairn_client_files::folder_of;
use cairn_client_files::page_hashes::PageHashes;
use cairn_client_files::replaced::Replaced;
use cairn_client_protocol::api::{Code, Error, Loaded};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::{BLOCK_BYTES, BlockTable, TableBuilder};
use cairn_store::disk::open_regular;
use cairn_store::id::{Incarnation, RequestId};
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};
use rustix::fs::ioctl_ficlone;
use tokio::sync::mpsc;

use crate::connection::Client;
use crate::connection::retry::{Failure, Retry};
use crate::fetch::{ChangeFetch, Earlier, Fetch, FetchError, Range, Wanted};
use crate::progress::{Observer, Phase, Step};
use crate::spool::Spool;
use blocks::{Blocks, Shape, check_cancelled, write};
use in_place::Form;
pub use in_place::{DeliveredVersion, InPlace, Verified};
pub use output::Output;
pub(crate) use permissions::Permissions;

/// Maximum number of blocks buffered between the network and the disk.
const BLOCKS_WAITING_MAX: usize = 4;
/// Maximum number of directory levels between a copy and its node's data directory.
const LEVELS_MAX: usize = 4;

/// The reason why a delivery failed.
pub(crate) enum Undelivered {
    /// The copy is corrupt or missing. Another load may find a good one.
    BadCopy(Fault),
    /// Any other failure.
    Fault(Fault),
}

impl Undelivered {
    /// Makes the failure final. Used once a stream has received data, which a retry would write again.
    fn into_final(self) -> Self {
        Self::Fault(self.into_fault())
    }

    pub(crate) fn into_fault(self) -> Fault {
        match self {
            Self::BadCopy(fault) | Self::Fault(fault) => fault,
        }
    }
}

impl<E: Into<Fault>> From<E> for Undelivered {
    fn from(fault: E) -> Self {
        Self::Fault(fault.into())
    }
}

/// The delivery of one copy to one output.
#[derive(Clone)]
pub(crate) struct Delivery {
    name: Name,
    version: Version,
    kind: Kind,
    wanted: Wanted,
    range: Range,
    ranged: bool,
    path: PathBuf,
    data: String,
    incarnation: Incarnation,
    stale: bool,
    output: Output,
    replaced: Replaced,
    permissions: Permissions,
    in_place: Option<InPlace>,
    /// The hashes of the delivered pages, if `in_place` keeps them.
    pages: Arc<Mutex<Option<PageHashes>>>,
    observer: Option<Observer>,
}

/// Checks that `range` is within a version of this size.
pub(crate) fn check_range(range: Option<Range>, name: &Name, size: u64) -> Result<(), Fault> {
    let Some(range) = range.filter(|range| range.end() > size) else { return Ok(()) };
    let message = format!(
        "the range from byte {} to {} exceeds the size of {name}, which is {size} bytes",
        range.offset,
        range.end()
    );
    Err(Fault::invalid(message, "request a range within that size"))
}

/// Returns the error for a version that failed verification.
fn corrupt(name: &Name, version: Version, why: &str) -> Fault {
    Error::new(Code::Corrupt, format!("version {version} of {name} failed verification: {why}"))
        .hint("run `cairn show` to see which nodes hold copies")
        .into()
}

impl Delivery {
    pub(crate) fn new(
        request: RequestId,
        loaded: &Loaded,
        output: Output,
        replaced: Replaced,
        range: Option<Range>,
        observer: Option<Observer>,
    ) -> Result<Self, Fault> {
        output.check_kind(loaded.kind, range.is_some())?;
        check_range(range, &loaded.name, loaded.size)?;
        let whole = Range::all(loaded.size);
        Ok(Self {
            name: loaded.name.clone(),
            version: loaded.version,
            kind: loaded.kind,
            wanted: Wanted { request, copy: loaded.copy, size: loaded.size, digest: loaded.digest },
            range: range.unwrap_or(whole),
            ranged: range.is_some(),
            path: loaded.path.clone(),
            data: loaded.data.clone(),
            incarnation: loaded.incarnation,
            stale: loaded.stale,
            output,
            replaced,
            permissions: Permissions::default(),
            in_place: None,
            pages: Arc::default(),
            observer,
        })
    }

    /// Delivers the copy from local storage if possible, and otherwise over the data plane.
    pub(crate) async fn run(
        mut self,
        client: &Client,
        permissions: Permissions,
        in_place: Option<InPlace>,
    ) -> Result<(), Undelivered> {
        (self.permissions, self.in_place) = (permissions, in_place);
        if self.patch(client).await? {
            return Ok(());
        }
        *self.pages() = self.in_place.as_ref().and_then(|output| output.new_hashes(self.wanted.size));
        let stopped = StopOnDrop::default();
        let (here, stop) = (self.clone(), Arc::clone(&stopped.0));
        if blocking(move || here.deliver_local(&stop)).await?? {
            return Ok(());
        }
        self.deliver_remote(client, Arc::clone(&stopped.0)).await
    }

    /// Patches the output in place. Returns false if it must be replaced instead.
    async fn patch(&self, client: &Client) -> Result<bool, Undelivered> {
        let Self { wanted, permissions, replaced, .. } = self.clone();
        let Some(output) = self.in_place.clone() else { return Ok(false) };
        let is_tree = self.kind == Kind::Tree;
        let applied = output.take().filter(|applied| applied.may_become(wanted.size, is_tree, &permissions));
        let Some(applied) = applied else { return Ok(false) };
        match ChangeFetch::open(client.connector(), &self.data, wanted, applied.table(), client.timeout()).await {
            Ok(changes) => Ok(output.patch(applied, changes, wanted.digest, (permissions, replaced)).await?),
            Err(error) if error.bad_copy() => {
                output.put_back(applied);
                Err(Undelivered::BadCopy(self.bad_copy_fault(&error)))
            }
            // The node may run an earlier release.
            Err(_) => Ok(false),
        }
    }

    /// Records that the output has the whole version.
    fn set_delivered(&self, table: BlockTable, form: Option<Form>) {
        if let Some(output) = &self.in_place {
            output.set(table, self.pages().take(), form);
        }
    }

    fn pages(&self) -> MutexGuard<'_, Option<PageHashes>> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Delivers from the node's local storage. Returns false if this process cannot access it.
    fn deliver_local(&self, stop: &AtomicBool) -> Result<bool, Undelivered> {
        let here = self.is_here();
        // After a stale load, the caller must remove the file from the spool whether or not the delivery succeeds.
        let _leftover = (self.stale && is_exposed(&self.path, self.incarnation)).then(|| RemoveOnDrop(&self.path));
        let source = if here { open_regular(&plain_file_of(&self.path)).ok() } else { None };
        if let Some(source) = source.as_ref().filter(|_| self.stale) {
            // The node removes spool files that are not locked.
            let _ = source.try_lock_shared();
        }
        match (&self.output, source) {
            (Output::File { path, force, link: true }, Some(_)) => {
                let part = AtomicFile::link(&self.path, path)?;
                self.permissions.warn_if_wider(&part, path);
                check_cancelled(stop)?;
                part.publish_version(*force, &self.replaced)?;
            }
            (Output::File { link: true, .. }, None) => {
                let message = format!("cannot link to {}: it is not accessible from here", self.path.display());
                return Err(Fault::invalid(message, "omit --link to get a copy").into());
            }
            (Output::File { .. }, Some(source)) if self.kind == Kind::Tree => {
                self.unpack(&source, stop)?;
            }
            (Output::File { path, force, .. }, Some(source)) => {
                let part = self.permissions.create(path)?;
                let table = self.copy_to_file(source, &part, stop)?;
                self.permissions.apply(&part, path)?;
                part.sync()?;
                check_cancelled(stop)?;
                part.publish_version(*force, &self.replaced)?;
                self.set_delivered(table, Some(Form::File(self.permissions.file.clone())));
            }
            (Output::Stream(stream), Some(source)) => {
                let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
                self.stream(&source, &mut *stream, stop)?;
            }
            (_, None) => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether the copy is in the node's data directory on this machine. Checks the marker file of a spool in or
    /// next to one of its ancestors.
    fn is_here(&self) -> bool {
        let is_marked = |dir: &Path| match self.output.is_link() {
            // Only a link is not verified, so only its source must be more than a look-alike.
            true => matches!(Spool::of_node(dir, self.incarnation, &self.data), Ok(Some(_))),
            false => matches!(Spool::recognise(dir, self.incarnation), Ok(Some(_))),
        };
        self.path.ancestors().skip(1).take(LEVELS_MAX).any(|dir| is_marked(dir) || is_marked(&dir.join("spool")))
    }

    fn copy_to_file(&self, source: File, part: &AtomicFile, stop: &AtomicBool) -> Result<BlockTable, Undelivered> {
        if !self.ranged && self.wanted.size > 0 && ioctl_ficlone(part.file()?, &source).is_ok() {
            // Verify the clone rather than its source.
            return self.copy(part.file()?, &mut io::sink(), part.path(), stop, self.observer.as_ref());
        }
        let mut file = Shape::of(&source, self.wanted.size, self.range).open(part)?;
        let table = self.copy(&source, &mut file, part.path(), stop, self.observer.as_ref())?;
        file.finish().map_err(|error| part.failed(&error))?;
        Ok(table)
    }

    /// Unpacks a tree while verifying it. The directory appears only if verification succeeds.
    fn unpack(&self, source: &File, stop: &AtomicBool) -> Result<(), Undelivered> {
        let (blocks, waiting) = mpsc::channel::<Vec<u8>>(BLOCKS_WAITING_MAX);
        std::thread::scope(|scope| {
            let Self { output, replaced, permissions, kind, range, .. } = self;
            let writer =
                scope.spawn(|| write(output, replaced, permissions, *kind, &Shape::new(*range), waiting, stop));
            let table = self.copy(source, &mut Blocks(&blocks), Path::new("-"), stop, self.observer.as_ref())?;
            // Send the end marker only after verification. If the send fails, the writer reports the cause.
            let _ = blocks.blocking_send(Vec::new());
            drop(blocks);
            let failed = |_| Err(FileFault::other("the thread that unpacks the tree failed").into());
            self.set_delivered(table, writer.join().unwrap_or_else(failed)?);
            Ok(())
        })
    }

    /// Writes the copy to a stream. Such writes cannot be undone, so the whole copy is verified first. Each block is
    /// verified again before it is written, because a disk may return different data on the second read.
    fn stream(&self, source: &File, sink: &mut dyn Write, stop: &AtomicBool) -> Result<(), Undelivered> {
        let table = self.copy(source, &mut io::sink(), Path::new("-"), stop, None)?;
        let failed = |error: io::Error| FileFault::new("write to", Path::new("the output"), &error);
        let write = |at: u64, block: &[u8]| {
            table.verify(at / BLOCK_BYTES as u64, block).map_err(|_| self.digest_mismatch())?;
            sink.write_all(self.range.cut(at, block)).map_err(failed)?;
            self.observe(self.observer.as_ref(), at.saturating_add(block.len() as u64));
            Ok(())
        };
        let read = self.read(source, stop, write).map_err(Undelivered::into_final)?;
        if read != self.wanted.size {
            return Err(self.digest_mismatch().into_final());
        }
        Ok(sink.flush().map_err(failed)?)
    }

    /// Reads the whole copy, writes the requested range to `sink` and verifies the digest. Returns the block table.
    fn copy(
        &self,
        source: &File,
        sink: &mut dyn Write,
        sink_path: &Path,
        stop: &AtomicBool,
        observer: Option<&Observer>,
    ) -> Result<BlockTable, Undelivered> {
        let mut table = TableBuilder::new(self.wanted.size);
        self.read(source, stop, |at, block| {
            table.push(block);
            self.pages().iter_mut().for_each(|pages| pages.set(at, block));
            let written = sink.write_all(self.range.cut(at, block));
            written.map_err(|error| FileFault::new("write to", sink_path, &error))?;
            self.observe(observer, at.saturating_add(block.len() as u64));
            Ok(())
        })?;
        table.finish().filter(|table| table.digest() == self.wanted.digest).ok_or_else(|| self.digest_mismatch())
    }

    /// Passes each block of the copy to `take` with its offset, reading at most one block past the expected size.
    /// Returns the number of bytes read.
    fn read(
        &self,
        source: &File,
        stop: &AtomicBool,
        mut take: impl FnMut(u64, &[u8]) -> Result<(), Undelivered>,
    ) -> Result<u64, Undelivered> {
        let (mut buffer, mut at) = (vec![0; BLOCK_BYTES], 0_u64);
        while at <= self.wanted.size && !stop.load(Ordering::Relaxed) {
            let length = read_block(source, &mut buffer, at);
            let length = length.map_err(|error| FileFault::new("read", &self.path, &error))?;
            if length == 0 {
                break;
            }
            take(at, buffer.get(..length).unwrap_or_default())?;
            at = at.saturating_add(length as u64);
        }
        Ok(at)
    }

    fn digest_mismatch(&self) -> Undelivered {
        let why = format!("the content of {} does not match the digest", self.path.display());
        Undelivered::BadCopy(corrupt(&self.name, self.version, &why))
    }

    /// Returns the error for a copy that the node no longer has or that is corrupt.
    fn bad_copy_fault(&self, error: &FetchError) -> Fault {
        if !error.is_gone() {
            return corrupt(&self.name, self.version, &error.to_string());
        }
        let message = format!("version {} of {} was removed while it was being loaded", self.version, self.name);
        Error::unavailable(message).hint("load it again; use `cairn save --keep` to keep more versions").into()
    }

    /// Delivers over the data plane. After a broken connection, resumes at the same block.
    async fn deliver_remote(&self, client: &Client, stop: Arc<AtomicBool>) -> Result<(), Undelivered> {
        let (output, replaced, kind) = (self.output.clone(), self.replaced.clone(), self.kind);
        let earlier = match output.clone() {
            Output::File { path, .. } if kind == Kind::File && !self.ranged => {
                blocking(move || Earlier::open(&path)).await?
            }
            _ => None,
        };
        let (blocks, waiting) = mpsc::channel::<Vec<u8>>(BLOCKS_WAITING_MAX);
        let shape = Shape::new(self.range);
        let (permissions, shared) = (self.permissions.clone(), shape.clone());
        let writer = blocking(move || write(&output, &replaced, &permissions, kind, &shared, waiting, &stop));
        let reader = async {
            let mut next = self.range.first_block();
            let mut retry = Retry::new(client.timeout(), false);
            let table = loop {
                match self.fetch(client, &blocks, &shape, earlier.clone(), &mut next, &mut retry).await {
                    Ok(table) => break table,
                    Err(error) if error.bad_copy() => {
                        let bad = Undelivered::BadCopy(self.bad_copy_fault(&error));
                        let begun = matches!(self.output, Output::Stream(_)) && next > self.range.first_block();
                        return Err(if begun { bad.into_final() } else { bad });
                    }
                    Err(error) => {
                        let passing = error.passing() || error.is_denied() && client.awaits_key(false);
                        let code = if error.is_denied() { Code::Denied } else { Code::Unavailable };
                        let error = Error::new(code, format!("cannot fetch from {}: {error}", self.data));
                        retry.again(Failure::unreached(Error { retryable: passing, ..error })).await?;
                    }
                }
            };
            // An empty block marks success. A closed channel alone could also mean failure.
            let _ = blocks.send(Vec::new()).await;
            drop(blocks);
            Ok(table)
        };
        let (written, read): (_, Result<_, Undelivered>) = futures::join!(writer, reader);
        // A failed writer also ends the reader, which then reports success.
        let (written, table) = (written?, read?);
        self.set_delivered(Arc::unwrap_or_clone(table), written?);
        Ok(())
    }

    async fn fetch(
        &self,
        client: &Client,
        blocks: &mpsc::Sender<Vec<u8>>,
        shape: &Shape,
        earlier: Option<Earlier>,
        next: &mut u64,
        retry: &mut Retry,
    ) -> Result<Arc<BlockTable>, FetchError> {
        let start = |block: u64| block.saturating_mul(BLOCK_BYTES as u64);
        let fetch = Fetch::open(client.connector(), &self.data, self.wanted, *next, client.timeout()).await?;
        let mut fetch = fetch.reusing(earlier);
        shape.set_holes(fetch.holes());
        while start(*next) < self.range.end() {
            let Some(block) = fetch.next().await? else { break };
            self.pages().iter_mut().for_each(|pages| pages.set(start(*next), &block));
            let wanted = self.range.cut(start(*next), &block).to_vec();
            // The send fails only if the writer has failed, and the writer reports the cause.
            if !wanted.is_empty() && blocks.send(wanted).await.is_err() {
                break;
            }
            *next += 1;
            retry.progress();
            self.observe(self.observer.as_ref(), start(*next).min(self.wanted.size));
        }
        Ok(Arc::clone(fetch.table()))
    }

    fn observe(&self, observer: Option<&Observer>, done: u64) {
        if let Some(observer) = observer {
            observer(Step { phase: Phase::Delivering, done, total: self.wanted.size });
        }
    }
}

/// Reads from offset `at` until the buffer is full or the file ends. Returns the number of bytes read.
fn read_block(source: &File, buffer: &mut [u8], at: u64) -> io::Result<usize> {
    let mut done = 0;
    while let Some(rest) = buffer.get_mut(done..).filter(|rest| !rest.is_empty()) {
        match source.read_at(rest, at.saturating_add(done as u64)) {
            Ok(0) => break,
            Ok(length) => done += length,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(done)
}

/// Returns the file that has the content of a loaded copy, if the copy is plain. The node may remove it at any time.
fn plain_file_of(path: &Path) -> PathBuf {
    if has_own_file(path) { path.into() } else { path.with_extension("seg") }
}

/// Returns whether the path of a loaded copy has its content. If the node keeps no file for applications, the path is the
/// copy's `.toc`.
pub fn has_own_file(path: &Path) -> bool {
    path.extension().is_none_or(|extension| extension != "toc")
}

/// Returns whether `path` is a file that this incarnation has put into its spool for a stale load.
fn is_exposed(path: &Path, incarnation: Incarnation) -> bool {
    let is_named = path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"stale-"));
    is_named && matches!(Spool::recognise(folder_of(path), incarnation), Ok(Some(_)))
}

/// Removes a file when dropped.
struct RemoveOnDrop<'a>(&'a Path);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_file(self.0)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("{}", FileFault::new("remove", self.0, &error));
        }
    }
}
