//! The client's side of an [upload](cairn_client_protocol::wire::upload).

use std::io::ErrorKind;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_files::BUFFER_BYTES;
use cairn_client_files::blocking::blocking;
use cairn_client_files::source::SourceFile;
use cairn_client_protocol::api::{Code, Error, Hello, SaveRequest};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire::ranges::{Ask, HoleList, check_ranges};
use cairn_client_protocol::wire::upload::{Admission, Held, Hold, Upload, UploadAnswer, UploadDone, UploadEnd};
use cairn_client_protocol::wire::{self, WireError};
use cairn_store::digest::Digest;
use cairn_store::disk::Holes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use uuid::Uuid;

use crate::connection::Client;
use crate::connection::dial::{CONNECT_MAX, Stream, dial_as, unreached};
use crate::connection::retry::{AttemptEnd, Failure, Retry};
use crate::progress::{Observer, Phase, Step};

/// The bytes that stand for a hole in the digest.
static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// A file in the spool of a node. The node removes it when this is dropped.
pub(super) struct Uploaded {
    /// The `file` for the save.
    pub(super) ticket: String,
    pub(super) digest: Digest,
    process: Uuid,
    holder: JoinHandle<()>,
}

impl Uploaded {
    /// Returns whether this process of a node still has the file.
    pub(super) fn is_at(&self, process: Uuid) -> bool {
        self.process == process && !self.holder.is_finished()
    }
}

impl Drop for Uploaded {
    fn drop(&mut self) {
        self.holder.abort();
    }
}

/// The content of an upload.
#[derive(Clone)]
pub(super) enum UploadSource {
    File(Arc<SourceFile>),
    Memory(Arc<[u8]>),
}

impl UploadSource {
    pub(super) fn size(&self) -> u64 {
        match self {
            Self::File(file) => file.size(),
            Self::Memory(bytes) => bytes.len() as u64,
        }
    }

    /// Runs `work`, on a blocking thread if the content is a file.
    async fn access<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> Result<T, Fault> {
        match self {
            Self::File(_) => Ok(blocking(work).await?),
            Self::Memory(_) => Ok(work()),
        }
    }

    fn holes(&self) -> Holes {
        match self {
            Self::File(file) => Holes::of(file.file(), file.size()),
            Self::Memory(_) => Holes::default(),
        }
    }

    fn read(&self, piece: Range<u64>) -> Result<Vec<u8>, FileFault> {
        let index = |offset| usize::try_from(offset).unwrap_or(usize::MAX);
        match self {
            Self::File(file) => file.read(piece.start, index(piece.end - piece.start)),
            Self::Memory(bytes) => Ok(bytes.get(index(piece.start)..index(piece.end)).unwrap_or_default().to_vec()),
        }
    }

    /// Fails if the content has changed since it was opened.
    fn check_complete(&self) -> Result<(), FileFault> {
        match self {
            Self::File(file) => file.check_complete(),
            Self::Memory(_) => Ok(()),
        }
    }
}

/// One attempt to upload a file. No failure of it has an effect on the cluster.
pub(super) struct Uploading<'a> {
    pub(super) client: &'a Client,
    pub(super) endpoint: &'a str,
    /// The node's process, from its hello.
    pub(super) process: Uuid,
    pub(super) source: UploadSource,
    pub(super) observer: Option<Observer>,
}

impl Uploading<'_> {
    /// Uploads the file for this save. The inner error is the reason for which the node has declined it.
    pub(super) async fn run(
        &self,
        save: &SaveRequest,
        retry: &mut Retry,
    ) -> Result<Result<Uploaded, Admission>, AttemptEnd> {
        let Self { client, endpoint, process, .. } = *self;
        let (source, size) = (self.source.clone(), self.source.size());
        let holes = HoleList::of(&self.source.access(move || source.holes()).await?);
        let first = First::Introduction(Introduction::uploader());
        let dialled = dial_as(client.connector(), endpoint, CONNECT_MAX, &first).await;
        let mut stream = dialled.map_err(|error| Failure::unreached(unreached(&[(endpoint, error)])))?;
        let upload = Upload { name: save.name.clone(), epoch: save.epoch, process, size, holes };
        self.step(wire::send(&mut stream, &upload)).await?;
        let UploadAnswer(answer) = self.step(wire::receive(&mut stream)).await?;
        match answer.map_err(Failure::unreached)? {
            Admission::Accepted => {}
            declined => return Ok(Err(declined)),
        }
        let digest = self.supply(&mut stream, retry).await?;
        self.step(wire::send(&mut stream, &UploadEnd(digest))).await?;
        let UploadDone(done) = self.step(wire::receive(&mut stream)).await?;
        let Held { ticket, hold_every } = done.map_err(Failure::unreached)?;
        Ok(Ok(Uploaded { ticket, digest, process, holder: tokio::spawn(hold(stream, hold_every)) }))
    }

    /// Sends the ranges that the node requests. Returns the digest of the file.
    async fn supply(&self, stream: &mut Box<dyn Stream>, retry: &mut Retry) -> Result<Digest, AttemptEnd> {
        let (size, mut reader) = (self.source.size(), HashingReader::new(self.source.clone()));
        retry.begins_at(0);
        loop {
            let ranges = match self.step(wire::receive(stream)).await? {
                Ask::Bytes(ranges) => ranges,
                Ask::Progress(offset) => {
                    (reader, _) = reader.advance(offset.min(size)..offset.min(size)).await?;
                    self.report(reader.at, retry);
                    continue;
                }
                Ask::End => return Ok(self.source.access(move || reader.finish()).await??),
                other => return Err(self.failed(&WireError::Body(format!("unexpected request {other:?}")))),
            };
            check_ranges(&ranges, reader.at..size).map_err(|error| self.failed(&error))?;
            for piece in ranges.into_iter().flat_map(pieces) {
                let bytes;
                (reader, bytes) = reader.advance(piece).await?;
                self.step(stream.write_all(&bytes)).await?;
                self.report(reader.at, retry);
            }
            self.step(stream.flush()).await?;
        }
    }

    fn report(&self, done: u64, retry: &mut Retry) {
        retry.stands_at(done);
        if let Some(observer) = &self.observer {
            observer(Step { phase: Phase::Spooling, done, total: self.source.size() });
        }
    }

    /// Runs one operation on the connection, within the client's time-out.
    async fn step<T, E: Into<WireError>>(
        &self,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Result<T, AttemptEnd> {
        match timeout(self.client.timeout(), operation).await {
            Ok(done) => done.map_err(|error| self.failed(&error.into())),
            Err(_) => Err(self.failed(&WireError::Io(ErrorKind::TimedOut.into()))),
        }
    }

    fn failed(&self, error: &WireError) -> AttemptEnd {
        let error = Error::unavailable(format!("cannot upload to {}: {error}", self.endpoint));
        Failure::unreached(error.hint("see the node's log; it ends an upload that is slower than 64 KiB/s")).into()
    }
}

/// Returns the error for an upload that a node has declined.
pub(super) fn explain(declined: Admission, hello: &Hello, save: &SaveRequest) -> Error {
    let (node, name) = (&hello.node, &save.name);
    let reason = if declined == Admission::Elsewhere { ", because it is not the owner" } else { "" };
    let error = Error::new(Code::Conflict, format!("node {node} cannot commit {name}{reason}"));
    match (declined, save.epoch) {
        (Admission::Elsewhere, None) => error.hint(format!(
            "to make {node} the owner, add --claim; to save through the owner, pass the --epoch from `cairn show {name}`"
        )),
        (Admission::Elsewhere, Some(_)) => error.hint("check that the owner is up, and among the endpoints"),
        (_, Some(epoch)) => error.hint(format!("epoch {epoch} has ended: stop saving, and see `cairn show {name}`")),
        (_, None) => error,
    }
}

/// Splits a range into pieces of at most [`BUFFER_BYTES`].
fn pieces(range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
    let end = range.end;
    range.step_by(BUFFER_BYTES).map(move |start| start..end.min(start.saturating_add(BUFFER_BYTES as u64)))
}

/// Keeps the file in the spool, until the node closes the connection.
async fn hold(mut stream: Box<dyn Stream>, every: Duration) {
    while timeout(every, stream.read_u8()).await.is_err() && wire::send(&mut stream, &Hold).await.is_ok() {}
}

/// Reads and hashes a file from start to end. The bytes that it skips are holes.
struct HashingReader {
    source: UploadSource,
    hasher: Box<blake3::Hasher>,
    /// The offset up to which the file is hashed.
    at: u64,
}

impl HashingReader {
    fn new(source: UploadSource) -> Self {
        Self { source, hasher: Box::default(), at: 0 }
    }

    /// Reads `piece`.
    async fn advance(mut self, piece: Range<u64>) -> Result<(Self, Vec<u8>), AttemptEnd> {
        let source = self.source.clone();
        let read = source.access(move || {
            self.skip_to(piece.start);
            let bytes = self.source.read(piece)?;
            self.hasher.update(&bytes);
            self.at += bytes.len() as u64;
            Ok::<_, FileFault>((self, bytes))
        });
        Ok(read.await??)
    }

    fn skip_to(&mut self, offset: u64) {
        while self.at < offset {
            let zeros = usize::try_from(offset - self.at).ok().and_then(|left| ZEROS.get(..left)).unwrap_or(&ZEROS);
            self.hasher.update(zeros);
            self.at += zeros.len() as u64;
        }
    }

    /// Returns the digest. Fails if the file has changed since it was opened.
    fn finish(mut self) -> Result<Digest, FileFault> {
        self.skip_to(self.source.size());
        self.source.check_complete()?;
        Ok(Digest(self.hasher.finalize().into()))
    }
}
