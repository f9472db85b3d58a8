//! A writer's uploads: each adds one object to the newest path, and a large one can be [continued](crate::drafts).

use async_trait::async_trait;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

use super::Writer;
use crate::changes::Snapshot;
use crate::drafts::{Draft, Lane, Sending};
use crate::error::Error;
use crate::format::envelope::FRAME_BYTES;
use crate::format::preface::Preface;
use crate::format::step::Step;
use crate::host::{Bookmark, Progress};
use crate::upload::upload;

impl Writer {
    pub(super) async fn add_base(&self, lane: Lane, snapshot: &Snapshot) -> Result<(), Error> {
        let owned = snapshot.clone();
        let preface = self.history.host.blocking(move || owned.as_base()).await?;
        self.add(lane, snapshot, self.new_step(snapshot, Version::NONE, 0), preface).await
    }

    /// Uploads an object, and makes it part of the newest path.
    pub(super) async fn add(
        &self,
        lane: Lane,
        snapshot: &Snapshot,
        step: Step,
        preface: Preface,
    ) -> Result<(), Error> {
        // Such a compaction ends before the newest version. Under a new writer's number, a repair of the head would take
        // it for the point from which that writer has continued, so it gives way to one of the newest version.
        if lane != Lane::Append
            && let Some(draft) = self.drafts.get(lane).filter(|draft| draft.step.to == step.to)
            && draft.continued(&self.history, step, &preface).is_none()
        {
            self.discard(lane).await;
            return Ok(());
        }
        // The same holds for a new compaction, while a later version is to be completed under an earlier writer's number.
        if lane != Lane::Append
            && self.drafts.version(lane) != Some(step.to)
            && self.drafts.get(Lane::Append).is_some_and(|draft| draft.step.writer < self.number)
        {
            return Ok(());
        }
        let (step, preface) = self.upload(lane, snapshot, step, preface).await?;
        self.chain().insert(step, preface);
        // The object may be dead until the head has it. If this writer was replaced, its successor completes the draft.
        if self.drafts.get(lane).is_some() {
            self.write_head(|_| {}).await?;
        }
        self.forget(lane).await;
        Ok(())
    }

    /// Uploads an object, or completes the lane's draft if that has the same frames. Returns the one that is stored.
    pub(super) async fn upload(
        &self,
        lane: Lane,
        snapshot: &Snapshot,
        step: Step,
        preface: Preface,
    ) -> Result<(Step, Preface), Error> {
        let Self { history, drafts, .. } = self;
        let continued = drafts.get(lane).and_then(|draft| Some((draft.continued(history, step, &preface)?, draft)));
        let (preface, draft) = match continued {
            Some(continued) => continued,
            None => {
                self.discard(lane).await;
                let draft = Draft::new(history, step, &preface)?;
                (preface, draft)
            }
        };
        let recorder = Recorder { writer: self, lane, draft: &draft, total: preface.patch.data_bytes() };
        recorder.show(draft.bookmark.as_ref().map_or(0, |bookmark| bookmark.piece));
        let uploaded = upload(history, &draft, &preface, snapshot.content.clone(), &recorder).await;
        // A damaged copy must not hold up the later versions.
        if matches!(uploaded, Err(Error::Local(_))) {
            self.discard(lane).await;
        }
        Ok((Step { size: uploaded?, ..draft.step }, preface))
    }

    /// Gives up a lane's draft, if it has one.
    pub async fn discard(&self, lane: Lane) {
        if let Some(draft) = self.forget(lane).await {
            draft.delete_parts(&self.history).await;
        }
    }

    pub(super) async fn forget(&self, lane: Lane) -> Option<Draft> {
        self.drafts.show(lane, None);
        let draft = self.drafts.get(lane)?;
        self.drafts.set(self.number, lane, None).await;
        Some(draft)
    }

    pub(super) fn new_step(&self, snapshot: &Snapshot, from: Version, level: u8) -> Step {
        Step {
            writer: self.number,
            to: snapshot.manifest.version,
            from,
            time: WallTime(snapshot.manifest.created_ms),
            level,
            attempt: self.history.host.random_number(),
            size: 0,
        }
    }
}

/// Follows the upload of one draft.
struct Recorder<'a> {
    writer: &'a Writer,
    lane: Lane,
    draft: &'a Draft,
    /// The size of the object's data, in bytes.
    total: u64,
}

impl Recorder<'_> {
    /// Shows that the store has the frames before this one, of which the first has no data.
    fn show(&self, frame: u64) {
        let done = (frame.saturating_sub(1) * FRAME_BYTES as u64).min(self.total);
        let step = self.draft.step;
        let sending = Sending { key: self.writer.history.key(step), version: step.to, done, total: self.total };
        self.writer.drafts.show(self.lane, Some(sending));
    }
}

#[async_trait]
impl Progress for Recorder<'_> {
    async fn reach(&self, piece: u64, parts: Option<serde_json::Value>) {
        self.show(piece);
        let draft = parts.map(|parts| Draft { bookmark: Some(Bookmark { piece, parts }), ..self.draft.clone() });
        self.writer.drafts.set(self.writer.number, self.lane, draft).await;
    }
}
