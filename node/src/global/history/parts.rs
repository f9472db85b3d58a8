//! Uploads one object of a history: in one request if it is small, and otherwise in parts that survive an interruption.
//!
//! Parts have a fixed size, and pieces do not, so a part ends within a piece:
//!
//! ```text
//! pieces  │ 0 │  1  │  2  │  3  │  4  │  5  │
//! parts   │ finished     │ in flight    │
//!                      ▲ the bookmark: piece 2, and the bytes of it that the store has
//! ```
//!
//! A later attempt gets the pieces from that one on. It continues only if the first has the same bytes as before.

use std::collections::VecDeque;

use bytes::{Buf, Bytes, BytesMut};
use cairn_node_history::Error;
use cairn_node_history::host::{Bookmark, Host, Pieces, Progress, Resume};
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::HistoryHost;
use crate::env::{Checkpoint, ObjectError, PART_BYTES, Upload};
use crate::global::GlobalError;

/// The finished parts of an object, as its [`Bookmark`] has them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Finished {
    /// `None` if the store cannot continue the upload.
    checkpoint: Option<Checkpoint>,
    /// The hash and the size of each part.
    parts: Vec<(u64, u64)>,
    /// Number of the first parts that the store is known to have undamaged.
    verified: usize,
    /// The end of the last part.
    edge: Edge,
}

/// A position within a piece.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Edge {
    piece: u64,
    hash: u64,
    offset: usize,
    /// Whether this is the end of the object.
    is_end: bool,
}

/// Uploads an object, and returns its size in bytes.
pub(super) async fn put(
    host: &HistoryHost,
    key: &str,
    size_max: u64,
    pieces: Pieces<'_>,
    resume: Option<Resume<'_>>,
) -> Result<u64, Error> {
    let (from, progress) = resume.map(|resume| (resume.from, resume.progress)).unzip();
    let mut transfer = Transfer { host, key, progress, finished: Finished::default(), in_flight: VecDeque::new() };
    let put = transfer.run(size_max, Cutter::new(pieces), from.flatten()).await;
    match put {
        Err(Failure::Store(ObjectError::Discarded(why))) => {
            if let Some(progress) = progress {
                progress.reach(0, None).await;
            }
            Err(Error::Store(why))
        }
        Err(Failure::Store(error)) => Err(error.into()),
        Err(Failure::History(error)) => Err(error),
        Ok(()) => Ok(transfer.size()),
    }
}

/// Deletes the parts of an unfinished object, if the store can be reached.
pub(super) async fn abandon(host: &HistoryHost, key: &str, size_max: u64, bookmark: Bookmark) {
    if let Ok(Finished { checkpoint: Some(checkpoint), .. }) = serde_json::from_value(bookmark.parts)
        && let Ok(mut upload) = host.objects.resume(key, size_max, checkpoint).await
    {
        upload.abort_on_drop();
    }
}

#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error(transparent)]
    Store(#[from] ObjectError),
    #[error(transparent)]
    History(#[from] Error),
}

struct Transfer<'a> {
    host: &'a HistoryHost,
    key: &'a str,
    progress: Option<&'a dyn Progress>,
    finished: Finished,
    /// The hash, the size and the end of each later part that was sent.
    in_flight: VecDeque<((u64, u64), Edge)>,
}

impl Transfer<'_> {
    async fn run(&mut self, size_max: u64, mut cutter: Cutter<'_>, from: Option<Bookmark>) -> Result<(), Failure> {
        let Self { host, key, .. } = *self;
        let upload = match from {
            Some(bookmark) => self.resume(size_max, &mut cutter, bookmark).await?,
            None if cutter.fill_beyond(PART_BYTES).await? => host.call(host.objects.upload(key, size_max)).await?,
            None => return self.put_small(cutter.buffer.freeze()).await,
        };
        self.put_parts(upload, cutter).await?;
        self.read_back().await
    }

    async fn put_small(&mut self, bytes: Bytes) -> Result<(), Failure> {
        let objects = &self.host.objects;
        // An existing object comes from a retry of this request, whose reply was not checked.
        let is_verified = self.host.call(objects.create(self.key, bytes.clone())).await? && objects.compares();
        self.finished.parts.push((if is_verified { 0 } else { hash_of(&bytes) }, bytes.len() as u64));
        self.finished.verified = is_verified.into();
        self.read_back().await
    }

    async fn resume(
        &mut self,
        size_max: u64,
        cutter: &mut Cutter<'_>,
        bookmark: Bookmark,
    ) -> Result<Box<dyn Upload>, Failure> {
        let unusable = |why| ObjectError::Discarded(format!("an interrupted upload starts over: {why}"));
        self.finished = serde_json::from_value(bookmark.parts).map_err(|_| unusable("its record is damaged"))?;
        let Finished { checkpoint, edge, .. } = self.finished.clone();
        let checkpoint = checkpoint.ok_or_else(|| unusable("its record is damaged"))?;
        let mut upload = self.host.call(self.host.objects.resume(self.key, size_max, checkpoint)).await?;
        if cutter.continue_at(edge).await? && (edge.is_end || upload.offset() == self.size()) {
            return Ok(upload);
        }
        upload.abort_on_drop();
        Err(unusable("its bytes have changed").into())
    }

    async fn put_parts(&mut self, mut upload: Box<dyn Upload>, mut cutter: Cutter<'_>) -> Result<(), Failure> {
        if self.progress.is_none() {
            upload.abort_on_drop();
        }
        let part_bytes = upload.part_bytes();
        // A directory shows no progress, and a part may wait for an earlier one.
        let waited_for = 2 * part_bytes;
        let mut is_end = self.finished.edge.is_end;
        if is_end {
            upload.shorten(self.size());
        }
        while !is_end {
            let (part, edge) = cutter.cut(part_bytes).await?;
            is_end = edge.is_end;
            if is_end {
                upload.shorten(upload.offset() + part.len() as u64);
            }
            self.in_flight.push_back(((hash_of(&part), part.len() as u64), edge));
            let sent = self.host.call_with(waited_for, upload.part(part)).await;
            self.follow(upload.checkpoint(), sent).await?;
        }
        while !self.in_flight.is_empty() {
            let settled = self.host.call_with(waited_for, upload.settle()).await;
            if !self.follow(upload.checkpoint(), settled).await? {
                break;
            }
        }
        self.host.call_with(waited_for, upload.finish()).await?;
        if self.finished.checkpoint.is_none() && self.host.objects.compares() {
            self.finished.verified = self.finished.parts.len();
        }
        Ok(())
    }

    /// Records the parts that have arrived, also after a failure, and returns `result`.
    async fn follow<T>(
        &mut self,
        checkpoint: Option<Checkpoint>,
        result: Result<T, ObjectError>,
    ) -> Result<T, Failure> {
        let finished = &mut self.finished;
        let before = finished.parts.len();
        let arrived = match &checkpoint {
            Some(checkpoint) => checkpoint.parts.len().saturating_sub(before),
            None => usize::from(result.is_ok()),
        };
        for (part, edge) in self.in_flight.drain(..arrived.min(self.in_flight.len())) {
            finished.parts.push(part);
            finished.edge = edge;
        }
        if finished.parts.len() > before {
            // A later process cannot know whether the store has verified these parts.
            if checkpoint.is_some() && finished.verified == before && self.host.objects.compares() {
                finished.verified = finished.parts.len();
            }
            finished.checkpoint = checkpoint;
            self.record().await;
        }
        Ok(result?)
    }

    /// Compares the parts that the store has not verified.
    async fn read_back(&mut self) -> Result<(), Failure> {
        let mut start = 0;
        for (nth, (hash, size)) in self.finished.parts.clone().into_iter().enumerate() {
            if nth >= self.finished.verified && size > 0 {
                if self.host.read(self.key, start..start + size).await?.is_none_or(|bytes| hash_of(&bytes) != hash) {
                    // A successor would continue from this object.
                    self.host.delete(self.key).await?;
                    return Err(ObjectError::Discarded(GlobalError::Differs.to_string()).into());
                }
                self.finished.verified = nth + 1;
                self.record().await;
            }
            start += size;
        }
        Ok(())
    }

    async fn record(&mut self) {
        if let Some(progress) = self.progress {
            let parts = self.finished.checkpoint.as_ref().and_then(|_| serde_json::to_value(&self.finished).ok());
            progress.reach(self.finished.edge.piece, parts).await;
        }
    }

    fn size(&self) -> u64 {
        self.finished.parts.iter().map(|(_, size)| size).sum()
    }
}

/// Divides pieces into parts.
struct Cutter<'a> {
    pieces: Pieces<'a>,
    buffer: BytesMut,
    /// The last piece in the buffer, and the number of the next.
    last: Bytes,
    next: u64,
}

impl<'a> Cutter<'a> {
    fn new(pieces: Pieces<'a>) -> Self {
        Self { pieces, buffer: BytesMut::new(), last: Bytes::new(), next: 0 }
    }

    /// Drops the start of the first piece. Returns `false` if that piece differs from the one at `edge`.
    async fn continue_at(&mut self, edge: Edge) -> Result<bool, Error> {
        self.next = edge.piece;
        let is_same =
            self.fill_beyond(0).await? && hash_of(&self.last) == edge.hash && edge.offset <= self.last.len();
        if is_same {
            self.buffer.advance(edge.offset);
        }
        Ok(is_same)
    }

    /// Returns the next part and its end. Only the last part can have fewer bytes.
    async fn cut(&mut self, bytes: usize) -> Result<(Bytes, Edge), Error> {
        let is_end = !self.fill_beyond(bytes).await?;
        let part = self.buffer.split_to(bytes.min(self.buffer.len())).freeze();
        let offset = self.last.len() - self.buffer.len();
        Ok((part, Edge { piece: self.next.saturating_sub(1), hash: hash_of(&self.last), offset, is_end }))
    }

    /// Adds pieces until the buffer has more than `bytes`. Returns `false` if they end before that.
    async fn fill_beyond(&mut self, bytes: usize) -> Result<bool, Error> {
        while self.buffer.len() <= bytes
            && let Some(piece) = self.pieces.try_next().await?
        {
            self.buffer.extend_from_slice(&piece);
            self.last = piece;
            self.next += 1;
        }
        Ok(self.buffer.len() > bytes)
    }
}

/// Returns a hash that reveals damage. The frames' tags, not this hash, reveal a forgery.
fn hash_of(bytes: &[u8]) -> u64 {
    blake3::hash(bytes).as_bytes().first_chunk().copied().map_or(0, u64::from_le_bytes)
}
