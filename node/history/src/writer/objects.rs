//! A writer's uploads: each adds one object to the newest path, and a large one can be [continued](crate::drafts).

use async_trait::async_trait;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

use super::Writer;
use crate::changes::Snapshot;
use crate::drafts::{Draft, Drafts, Lane, Sending};
use crate::error::Error;
use crate::format::envelope::FRAME_BYTES;
use crate::format::preface::Preface;
use crate::format::step::Step;
use crate::host::{Bookmark, Progress};
use crate::upload::upload;

impl Writer {
    pub(super) async fn add_base(&self, lane: Lane, snapshot: &Snapshot) -> Result<(), Error> {
        let owned = snapshot.clone();
        self.add(lane, snapshot, Version::NONE, self.history.host.blocking(move || owned.as_base()).await?).await
    }

    /// Uploads a base or a patch, and continues the lane's draft if that has the same frames.
    pub(super) async fn add(
        &self,
        lane: Lane,
        snapshot: &Snapshot,
        from: Version,
        preface: Preface,
    ) -> Result<(), Error> {
        let Self { history, drafts, .. } = self;
        let step = self.new_step(snapshot, from, 0);
        let continued = drafts.get(lane).and_then(|draft| Some((draft.continued(history, step, &preface)?, draft)));
        let (preface, draft) = match continued {
            Some(continued) => continued,
            None => {
                self.discard(lane).await;
                let draft = Draft::new(history, step, &preface)?;
                (preface, draft)
            }
        };
        let recorder = Recorder { drafts, lane, draft: &draft, total: preface.patch.data_bytes() };
        recorder.show(draft.bookmark.as_ref().map_or(0, |bookmark| bookmark.piece));
        let size = upload(history, &draft, &preface, snapshot.content.clone(), Some(&recorder)).await?;
        self.chain().insert(Step { size, ..draft.step }, preface);
        // The object may be dead until the head has it. If this writer was replaced, its successor completes the draft.
        if drafts.steps().contains(&draft.step) {
            self.write_head(|_| {}).await?;
            drafts.set(lane, None).await;
        }
        drafts.show(lane, None);
        Ok(())
    }

    /// Uploads a span. A failed one starts over, with the patches that have been added meanwhile.
    pub(super) async fn add_span(
        &self,
        snapshot: &Snapshot,
        from: Version,
        level: u8,
        preface: Preface,
    ) -> Result<(), Error> {
        let draft = Draft::new(&self.history, self.new_step(snapshot, from, level), &preface)?;
        let size = upload(&self.history, &draft, &preface, snapshot.content.clone(), None).await?;
        self.chain().insert(Step { size, ..draft.step }, preface);
        Ok(())
    }

    /// Gives up a lane's draft, if it has one.
    pub(super) async fn discard(&self, lane: Lane) {
        self.drafts.show(lane, None);
        if let Some(draft) = self.drafts.get(lane) {
            self.drafts.set(lane, None).await;
            self.delete_parts(draft).await;
        }
    }

    pub(super) async fn delete_parts(&self, draft: Draft) {
        if let Some(bookmark) = draft.bookmark {
            self.history.host.abandon(&self.history.key(draft.step), draft.size_max, bookmark).await;
        }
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
    drafts: &'a Drafts,
    lane: Lane,
    draft: &'a Draft,
    /// The size of the object's data, in bytes.
    total: u64,
}

impl Recorder<'_> {
    /// Shows that the store has the frames before this one, of which the first has no data.
    fn show(&self, frame: u64) {
        let done = (frame.saturating_sub(1) * FRAME_BYTES as u64).min(self.total);
        self.drafts.show(self.lane, Some(Sending { version: self.draft.step.to, done, total: self.total }));
    }
}

#[async_trait]
impl Progress for Recorder<'_> {
    async fn reach(&self, piece: u64, parts: Option<serde_json::Value>) {
        self.show(piece);
        let draft = parts.map(|parts| Draft { bookmark: Some(Bookmark { piece, parts }), ..self.draft.clone() });
        self.drafts.set(self.lane, draft).await;
    }
}
