//! Lets a claim continue the data of an earlier claim of the same name, from this cluster or from the bucket.

use std::time::{Duration, SystemTime};

use cairn_client_protocol::api::history::{RegisterNew, TakeOptions};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use cairn_store::segment::Kind;

use crate::agent::spec::Restore;
use crate::control::context::Context;
use crate::names;
use crate::objects::{Claim, ObjectRef};

/// Time for which one attempt retries an unreachable bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);
/// Age up to which a claim is known to have no history. An older one may be unbound only because etcd was restored.
const NEW_CLAIM_AGE_MAX: Duration = Duration::from_secs(120);

/// Returns the claim's name, and the origin of its data. That is `None` only if the bucket has replied that it has none.
pub(super) async fn restore(
    context: &Context<'_>,
    claim: &ObjectRef,
    mode: Restore,
) -> Result<(Name, Option<String>), Report> {
    let name = names::parse(&names::lasting_segment_of(&claim.namespace, &claim.name))?;
    check_unbound(context, claim, &name).await?;
    // Even if this cluster has the name, another one may have continued it.
    let options = TakeOptions { force: mode == Restore::Auto, ..TakeOptions::default() };
    if let Err(error) = context.cairn.with_timeout(BUCKET_TIMEOUT).take_history(&name, options, None, drop).await {
        return if error.code == Code::NotFound { Ok((name, None)) } else { Err(explain(&name, error).into()) };
    }
    let head = context.cairn.show(&name).await?.summary.head;
    Ok((name, head.map(|head| format!("version {head} of an earlier claim"))))
}

/// Returns whether a claim is too young to have a history.
pub(super) fn is_new(claim: &Claim) -> bool {
    claim.metadata.created().is_some_and(|created| SystemTime::now() <= created + NEW_CLAIM_AGE_MAX)
}

/// Registers the name of a new claim, so that its first pod need not ask the bucket for a history.
///
/// The registration lapses after an hour without a version. Without it, that pod only waits for the bucket.
pub(super) async fn waive(context: &Context<'_>, claim: &Claim, name: &Name) -> Result<(), Error> {
    if !is_new(claim) {
        return Ok(());
    }
    let cairn = context.cairn.with_timeout(BUCKET_TIMEOUT);
    let request = cairn.new_request();
    cairn.send(&RegisterNew { request, name: name.clone(), kind: Kind::Tree, wait: cairn.wait_in_all() }).await?;
    // An owner would pass for the volume's former host. An agent that has come first has a lease, or raises the epoch.
    match context.find(name).await?.filter(|segment| segment.lease.is_none() && segment.versions.is_empty()) {
        Some(unused) => cairn.release(cairn.new_request(), name, unused.summary.epoch).await,
        None => Ok(()),
    }
}

async fn check_unbound(context: &Context<'_>, claim: &ObjectRef, name: &Name) -> Result<(), Report> {
    let volumes = context.volumes.objects().await;
    let mut same = volumes.values().filter(|volume| volume.segment() == Some(name.as_str()));
    let Some(other) = same.find(|volume| volume.bound_claim().is_some_and(|other| other != claim)) else {
        return Ok(());
    };
    let message = format!("volume {} has the data of {name}, and is bound to another claim", other.metadata.name);
    Err(Report::invalid(message, "wait until that claim is deleted, or choose another name"))
}

fn explain(name: &Name, error: Error) -> Error {
    let error = Error { message: format!("the claim waits for its backup: {error}"), ..error };
    match error.code {
        Code::Invalid | Code::Unavailable => {
            error.hint("run `cairn global status`, and check config.global and envFrom in the chart's values")
        }
        Code::Conflict => {
            error.hint(format!("to continue from the bucket here, run `cairn global adopt {name} --force`"))
        }
        _ => error,
    }
}
