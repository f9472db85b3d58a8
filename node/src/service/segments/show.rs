//! Lists and describes segments.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_client_protocol::api::file::{Recorded, ShowAttributes};
use cairn_client_protocol::api::short::ShowSegment;
use cairn_client_protocol::api::{
    Error, ListRequest, ObjectDetail, PAGE_MAX, Replica, SegmentDetail, SegmentSummary, VersionDetail,
};
use cairn_client_views::Listing;
use cairn_node_history::FOLDER;
use cairn_store::access::{Names, Right};
use cairn_store::archive::key::Part;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::segment::{CopyState, Segment, Version, VersionRecord};

use crate::cluster::planning::shortfall;
use crate::global::lookups::{InHistory, Lookups};
use crate::raft::View;
use crate::service::Service;
use crate::service::errors::{no_such_name, no_such_node};

impl Service {
    pub(crate) async fn list_segments(&self, request: ListRequest) -> Result<Vec<SegmentSummary>, Error> {
        let is_listed = |name: &Name| {
            name.as_str().starts_with(&request.prefix)
                && Some(name) > request.after.as_ref()
                && self.caller.may(Right::Watch, Names::One(name)).is_ok()
        };
        let state = self.core.logs.read(&is_listed, self.deadline(request.wait)).await?;
        let limit = request.limit.min(PAGE_MAX) as usize;
        let owner = match &request.owner {
            Some(name) => Some(state.node_named(name).ok_or_else(|| no_such_node(name))?.id),
            None => None,
        };
        // If the key is no longer valid, the guard discards the reply.
        let grant = state.admits(self.caller.who()).ok().flatten();
        let prefixes = ranges(&request.prefix, grant.map(|grant| &grant.rights.on));
        let list = move || {
            let pages = prefixes.iter().flat_map(|(prefix, is_whole_name)| {
                let segments = state.with_prefix(prefix, request.after.as_ref());
                let segments = segments.take_while(move |segment| !is_whole_name || segment.name.as_str() == prefix);
                segments.filter(|segment| owner.is_none() || segment.owner == owner).take(limit)
            });
            let sorted: BTreeMap<&Name, &Segment> = pages.map(|segment| (&segment.name, segment)).collect();
            sorted.into_values().take(limit).map(|segment| summary(&state, segment)).collect()
        };
        // An unfiltered page is cheap, but filtering by owner may scan many segments.
        if owner.is_some() { self.blocking(list).await } else { Ok(list()) }
    }

    /// Returns the segments with this prefix that `listing` selects.
    ///
    /// # Errors
    /// There is no quorum, or too many scans are running.
    pub async fn select_segments(
        &self,
        prefix: String,
        listing: Listing,
        wait: Duration,
    ) -> Result<Vec<SegmentSummary>, Error> {
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        self.blocking(move || {
            listing.select(state.with_prefix(&prefix, None).map(|segment| summary(&state, segment)))
        })
        .await
    }

    /// Describes one segment.
    ///
    /// # Errors
    /// There is no quorum, or no such name.
    pub async fn show_segment(
        &self,
        ShowSegment { name, wait, may_lag, must_be_newest }: ShowSegment,
    ) -> Result<SegmentDetail, Error> {
        let deadline = self.deadline(wait);
        let mut state = self.core.logs.read(&|other| !may_lag && !must_be_newest && *other == name, deadline).await?;
        if let Some(segment) = state.by_name(&name).map(|segment| segment.id).filter(|_| must_be_newest) {
            self.core.logs.fold(segment, deadline).await?;
            state = self.core.now().state;
        }
        let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
        Ok(self.detail_in(&state, segment))
    }

    pub(crate) fn detail_in(&self, state: &State, segment: &Segment) -> SegmentDetail {
        let head = segment.versions.get(&segment.head);
        let policy = state.archive(segment.id).and_then(|archive| archive.policy).unwrap_or(self.core.limits.archive);
        SegmentDetail {
            summary: summary(state, segment),
            segment: segment.id,
            versions: segment
                .versions
                .iter()
                .map(|(version, record)| detail(&self.core.global.lookups, state, segment, *version, record))
                .collect(),
            replicas_wanted: head.map(|record| record.wanted),
            waiting_for: head.and_then(|record| waiting_for(state, self.core.limits.repair_after, segment, record)),
            labels: segment.labels.clone(),
            lease: state.lease(segment.id).map(|lease| lease.remaining(state.time)),
            archive: (!state.tiers.is_empty() || state.archive(segment.id).is_some()).then_some(policy),
            revision: segment.revision,
        }
    }

    /// Needs no quorum if this node knows the version, because its attributes never change.
    pub(crate) async fn show_attributes(&self, request: ShowAttributes) -> Result<Recorded, Error> {
        match recorded(&self.core.now(), &request) {
            Recorded::Removed if !request.stale => {
                Ok(recorded(&self.core.cluster.read(self.deadline(request.wait)).await?, &request))
            }
            known => Ok(known),
        }
    }
}

fn recorded(View { state, history, .. }: &View, request: &ShowAttributes) -> Recorded {
    let ShowAttributes { name, version, digest, epoch, .. } = request;
    let is_unchanged = |epoch| history.has_same_attributes_since(name, *version, epoch);
    let Some(segment) = state.by_name(name) else { return Recorded::Removed };
    let version = match segment.versions.get(version) {
        Some(record) if record.digest == *digest => *version,
        // Frequent saves remove a version faster than it can be loaded.
        None if *version < segment.head && epoch.is_some_and(is_unchanged) => segment.head,
        _ => return Recorded::Removed,
    };
    state.attributes_of(segment.id, version).cloned().map_or(Recorded::Nothing, Recorded::Attributes)
}

/// Returns the ranges of names that start with `prefix` and that a key with these `scopes` may see. Each is a prefix,
/// and whether it matches only as a whole name. Reading only these keeps a limited key from scanning all segments.
fn ranges(prefix: &str, scopes: Option<&BTreeSet<Name>>) -> Vec<(String, bool)> {
    let Some(scopes) = scopes.filter(|scopes| !scopes.is_empty()) else { return vec![(prefix.to_owned(), false)] };
    let mut ranges = Vec::new();
    for scope in scopes {
        let below = format!("{scope}/");
        if scope.as_str().starts_with(prefix) {
            ranges.extend([(scope.to_string(), true), (below, false)]);
        } else if prefix.starts_with(&below) {
            ranges.push((prefix.to_owned(), false));
        }
    }
    ranges
}

pub(crate) fn summary(state: &State, segment: &Segment) -> SegmentSummary {
    let head = segment.versions.get(&segment.head);
    SegmentSummary {
        name: segment.name.clone(),
        kind: segment.kind,
        owner: segment.owner.and_then(|id| state.name_of(id).cloned()),
        epoch: segment.epoch,
        head: head.map(|_| segment.head),
        size: head.map(|record| record.size),
        digest: head.map(|record| record.digest),
        modified: segment.modified,
        under_replicated: state.lacks_copies(segment),
    }
}

fn detail(
    lookups: &Lookups,
    state: &State,
    segment: &Segment,
    version: Version,
    record: &VersionRecord,
) -> VersionDetail {
    let holder = |copy: &cairn_store::segment::Copy| {
        Some(Replica { node: state.name_of(copy.node).cloned()?, state: copy.state })
    };
    let object = state.object_of(segment.id, version).map(|object| ObjectDetail {
        key: object.stem(segment.id, version, record.digest).key(Part::Bytes).to_string(),
        state: object.state,
        published: object.published,
    });
    let history = || {
        let key = format!("{FOLDER}/{}", segment.name.as_str().replace('/', "="));
        let is_listed = lookups.in_history(state, (segment.id, version)) == InHistory::Yes;
        is_listed.then_some(ObjectDetail { key, state: CopyState::Durable, published: true })
    };
    VersionDetail {
        version,
        size: record.size,
        digest: record.digest,
        created: record.created,
        pinned: record.pinned,
        holders: record.copies.iter().filter_map(holder).collect(),
        object: object.or_else(history),
    }
}

/// Explains why the newest version lacks copies. `None` if it does not.
fn waiting_for(state: &State, after: Duration, segment: &Segment, record: &VersionRecord) -> Option<String> {
    let (wanted, live) = (record.copies_wanted(), state.live_copies(record));
    (state.lacking_copies(segment, record) > 0).then(|| {
        format!(
            "{} more of {wanted} durable copies: {}",
            wanted.saturating_sub(live),
            shortfall(state, after, record)
        )
    })
}
