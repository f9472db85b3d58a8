//! Commands for the histories in global storage.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::archive::history::{Cursor, Downloaded};
use crate::id::SegmentId;
use crate::meta::apply::version::check_labels;
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::{Phase, State};
use crate::segment::{Registration, Segment, Version};

impl State {
    pub(super) fn import(&mut self, found: &Segment, versions: &BTreeMap<Version, Downloaded>) -> Reply {
        let Segment { id, ref name, .. } = *found;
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
        versions.values().try_for_each(|version| check_labels(&version.labels))?;
        let registered = Registration { at: self.time, epoch, ..found.registered };
        let mut segment = Segment { epoch, registered, revision: self.revision, ..found.without_holders() };
        for version in found.versions.keys() {
            let copies = self.countable(&[versions.get(version).ok_or(Rejection::NoSuchVersion(*version))?.receipt]);
            if copies.is_empty() {
                return Err(Rejection::ReceiptExpired);
            }
            segment.versions.entry(*version).and_modify(|record| Arc::make_mut(record).copies = copies);
        }
        self.epochs.remove(name);
        self.put(segment);
        for (version, Downloaded { attributes, labels, .. }) in versions {
            self.label(id, *version, labels);
            attributes.iter().for_each(|attributes| self.attach(id, *version, attributes));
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
