//! Writes one base or patch, with one frame in memory at a time. Each frame is one piece for the [`Host`](crate::host::Host).

use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_store::digest::Digest;
use cairn_store::disk::ReadAt;
use futures::{StreamExt, stream};

use crate::drafts::Draft;
use crate::error::Error;
use crate::format::envelope::{Envelope, FRAME_BYTES, sealing_id, size_max};
use crate::format::preface::Preface;
use crate::format::step::Step;
use crate::history::History;
use crate::host::{Progress, Resume};

impl Draft {
    /// Describes a new object.
    pub(crate) fn new(history: &History, step: Step, preface: &Preface) -> io::Result<Self> {
        let encoded = preface.encode()?;
        let size_max = size_max(encoded.len() as u64 + preface.patch.data_bytes());
        let fingerprint = fingerprint(history, step, &encoded);
        let manifest = preface.manifest.clone();
        Ok(Self { step, salt: history.host.random(), manifest, fingerprint, size_max, bookmark: None })
    }

    /// Deletes the finished parts.
    pub(crate) async fn delete_parts(self, history: &History) {
        if let Some(bookmark) = self.bookmark {
            history.host.abandon(&history.key(self.step), self.size_max, bookmark).await;
        }
    }

    /// Returns the preface with which this draft continues, if it has the frames that `step` and `preface` ask for.
    pub(crate) fn continued(&self, history: &History, step: Step, preface: &Preface) -> Option<Preface> {
        let what = |step: Step, digest: Digest| (step.from, step.to, step.level, digest);
        let begun = Preface { manifest: self.manifest.clone(), ..preface.clone() };
        let is_same = what(step, preface.manifest.digest) == what(self.step, self.manifest.digest)
            && fingerprint(history, self.step, &begun.encode().ok()?) == self.fingerprint;
        is_same.then_some(begun)
    }
}

/// Hashes all that determines an object's frames beside its salt. The preface has the ranges, and the digest of the data.
fn fingerprint(history: &History, step: Step, preface: &[u8]) -> Digest {
    Digest::of(&[format!("{} {}\n", sealing_id(&history.secrets), history.key(step)).as_bytes(), preface].concat())
}

/// Uploads the object of a draft from its bookmark on, with the data from `content`. Returns its size, in bytes.
pub(crate) async fn upload(
    history: &History,
    draft: &Draft,
    preface: &Preface,
    content: Arc<dyn ReadAt>,
    progress: &dyn Progress,
) -> Result<u64, Error> {
    let key = history.key(draft.step);
    let (envelope, header) = Envelope::create(&history.secrets, &key, draft.salt);
    let is_large = preface.patch.data_bytes() > FRAME_BYTES as u64;
    let ranges = preface.patch.data().collect();
    let mut rest = Frames { header, envelope, preface: preface.encode()?.into(), ranges, content, is_large };
    for _ in 0..draft.bookmark.as_ref().map_or(0, |bookmark| bookmark.piece) {
        rest.skip_first();
    }
    let frames = stream::try_unfold(rest, |rest| async move {
        Ok::<_, Error>(if rest.is_empty() {
            None
        } else {
            Some(history.host.blocking(|| rest.split_first()).await??)
        })
    });
    let resume = Some(Resume { from: draft.bookmark.clone(), progress });
    history.host.put_from(&key, draft.size_max, frames.boxed(), resume).await
}

/// The part of an object that is not yet sealed.
struct Frames {
    /// Empty after the first frame.
    header: Vec<u8>,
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
        let (preface, ranges) = self.take_first();
        let mut frame = preface.to_vec();
        for (start, length) in ranges {
            let filled = frame.len();
            frame.resize(filled + length, 0);
            self.content.read_exact_at(frame.split_at_mut(filled).1, start)?;
        }
        let mut sealed = self.envelope.seal(&frame, self.is_empty())?;
        sealed.splice(..0, self.header.drain(..));
        Ok((sealed.into(), self))
    }

    fn skip_first(&mut self) {
        self.take_first();
        self.header.clear();
        self.envelope.skip();
    }

    /// Removes the next frame's part of the preface, and the start and length of each of its ranges.
    fn take_first(&mut self) -> (Bytes, Vec<(u64, usize)>) {
        let preface = self.preface.split_to(self.preface.len().min(FRAME_BYTES));
        // Each new writer reads the prefaces of the whole path, and should not get a full frame of data with each.
        let mut room = if preface.is_empty() || !self.is_large { FRAME_BYTES - preface.len() } else { 0 };
        let mut taken = Vec::new();
        while room > 0
            && let Some(range) = self.ranges.front_mut()
        {
            let length = usize::try_from(range.end - range.start).unwrap_or(usize::MAX).min(room);
            taken.push((range.start, length));
            room -= length;
            range.start += length as u64;
            if range.is_empty() {
                self.ranges.pop_front();
            }
        }
        (preface, taken)
    }
}
