//! Commands for the histories in global storage.

use std::sync::Arc;

use crate::archive::history::Cursor;
use crate::attributes::Attributes;
use crate::id::SegmentId;
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::{Phase, State};
use crate::segment::{Receipt, Registration, Segment};

impl State {
    pub(super) fn import(&mut self, found: &Segment, attributes: Option<&Attributes>, receipt: Receipt) -> Reply {
        let Segment { id, head, ref name, ref labels, .. } = *found;
        if self.segments.contains_key(&id) || self.gone.contains_key(&id) {
            // The command is a duplicate.
            return Ok(Outcome::Done);
        }
        if self.phase() == Some(Phase::Loading) {
            return Err(Rejection::Restoring);
        }
        if let Some(taken) = self.by_name(name) {
            return Err(Rejection::NameTaken { owner: taken.owner });
        }
        let epoch = found.epoch.max(self.last_epoch(name)).next_generation();
        self.check_readmitted(found, epoch)?;
        let copies = self.countable(&[receipt]);
        if copies.is_empty() {
            return Err(Rejection::ReceiptExpired);
        }
        let registered = Registration { at: self.time, epoch, ..found.registered };
        let mut segment = Segment { epoch, registered, revision: self.revision, ..found.without_holders() };
        segment.versions.entry(head).and_modify(|record| Arc::make_mut(record).copies = copies);
        self.epochs.remove(name);
        self.put(segment);
        self.label(id, head, labels);
        if let Some(attributes) = attributes {
            self.attach(id, head, attributes);
        }
        Ok(Outcome::Done)
    }

    pub(super) fn move_cursor(&mut self, id: SegmentId, from: Option<Cursor>, to: Cursor) -> Reply {
        if to.version > self.segment(id)?.head {
            return Err(Rejection::NoSuchVersion(to.version));
        }
        if ![from, Some(to)].contains(&self.cursors.get(&id).copied()) {
            return Err(Rejection::Archived);
        }
        self.cursors.insert(id, to);
        self.retain_better(id)
    }
}
