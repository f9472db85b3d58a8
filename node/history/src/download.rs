//! Reads one base or patch in order. It returns only authenticated bytes.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::{Buf, Bytes, BytesMut};

use crate::error::Error;
use crate::format::envelope::{Envelope, FRAME_BYTES, HEADER_BYTES, LENGTH_BYTES, frame_length};
use crate::format::flaw::Flaw;
use crate::format::preface::{COUNTS_BYTES, Preface};
use crate::format::secrets::SecretId;
use crate::format::step::Step;
use crate::history::History;
use crate::host::PendingRead;

/// Minimum size of a request, in bytes. Most patches need only one.
const REQUEST_BYTES_MIN: u64 = 256 << 10;
/// The same for a reader that needs only the preface.
const PREFACE_BYTES_MIN: u64 = 16 << 10;
/// Maximum size of a request, in bytes. A longer read is divided into concurrent requests.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Number of bytes that all objects of one operation request at one time. The same number may await its reader.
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
        let mut sealed = Sealed {
            history: history.clone(),
            step,
            window,
            buffer: BytesMut::new(),
            unread: 0..step.size,
            pending: [].into(),
        };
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

/// The stored bytes of an object. Each request runs to its end by itself, because the next read may be much later.
struct Sealed {
    history: History,
    step: Step,
    window: Window,
    buffer: BytesMut,
    /// The bytes that have not reached the buffer.
    unread: Range<u64>,
    /// The requests for the first of those bytes, in order.
    pending: VecDeque<PendingRead>,
}

impl Sealed {
    /// Reads until the buffer has `length` bytes.
    async fn fill(&mut self, length: usize) -> Result<(), Error> {
        while self.buffer.len() < length {
            if self.unread.is_empty() {
                return Err(self.unreadable(Flaw::Missing));
            }
            if self.pending.is_empty() {
                self.request(((length - self.buffer.len()) as u64).max(self.window.bytes));
            }
            if let Err(error) = self.receive().await {
                self.pending.clear();
                self.window.shrink();
                return Err(error);
            }
            self.window.grow();
            // On a good line, the next window arrives while this one is decrypted.
            if self.window.bytes >= REQUEST_BYTES_MAX as u64 {
                self.request(self.window.bytes);
            }
        }
        Ok(())
    }

    fn request(&mut self, length: u64) {
        let Self { history, step, unread, .. } = self;
        let end = unread.end.min(unread.start + length);
        let read = |start| {
            history.host.clone().read_ahead(history.key(*step), start..end.min(start + REQUEST_BYTES_MAX as u64))
        };
        self.pending = (unread.start..end).step_by(REQUEST_BYTES_MAX).map(read).collect();
    }

    async fn receive(&mut self) -> Result<(), Error> {
        while let Some(reply) = self.pending.front_mut() {
            let part = reply.await;
            self.pending.pop_front();
            let part = part?.ok_or_else(|| self.unreadable(Flaw::Missing))?;
            self.buffer.extend_from_slice(&part);
            self.history.downloaded.fetch_add(part.len() as u64, Ordering::Relaxed);
            self.unread.start += part.len() as u64;
        }
        Ok(())
    }

    fn unreadable(&self, flaw: Flaw) -> Error {
        self.history.unreadable(self.step, flaw)
    }
}
