//! Writes one base or patch, with one frame in memory at a time.

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_store::disk::ReadAt;
use futures::{StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::format::envelope::{Envelope, FRAME_BYTES, size_max};
use crate::format::preface::Preface;
use crate::format::step::Step;
use crate::history::History;

/// Uploads the object of a step, with the data from `content`. Returns its size, in bytes.
pub(crate) async fn upload(
    history: &History,
    step: Step,
    preface: &Preface,
    content: Arc<dyn ReadAt>,
) -> Result<u64, Error> {
    let key = history.key(step);
    let (envelope, header) = Envelope::create(&history.secrets, &key, history.host.random());
    let is_large = preface.patch.data_bytes() > FRAME_BYTES as u64;
    let ranges = preface.patch.data().collect();
    let rest = Frames { envelope, preface: preface.encode()?.into(), ranges, content, is_large };
    let size_max = size_max(rest.preface.len() as u64 + preface.patch.data_bytes());
    let frames = stream::try_unfold(rest, |rest| async move {
        Ok::<_, Error>(if rest.is_empty() {
            None
        } else {
            Some(history.host.blocking(|| rest.split_first()).await??)
        })
    });
    let mut size = 0;
    let pieces = stream::iter([Ok(Bytes::from(header))]).chain(frames);
    history.host.put(&key, size_max, pieces.inspect_ok(|piece| size += piece.len() as u64).boxed()).await?;
    Ok(size)
}

/// The part of an object that is not yet sealed.
struct Frames {
    envelope: Envelope,
    preface: Bytes,
    ranges: VecDeque<Range<u64>>,
    content: Arc<dyn ReadAt>,
    /// Whether the data takes more than one frame.
    is_large: bool,
}

impl Frames {
    fn is_empty(&self) -> bool {
        self.preface.is_empty() && self.ranges.is_empty()
    }

    fn split_first(mut self) -> io::Result<(Bytes, Self)> {
        let mut frame = self.preface.split_to(self.preface.len().min(FRAME_BYTES)).to_vec();
        // Each new writer reads the prefaces of the whole path, and should not get a full frame of data with each.
        let takes_data = frame.is_empty() || !self.is_large;
        while takes_data
            && frame.len() < FRAME_BYTES
            && let Some(range) = self.ranges.front_mut()
        {
            let filled = frame.len();
            let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX).min(FRAME_BYTES - filled);
            frame.resize(filled + length, 0);
            self.content.read_exact_at(frame.split_at_mut(filled).1, range.start)?;
            range.start += length as u64;
            if range.is_empty() {
                self.ranges.pop_front();
            }
        }
        Ok((self.envelope.seal(&frame, self.is_empty())?.into(), self))
    }
}
