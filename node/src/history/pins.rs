//! Follows the pins that users set and end in the cluster.
//!
//! A change wakes the name's uploader, although its history may lack no version. An import leaves the pins of earlier
//! machines in the history, where a request ends them directly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::PinChange;
use cairn_store::archive::Policy;
use cairn_store::archive::history::CursorState;
use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::meta::subset::Subset;
use cairn_store::name::Name;
use cairn_store::plan::archive::history::uploader;
use cairn_store::segment::{Segment, Version};

use super::{Histories, HistoryRole, explain};

/// Shortest interval between two scans.
const SCAN_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// Interval between scans while the state does not change.
const SCAN_INTERVAL_MAX: Duration = Duration::from_secs(5);

type Pins = BTreeMap<SegmentId, BTreeSet<Version>>;

/// Returns the pinned versions of a segment, except those that an agent has pinned for itself.
pub(super) fn user_pins(state: &State, segment: &Segment) -> BTreeSet<Version> {
    let of_agent =
        |version: &Version| state.applications.get(&segment.id).is_some_and(|it| it.pins.contains(version));
    let pinned = segment.versions.iter().filter(|(_, record)| record.pinned).map(|(version, _)| *version);
    pinned.filter(|version| !of_agent(version)).collect()
}

impl Histories {
    /// Ends the pin of a version, or all pins, in the history of an imported segment. Returns whether there was any.
    ///
    /// `before` is the state before the segment's own pins have ended. The uploader ends those, also after an outage.
    pub(crate) async fn unpin_imported(
        &self,
        before: &State,
        name: &Name,
        only: Option<Version>,
    ) -> Result<bool, Error> {
        let is_imported = |it: &&Arc<Segment>| it.epoch.generation() > 0 && before.cursors.contains_key(&it.id);
        let Some(segment) = before.by_name(name).filter(is_imported) else { return Ok(false) };
        let is_own = |version| before.version(segment.id, version).is_some_and(|record| record.pinned);
        if self.setup.is_mirrored() || only.is_some_and(is_own) {
            return Ok(false);
        }
        let history = self.history(name);
        let failed = |error| {
            let error = explain(name, error).unknown();
            Error { message: format!("only the pins in the bucket may remain: {error}"), ..error }
        };
        let Some(found) = self.briefly(history.head()).await.map_err(failed)? else { return Ok(false) };
        let is_meant = |pinned: &Version| only.is_none_or(|only| only == *pinned);
        if found.head.terms.segment != segment.id || !found.head.user_pins().iter().any(is_meant) {
            return Ok(false);
        }
        self.probe_once(name).await.map_err(Error::unknown)?;
        match self.briefly(history.change_pins(PinChange::Unpin(only))).await.map_err(failed)? {
            Ok(()) => Ok(true),
            Err(refusal) => {
                Err(Error::new(Code::Conflict, format!("cannot unpin in the history of {name}: {refusal}")))
            }
        }
    }

    /// Follows the pins until the node stops. `policy` is the default of `--archive`.
    pub(crate) async fn follow_pins(self: Arc<Self>, policy: Policy) {
        if matches!(self.setup.role, HistoryRole::Mirrored { .. } | HistoryRole::Reader) {
            return;
        }
        let mut view = self.cluster.view.clone();
        let mut pinned = Subset::default();
        let mut announced = Pins::new();
        while !self.cluster.stop.is_set() {
            let state = view.borrow_and_update().state.clone();
            let scanned = state.clone();
            let Ok((mut current, updated)) = self.env.blocking(move || (scan(&scanned, &mut pinned), pinned)).await
            else {
                return;
            };
            pinned = updated;
            announced.retain(|id, _| state.segments.contains_key(id));
            for id in announced.keys() {
                current.entry(*id).or_default();
            }
            for (id, pins) in current {
                if announced.get(&id) != Some(&pins) && self.wake(&state, id, policy) {
                    announced.insert(id, pins);
                }
            }
            self.env.clock.sleep(SCAN_INTERVAL_MIN).await;
            self.env.rest_unless(SCAN_INTERVAL_MAX, view.changed()).await;
        }
    }

    /// Wakes a segment's uploader, unless it belongs on another node or has to wait. Returns whether it did.
    /// The uploader then retries by itself.
    fn wake(self: &Arc<Self>, state: &State, id: SegmentId, default: Policy) -> bool {
        let Some(segment) = state.segments.get(&id) else { return false };
        let policy = state.archive(id).and_then(|archive| archive.policy).unwrap_or(default);
        let can_write = |node| state.is_up(node) && self.global.is_writable_by(state, node);
        let is_due = policy != Policy::Never
            && !state.is_recovering()
            && state.cursors.get(&id).is_none_or(|cursor| cursor.state == CursorState::Writing)
            && uploader(segment, can_write) == Some(self.cluster.me())
            && (self.running(id).is_some() || !self.is_crowded());
        if is_due {
            self.uploader(segment).behind.notify_one();
        }
        is_due
    }
}

/// Returns the users' pins of each segment that has any.
fn scan(state: &State, pinned: &mut Subset) -> Pins {
    let selected = pinned.update(state, |segment| segment.versions.values().any(|record| record.pinned));
    let all = selected.segments.values().map(|segment| (segment.id, user_pins(state, segment)));
    all.filter(|(_, pins)| !pins.is_empty()).collect()
}
