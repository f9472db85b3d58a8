//! Wakes the uploader of each history that lacks a version which this node has to upload.

use std::sync::Arc;
use std::time::Duration;

use cairn_store::archive::history::CursorState;
use cairn_store::meta::State;
use cairn_store::meta::subset::Subset;
use cairn_store::plan::archive::history::uploader;
use cairn_store::segment::Segment;

use crate::core::Core;
use crate::core::finish::{awaits_upload, writers};
use crate::history::Histories;

/// The rest after a scan, as a multiple of the time that the scan took.
const REST_FACTOR: u32 = 20;
const REST_MIN: Duration = Duration::from_millis(20);
const REST_MAX: Duration = Duration::from_secs(2);
/// Interval between scans while the state does not change.
const RESCAN_INTERVAL: Duration = Duration::from_secs(1);
/// The same while this node has nothing to upload.
const IDLE_RESCAN_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the commits until the node stops.
pub async fn start_uploaders(core: Arc<Core>, histories: Arc<Histories>) {
    let mut view = core.cluster.view.clone();
    let mut behind = Subset::default();
    while !core.stop.is_set() {
        let state = view.borrow_and_update().state.clone();
        if histories.setup.lease().is_some() {
            // After a restart, even an idle head needs its renewals.
            let leased = state.cursors.iter().filter(|(_, cursor)| cursor.state == CursorState::Writing);
            leased.filter_map(|(id, _)| state.segments.get(id)).for_each(|segment| drop(histories.uploader(segment)));
        }
        let begun = core.env.clock.now();
        let node = core.clone();
        let Ok((due, updated)) = core.env.blocking(move || (scan(&node, &state, &mut behind), behind)).await else {
            return;
        };
        behind = updated;
        let interval = if due.is_empty() { IDLE_RESCAN_INTERVAL } else { RESCAN_INTERVAL };
        for segment in due {
            if histories.running(segment.id).is_some() || !histories.is_crowded() {
                histories.uploader(&segment).behind.notify_one();
            }
        }
        core.env
            .clock
            .sleep((core.env.clock.now().saturating_sub(begun) * REST_FACTOR).clamp(REST_MIN, REST_MAX))
            .await;
        core.env.rest_unless(interval, view.changed()).await;
    }
}

/// Returns the segments that this node has to upload, those with the oldest upload first.
fn scan(core: &Core, state: &State, behind: &mut Subset) -> Vec<Arc<Segment>> {
    let rule = core.global.archive_rule(state, false);
    let cursor = |segment: &Segment| state.cursors.get(&segment.id);
    let selected = behind.update(state, |segment| awaits_upload(state, segment, &rule));
    let writers = writers(core, state);
    let can_write = |node| writers.contains(&node) && !state.is_recovering();
    let mut due =
        Vec::from_iter(selected.segments.values().filter(|it| uploader(it, can_write) == Some(core.me())).cloned());
    due.sort_by_key(|segment| segment.versions.get(&cursor(segment)?.version).map(|record| record.created));
    due
}
