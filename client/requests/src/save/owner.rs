//! The claim that precedes a save with [`SaveOptions::claim`](super::SaveOptions::claim).
//!
//! A node that owns the name does not claim it again. The new epoch would fence its other saves, and an application
//! that holds a lease there.

use cairn_client_protocol::api::short::ShowSegment;
use cairn_client_protocol::api::{ClaimRequest, Code, Error, SaveRequest, SegmentSummary};
use cairn_store::node::NodeName;
use cairn_store::segment::Version;

use crate::connection::retry::{Failure, Retry};
use crate::connection::{Client, Session};

/// Maximum number of claims in one attempt of a save. A claim fails if another one was quicker.
const CLAIMS_MAX: u32 = 3;

/// Makes the session's `node` the owner of the name, if the name exists. Returns the conflict that prevents it, if any.
pub(super) async fn claim_for(
    client: &Client,
    session: &Session,
    node: &NodeName,
    save: &SaveRequest,
    retry: &Retry,
) -> Result<Option<Error>, Failure> {
    let limit = || client.share().min(retry.left());
    let show = ShowSegment { name: save.name.clone(), wait: client.wait(), may_lag: true, must_be_newest: false };
    let mut conflict = None;
    for _ in 0..CLAIMS_MAX {
        let segment = match client.ask(session, limit(), &show).await {
            Ok(shown) if shown.summary.owner.as_ref() == Some(node) => return Ok(None),
            Ok(shown) => shown.summary,
            Err(failure) if failure.error.code == Code::NotFound => return Ok(None),
            Err(failure) => return Err(Failure::unreached(failure.error)),
        };
        if let Some(mismatch) = mismatch(&segment, save) {
            return Ok(Some(mismatch));
        }
        let claim = ClaimRequest {
            request: client.new_request(),
            wait: client.wait(),
            name: segment.name,
            lease: None,
            if_epoch: Some(segment.epoch),
            create: None,
        };
        match client.ask(session, limit(), &claim).await {
            Ok(_) => return Ok(None),
            Err(failure) if failure.error.code == Code::NotFound => return Ok(None),
            Err(failure) if failure.error.code == Code::Conflict => conflict = Some(failure.error),
            // An earlier attempt may have committed the save, even though this claim has failed.
            Err(failure) => return Err(Failure { answered: false, ..failure }),
        }
    }
    Ok(conflict)
}

/// Returns the reason why any owner would refuse the save. Such a save must not take the name away.
fn mismatch(segment: &SegmentSummary, save: &SaveRequest) -> Option<Error> {
    let SegmentSummary { name, kind, .. } = segment;
    let head = segment.head.unwrap_or(Version::NONE);
    if save.if_version.is_some_and(|version| version != head) {
        let error = Error::new(Code::Conflict, format!("the newest version of {name} is {head}"));
        return Some(error.hint(format!("see `cairn history {name}`")));
    }
    (head != Version::NONE && *kind != save.kind).then(|| {
        Error::new(Code::Conflict, format!("{name} is a {kind}, not a {}", save.kind))
            .hint("save it under another name")
    })
}
