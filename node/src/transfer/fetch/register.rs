//! Fetches a version for a repair or an upload, and registers the new copy with the cluster.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_store::id::{CopyId, RequestId, SegmentId};
use cairn_store::segment::Version;
use futures::future::BoxFuture;

use super::{Fetch, Sources};
use crate::support::jobs::Meter;
use crate::support::repeats::routine;
use crate::transfer::Transfers;

/// Time-out for a linearizable read, and for finding a source.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Fetches a copy of a version so that this node can upload it to global storage. The future is boxed because it is
/// large and rarely needed.
pub fn fetch_copy<'a>(
    transfers: &'a Transfers,
    segment: SegmentId,
    version: Version,
    meter: &'a Arc<Meter>,
) -> BoxFuture<'a, Result<CopyId, Error>> {
    let request = RequestId(transfers.env.uuid());
    Box::pin(async move { fetch(transfers, request, segment, version, Sources::Any, meter).await })
}

/// Fetches a copy of a version and registers it with the cluster.
///
/// # Errors
/// No source delivered a good copy, the version no longer exists, or the cluster did not accept the copy.
pub async fn fetch(
    transfers: &Transfers,
    request: RequestId,
    segment: SegmentId,
    version: Version,
    from: Sources,
    meter: &Arc<Meter>,
) -> Result<CopyId, Error> {
    let deadline = transfers.env.clock.now() + LOOKUP_TIMEOUT;
    let view = transfers.cluster.read(deadline).await?;
    let found = view.state.segments.get(&segment);
    let Some((segment, record)) = found.and_then(|segment| Some((segment, segment.versions.get(&version)?))) else {
        return Err(Error::new(Code::NotFound, "the version to be copied no longer exists"));
    };
    // A recall has a waiting requester, so it runs at full speed, even if that makes a second copy.
    let recalled = from == Sources::Direct;
    // A previous leader may have requested the same copy.
    if !recalled && transfers.fetched.is_held(segment.id, version) {
        return Err(Error::unavailable("this node is already fetching a copy of this version"));
    }
    let _fetched = transfers.fetched.hold(segment.id, version);
    let _kept = transfers.storage.keep(segment.id, version).await;
    let limits = if recalled { transfers.limits.payload() } else { transfers.limits.repair_payload() };
    let state = &view.state;
    let fetch = Fetch {
        transfers,
        request,
        state,
        segment,
        version,
        record,
        limits,
        counted: true,
        trusts_disk: false,
        from,
    };
    let obtained = fetch.obtain(deadline, meter).await?;
    let copy = obtained.copy;
    if let Some(receipt) = obtained.receipt {
        fetch.confirm(receipt).await?;
        let now = transfers.cluster.read(transfers.env.clock.now() + LOOKUP_TIMEOUT).await?.state;
        let record = now.version(segment.id, version);
        if !record.is_some_and(|record| record.durable().any(|copy| copy.node == transfers.cluster.me())) {
            return Err(Error::unavailable("the copy was fetched, but the cluster has not recorded it"));
        }
    }
    routine!(transfers.cluster, segment.name, "re-replicated a copy",
        name = %segment.name, %version, %request, %copy);
    Ok(copy)
}
