//! Reads one base or patch in order. It returns only authenticated bytes.

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::{Bytes, BytesMut};
use futures::future::try_join_all;

use crate::error::Error;
use crate::format::envelope::{Envelope, FRAME_BYTES, HEADER_BYTES, LENGTH_BYTES, frame_length};
use crate::format::flaw::Flaw;
use crate::format::preface::{COUNTS_BYTES, Preface};
use crate::format::secrets::SecretId;
use crate::format::step::Step;
use crate::history::History;

/// Minimum size of a request, in bytes. Most patches need only one.
const REQUEST_BYTES_MIN: u64 = 256 << 10;
/// Maximum size of a request, in bytes. A longer read is divided into concurrent requests.
const REQUEST_BYTES_MAX: usize = 4 << 20;
/// Number of bytes that all objects of one operation read ahead.
pub(crate) const READ_AHEAD_BYTES: u64 = 16 << 20;
/// Number of objects that an operation opens or deletes concurrently.
pub(crate) const CONCURRENT_OBJECTS: usize = 16;

/// The content of an object that is being read. It is unusable after an error.
pub(crate) struct Download {
    sealed: Sealed,
    /// `None` after the last frame.
    envelope: Option<Envelope>,
    /// The rest of the current frame's content.
    content: Bytes,
    pub(crate) secret: Option<SecretId>,
}

impl Download {
    /// Reads an object's preface. The data follows.
    pub(crate) async fn open(history: &History, step: Step, read_ahead: u64) -> Result<(Preface, Self), Error> {
        let unreadable = |flaw| history.unreadable(step, flaw);
        let mut sealed =
            Sealed { history: history.clone(), step, read_ahead, buffer: BytesMut::new(), unread: 0..step.size };
        let header = sealed.take(HEADER_BYTES).await?;
        let envelope = Envelope::of_header(&history.secrets, &history.key(step), &header).map_err(unreadable)?;
        let mut download = Self { sealed, secret: envelope.secret, envelope: Some(envelope), content: Bytes::new() };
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

    async fn take_up_to(&mut self, length: usize) -> Result<Bytes, Error> {
        if self.content.is_empty() {
            self.content = self.next_frame().await?.into_boxed_slice().into();
        }
        Ok(self.content.split_to(length.min(self.content.len())))
    }

    async fn next_frame(&mut self) -> Result<Vec<u8>, Error> {
        let sealed = &mut self.sealed;
        let mut envelope = self.envelope.take().ok_or_else(|| sealed.unreadable(Flaw::Damaged("it lacks data")))?;
        let length = frame_length(&sealed.take(LENGTH_BYTES).await?).map_err(|flaw| sealed.unreadable(flaw))?;
        let mut frame = sealed.take(length).await?;
        let is_last = sealed.buffer.is_empty() && sealed.unread.is_empty();
        let open = move || (envelope.open(&mut frame, is_last), envelope);
        let (content, envelope) = sealed.history.host.blocking(open).await?;
        self.envelope = (!is_last).then_some(envelope);
        content.map_err(|flaw| sealed.unreadable(flaw))
    }
}

/// The stored bytes of an object. No request stays open between two reads, because the next may be much later.
struct Sealed {
    history: History,
    step: Step,
    read_ahead: u64,
    buffer: BytesMut,
    unread: Range<u64>,
}

impl Sealed {
    async fn take(&mut self, length: usize) -> Result<BytesMut, Error> {
        if self.buffer.len() < length {
            self.fetch(((length - self.buffer.len()) as u64).max(self.read_ahead).max(REQUEST_BYTES_MIN)).await?;
        }
        if self.buffer.len() < length {
            Err(self.unreadable(Flaw::Missing))
        } else {
            Ok(self.buffer.split_to(length))
        }
    }

    async fn fetch(&mut self, length: u64) -> Result<(), Error> {
        let key = self.history.key(self.step);
        let end = self.unread.end.min(self.unread.start + length);
        let starts = (self.unread.start..end).step_by(REQUEST_BYTES_MAX);
        let reads =
            starts.map(|start| self.history.host.read(&key, start..end.min(start + REQUEST_BYTES_MAX as u64)));
        for part in try_join_all(reads).await? {
            let part = part.ok_or_else(|| self.unreadable(Flaw::Missing))?;
            self.buffer.extend_from_slice(&part);
        }
        self.history.downloaded.fetch_add(end - self.unread.start, Ordering::Relaxed);
        self.unread.start = end;
        Ok(())
    }

    fn unreadable(&self, flaw: Flaw) -> Error {
        self.history.unreadable(self.step, flaw)
    }
}
