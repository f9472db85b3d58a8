//! Looks up each version without a live copy in its history. While all versions have one, it sends no request.

use std::sync::Arc;

use cairn_store::id::SegmentId;
use cairn_store::meta::State;
use cairn_store::meta::subset::Subset;
use cairn_store::segment::{Segment, Version};
use futures::StreamExt;

use crate::core::Core;
use crate::core::pace::Pace;
use crate::global::lookups::Lookup;

/// Number of histories that are listed concurrently.
const CONCURRENT_LISTINGS: usize = 16;

/// Keeps this node's look-ups current until the node stops.
pub async fn look_up(core: Arc<Core>) {
    let mut pace = Pace::new(&core);
    let mut unheld = Subset::default();
    while !core.stop.is_set() {
        pace.rest(core.limits.work).await;
        let state = core.now().state;
        if core.histories.is_none() && state.cursors.is_empty() {
            unheld = Subset::default();
            continue;
        }
        let node = core.clone();
        let Ok((due, updated)) = core.env.blocking(move || (scan(&node, &state, &mut unheld), unheld)).await else {
            return;
        };
        unheld = updated;
        let listings = futures::stream::iter(due);
        listings.for_each_concurrent(CONCURRENT_LISTINGS, |(segment, due)| list(&core, segment, due)).await;
    }
}

/// Returns the segments with a look-up that is due, each with those versions.
fn scan(core: &Core, state: &State, unheld: &mut Subset) -> Vec<(Arc<Segment>, Vec<Version>)> {
    let selected = unheld.update(state, |segment| without_live_copy(state, segment).next().is_some());
    let versions = selected.segments.values().flat_map(|segment| without_live_copy(state, segment));
    let due = core.global.lookups.track(versions, core.env.clock.now());
    let of_segment = |keys: &[(SegmentId, Version)]| {
        Some((state.segments.get(&keys.first()?.0)?.clone(), keys.iter().map(|(_, version)| *version).collect()))
    };
    due.chunk_by(|a, b| a.0 == b.0).filter_map(of_segment).collect()
}

fn without_live_copy(state: &State, segment: &Segment) -> impl Iterator<Item = (SegmentId, Version)> {
    let unheld = segment.versions.iter().filter(|(_, record)| !record.durable().any(|copy| state.is_up(copy.node)));
    unheld.map(|(version, _)| (segment.id, *version))
}

async fn list(core: &Core, segment: Arc<Segment>, due: Vec<Version>) {
    let (Some(histories), Ok((_, tier))) = (&core.histories, core.global.readable()) else { return };
    let lookups = &core.global.lookups;
    let listed = histories.listed_versions(tier, &segment.name).await;
    if let Err(error) = &listed
        && due.iter().any(|version| lookups.last((segment.id, *version)) != Some(Lookup::Failed))
    {
        tracing::warn!(name = %segment.name, %error, "failed to look up a version without a live copy in its history");
    }
    for (version, record) in due.into_iter().filter_map(|version| Some((version, segment.versions.get(&version)?))) {
        // The time distinguishes a version from another of the same number. A download compares the digest.
        let lookup = match &listed {
            Ok(listed) if listed.contains(&(version, record.created)) => Lookup::Listed(tier),
            Ok(_) => Lookup::Absent,
            Err(_) => Lookup::Failed,
        };
        lookups.record((segment.id, version), lookup, core.env.clock.now());
    }
}
