//! Reads one base or patch in order. It returns only authenticated bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes, BytesMut};
use futures::{StreamExt, stream};

use crate::error::Error;
use crate::format::envelope::{Envelope, FRAME_BYTES, HEADER_BYTES, LENGTH_BYTES, frame_length};
use crate::format::flaw::Flaw;
use crate::format::preface::{COUNTS_BYTES, Preface};
use crate::format::secrets::SecretId;
use crate::format::step::Step;
use crate::history::History;

/// Minimum size of a request, in bytes. Most patches need only one.
const REQUEST_BYTES_MIN: u64 = 256 << 10;
/// The same for a reader that needs only the preface.
const PREFACE_BYTES_MIN: u64 = 16 << 10;
/// Maximum size of a request, in bytes. A longer read is divided into concurrent requests.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Number of bytes that all objects of one operation read ahead.
pub(crate) const READ_AHEAD_BYTES: u64 = 16 << 20;
/// Number of objects that an operation opens or deletes concurrently.
pub(crate) const CONCURRENT_OBJECTS: usize = 16;

/// The content of an object that is being read. Only [`Download::fill`] can be repeated, after a failure of the store.
pub(crate) struct Download {
    sealed: Sealed,
    /// `None` after the last frame.
    envelope: Option<Envelope>,
    /// The content of the opened frames that has not been taken.
    content: VecDeque<Bytes>,
    pub(crate) secret: Option<SecretId>,
}

impl Download {
    /// Reads an object's preface. The data follows.
    pub(crate) async fn open(history: &History, step: Step, read_ahead: u64) -> Result<(Preface, Self), Error> {
        let unreadable = |flaw| history.unreadable(step, flaw);
        let window = Window::new(read_ahead);
        let mut sealed =
            Sealed { history: history.clone(), step, window, buffer: BytesMut::new(), unread: 0..step.size };
        sealed.fill(HEADER_BYTES).await?;
        let header = sealed.buffer.split_to(HEADER_BYTES);
        let envelope = Envelope::of_header(&history.secrets, &history.key(step), &header).map_err(unreadable)?;
        let mut download = Self { sealed, secret: envelope.secret, envelope: Some(envelope), content: [].into() };
        let mut bytes = download.take(COUNTS_BYTES).await?;
        bytes.extend(download.take(Preface::size(&bytes).map_err(unreadable)? - COUNTS_BYTES).await?);
        Ok((Preface::decode(&bytes).map_err(unreadable)?, download))
    }

    /// Returns the next `length` bytes.
    pub(crate) async fn take(&mut self, length: usize) -> Result<Vec<u8>, Error> {
        let mut taken = Vec::with_capacity(length.min(FRAME_BYTES));
        while taken.len() < length {
            taken.extend_from_slice(&self.take_up_to(length - taken.len()).await?);
        }
        Ok(taken)
    }

    /// Authenticates and drops the next `length` bytes.
    pub(crate) async fn skip(&mut self, mut length: u64) -> Result<(), Error> {
        while length > 0 {
            length -= self.take_up_to(length.try_into().unwrap_or(usize::MAX)).await?.len() as u64;
        }
        Ok(())
    }

    /// Opens frames until the next `length` bytes can be taken without a request.
    pub(crate) async fn fill(&mut self, length: usize) -> Result<(), Error> {
        while self.content.iter().map(Bytes::len).sum::<usize>() < length {
            let content = self.next_frame().await?;
            self.content.extend((!content.is_empty()).then(|| content.into_boxed_slice().into()));
        }
        Ok(())
    }

    async fn take_up_to(&mut self, length: usize) -> Result<Bytes, Error> {
        self.fill(1).await?;
        let mut first = self.content.pop_front().unwrap_or_default();
        let taken = first.split_to(length.min(first.len()));
        if !first.is_empty() {
            self.content.push_front(first);
        }
        Ok(taken)
    }

    async fn next_frame(&mut self) -> Result<Vec<u8>, Error> {
        let sealed = &mut self.sealed;
        let ended = |sealed: &Sealed| sealed.unreadable(Flaw::Damaged("it lacks data"));
        self.envelope.as_ref().ok_or_else(|| ended(sealed))?;
        sealed.fill(LENGTH_BYTES).await?;
        let length = frame_length(&sealed.buffer).map_err(|flaw| sealed.unreadable(flaw))?;
        sealed.fill(LENGTH_BYTES + length).await?;
        sealed.buffer.advance(LENGTH_BYTES);
        let mut frame = sealed.buffer.split_to(length);
        let mut envelope = self.envelope.take().ok_or_else(|| ended(sealed))?;
        let is_last = sealed.buffer.is_empty() && sealed.unread.is_empty();
        let open = move || (envelope.open(&mut frame, is_last), envelope);
        let (content, envelope) = sealed.history.host.blocking(open).await?;
        self.envelope = (!is_last).then_some(envelope);
        content.map_err(|flaw| sealed.unreadable(flaw))
    }
}

/// The number of bytes to request at one time. A failed request loses its bytes, so this follows the quality of the line.
struct Window {
    bytes: u64,
    max: u64,
    has_failed: bool,
}

impl Window {
    fn new(read_ahead: u64) -> Self {
        let bytes = if read_ahead == 0 { PREFACE_BYTES_MIN } else { REQUEST_BYTES_MIN };
        Self { bytes, max: read_ahead.max(bytes), has_failed: false }
    }

    fn grow(&mut self) {
        self.bytes = self.max.min(if self.has_failed { self.bytes + self.bytes / 8 } else { self.bytes * 4 });
    }

    fn shrink(&mut self) {
        self.bytes = (self.bytes / 4).max(REQUEST_BYTES_MIN).min(self.max);
        self.has_failed = true;
    }
}

/// The stored bytes of an object. No request stays open between two reads, because the next may be much later.
struct Sealed {
    history: History,
    step: Step,
    window: Window,
    buffer: BytesMut,
    unread: Range<u64>,
}

impl Sealed {
    /// Reads until the buffer has `length` bytes.
    async fn fill(&mut self, length: usize) -> Result<(), Error> {
        if self.buffer.len() < length {
            let fetched = self.fetch(((length - self.buffer.len()) as u64).max(self.window.bytes)).await;
            fetched.inspect_err(|_| self.window.shrink())?;
            self.window.grow();
        }
        if self.buffer.len() < length { Err(self.unreadable(Flaw::Missing)) } else { Ok(()) }
    }

    async fn fetch(&mut self, length: u64) -> Result<(), Error> {
        let Self { history, step, buffer, unread, .. } = self;
        let key = history.key(*step);
        let end = unread.end.min(unread.start + length);
        let starts = (unread.start..end).step_by(REQUEST_BYTES_MAX);
        let reads = starts.map(|start| history.host.read(&key, start..end.min(start + REQUEST_BYTES_MAX as u64)));
        let mut parts = stream::iter(Vec::from_iter(reads)).buffered(CONCURRENT_OBJECTS);
        while let Some(part) = parts.next().await {
            let part = part?.ok_or_else(|| history.unreadable(*step, Flaw::Missing))?;
            buffer.extend_from_slice(&part);
            history.downloaded.fetch_add(part.len() as u64, Ordering::Relaxed);
            unread.start += part.len() as u64;
        }
        Ok(())
    }

    fn unreadable(&self, flaw: Flaw) -> Error {
        self.history.unreadable(self.step, flaw)
    }
}
