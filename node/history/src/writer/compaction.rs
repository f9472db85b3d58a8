//! Shortens a writer's newest path, with a new base or with a span.
//!
//! A base can take hours on a slow line. Spans continue meanwhile over the patches after it, so that the path stays short.

use std::sync::Arc;

use super::Writer;
use crate::changes::{Snapshot, Span};
use crate::download::Download;
use crate::drafts::Lane;
use crate::error::Error;
use crate::format::preface::Preface;
use crate::format::step::{Step, end_of};
use crate::plan::DueSpan;

impl Writer {
    /// Writes the base or the span that is due at an uploaded version. All data comes from the snapshot.
    pub async fn compact(&self, snapshot: &Snapshot) -> Result<(), Error> {
        self.rebase(snapshot).await?;
        self.shorten(snapshot).await?;
        // The span may have found an unusable object.
        self.rebase(snapshot).await
    }

    /// Returns whether [`Writer::rebase`] would upload a base.
    pub fn needs_base(&self, snapshot: &Snapshot) -> bool {
        let data_bytes = snapshot.data_bytes();
        self.chain().needs_base(&snapshot.manifest, data_bytes)
    }

    /// Writes a base of an uploaded version, if that is due. Gives up an unfinished base of any other version.
    pub async fn rebase(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let _rebasing = self.rebasing.lock().await;
        // A running span could skip this version.
        let shortening = self.shortening.lock().await;
        if !self.needs_base(snapshot) {
            self.discard(Lane::Rebase).await;
            return Ok(());
        }
        self.chain().next_base = Some(snapshot.manifest.version);
        let _next_base = NextBase(self);
        drop(shortening);
        self.add_base(Lane::Rebase, snapshot).await
    }

    /// Returns the size of the objects that [`Writer::shorten`] would replace, in bytes. The span is hardly larger.
    pub fn span_bytes(&self, snapshot: &Snapshot) -> u64 {
        let due = self.due_span(snapshot);
        due.map_or(0, |(span, path)| path.iter().rev().take(span.steps).map(|step| step.size).sum())
    }

    /// Writes a span to an uploaded version, if that is due. Gives up an unfinished span to any other version.
    pub async fn shorten(&self, snapshot: &Snapshot) -> Result<(), Error> {
        let _shortening = self.shortening.lock().await;
        let Some((span, path)) = self.due_span(snapshot) else {
            self.discard(Lane::Shorten).await;
            return Ok(());
        };
        let (earlier, replaced) = path.split_at(path.len() - span.steps);
        match self.describe_span(snapshot, replaced.to_vec()).await {
            Err(Error::Unreadable { .. }) => {
                self.chain().wants_base = true;
                self.discard(Lane::Shorten).await;
                Ok(())
            }
            preface => {
                self.add(Lane::Shorten, snapshot, self.new_step(snapshot, end_of(earlier), span.level), preface?)
                    .await
            }
        }
    }

    fn due_span(&self, snapshot: &Snapshot) -> Option<(DueSpan, Vec<Step>)> {
        let unfinished = self.drafts.version(Lane::Rebase);
        self.chain().due_span(&snapshot.manifest, unfinished)
    }

    /// Describes the patch that has the effect of consecutive steps.
    async fn describe_span(&self, snapshot: &Snapshot, steps: Vec<Step>) -> Result<Preface, Error> {
        let mut span = Span::default();
        let mut parent = None;
        for step in steps {
            let preface = self.preface(step).await?;
            parent.get_or_insert(preface.parent);
            span = self.history.host.blocking(move || span.with(&preface.patch)).await?;
        }
        let patch = self.history.host.blocking(|| span.finish()).await?;
        Ok(Preface { manifest: snapshot.manifest.clone(), parent: parent.ok_or(Error::NoVersion)?, patch })
    }

    async fn preface(&self, step: Step) -> Result<Arc<Preface>, Error> {
        let cached = self.chain().preface(step);
        match cached {
            Some(preface) => Ok(preface),
            None => Ok(Download::open(&self.history, step, 0).await?.0.into()),
        }
    }
}

/// Clears the chain's `next_base` when the upload ends or is cancelled.
struct NextBase<'a>(&'a Writer);

impl Drop for NextBase<'_> {
    fn drop(&mut self) {
        self.0.chain().next_base = None;
    }
}
