//! Makes a backup follow its volume to another claim.
//!
//! A volume's name cannot change, but tools for restores and migrations bind it to another claim. The bucket therefore
//! records the name of each volume's current claim as the alias of its history, together with its size.

mod last_move;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::history::{ResolveAlias, SetAlias, ShowAlias};
use cairn_client_terminal::report::Report;
use cairn_store::steering::Labels;
use serde_json::json;

use self::last_move::LastMove;
use super::attempts::Attempts;
use super::context::{BUCKET_TIMEOUT, Context};
use crate::events::Event;
use crate::message::describe;
use crate::names::{self, CAPACITY_LABEL, RECORDED_ANNOTATION, SINCE_LABEL, VOLUME_LABEL};
use crate::objects::{ObjectRef, Volume};
use crate::sharing;

/// Time after which an alias is compared with the bucket again.
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// Time for which a failure is not reported, because another host may be writing the same alias.
const QUIET_WAIT: Duration = Duration::from_secs(15);

pub(super) async fn run(context: &Context<'_>) -> ! {
    let mut attempts = Attempts::default();
    let mut recorded: BTreeMap<String, (SetAlias, Instant)> = BTreeMap::new();
    loop {
        let all = context.volumes.objects().await;
        // Another volume may have had the alias while this one was not bound.
        recorded.retain(|uid, (request, at)| {
            let volume = all.get(uid).filter(|volume| unrecorded_claim(volume).is_none());
            at.elapsed() < CHECK_INTERVAL && volume.and_then(request_for).as_ref() == Some(request)
        });
        for (uid, volume) in all.iter() {
            if !recorded.contains_key(uid)
                && let Some(request) = request_for(volume)
                && sharing::check(&volume.metadata.name, request.name.as_str(), all.values()).is_ok()
                && let Some(waited) = attempts.begin(&volume.metadata)
            {
                match record(context, volume, &request).await {
                    Ok(true) => drop(recorded.insert(uid.clone(), (request, Instant::now()))),
                    Err(report) if waited >= QUIET_WAIT => report_failure(context, volume, &request, &report),
                    Ok(false) | Err(_) => {}
                }
            }
        }
        attempts.end_pass().await;
    }
}

/// Returns the claim of a bound volume, unless the bucket is known to have its name.
fn unrecorded_claim(volume: &Volume) -> Option<&ObjectRef> {
    volume.bound_claim().filter(|claim| !volume.is_recorded_for(claim))
}

fn request_for(volume: &Volume) -> Option<SetAlias> {
    volume.parameters()?.restore?;
    let claim = volume.bound_claim()?;
    let alias = names::lasting_segment_of(&claim.namespace, &claim.name).parse().ok()?;
    Some(SetAlias { name: volume.name()?, alias, labels: labels_of(volume) })
}

fn labels_of(volume: &Volume) -> Labels {
    let mut labels = Labels::new();
    labels.insert(CAPACITY_LABEL.into(), volume.spec.capacity.storage.clone());
    labels.insert(VOLUME_LABEL.into(), volume.metadata.name.clone());
    if let Some(since) = volume.status.phase_since() {
        labels.insert(SINCE_LABEL.into(), humantime::format_rfc3339(since).to_string());
    }
    labels
}

/// Fails if the bucket has not recorded that a released volume was moved to its last claim.
///
/// Only the PersistentVolume then knows whose data that is. Whether a later claim has had other data is unknown, so the
/// move cannot be recorded now.
pub(super) async fn check_recorded(context: &Context<'_>, volume: &Volume, all: &[Volume]) -> Result<(), Report> {
    let Some(missed) = missed_move(context, volume, all).await? else { return Ok(()) };
    let ObjectRef { namespace, name, .. } = missed.claim;
    let volume = &volume.metadata.name;
    Err(Report::invalid(
        format!("volume {volume} was moved to the claim {namespace}/{name}, but the bucket has not recorded that"),
        "bind that volume again to continue its data, or delete it",
    ))
}

/// Keeps a former claim's name from leading to a deleted volume's data, if the bucket has missed its move.
pub(super) async fn end_outdated(context: &Context<'_>, volume: &Volume, all: &[Volume]) -> Result<(), Report> {
    let Some(LastMove { name, claim, .. }) = missed_move(context, volume, all).await? else { return Ok(()) };
    // No later claim has this one's id.
    let alias = names::parse(&claim.segment())?;
    Ok(context.cairn.send(&SetAlias { name, alias, labels: labels_of(volume) }).await?)
}

async fn missed_move<'a>(
    context: &Context<'_>,
    volume: &'a Volume,
    all: &[Volume],
) -> Result<Option<LastMove<'a>>, Report> {
    let Some(last) = LastMove::of(volume, all) else { return Ok(None) };
    let cairn = context.cairn.with_timeout(BUCKET_TIMEOUT);
    let recorded = cairn.send(&ShowAlias { name: last.name.clone() }).await?;
    let target = cairn.send(&ResolveAlias { alias: recorded.alias.clone() }).await?;
    let leads_here = target.is_some_and(|target| target.name == last.name);
    Ok(last.is_missing_from(&recorded, leads_here).then_some(last))
}

/// Returns `false` if the volume has changed. A stale cache must not bring its former claim back.
async fn record(context: &Context<'_>, volume: &Volume, request: &SetAlias) -> Result<bool, Report> {
    let annotate = |uid: &str| context.api.annotate(volume, json!({ RECORDED_ANNOTATION: uid }));
    let claim = unrecorded_claim(volume);
    // Without this step, a move back to the first claim would pass for no move. The next pass continues.
    if claim.is_some() && !volume.has_begun_move() {
        annotate("").await?;
        return Ok(false);
    }
    if !context.api.is_current(volume).await? {
        return Ok(false);
    }
    context.cairn.send(request).await?;
    let Some(claim) = claim else { return Ok(true) };
    Ok(annotate(&claim.uid).await?)
}

/// Warns if the claim's name may lead to other data. `backups` reports a bucket that fails for all volumes.
fn report_failure(context: &Context<'_>, volume: &Volume, SetAlias { name, alias, .. }: &SetAlias, report: &Report) {
    let why = describe(report);
    match volume.bound_claim().filter(|claim| name != alias || !volume.is_recorded_for(claim)) {
        Some(claim) => {
            let message = format!("the bucket may not know that {name} belongs to this claim: {why}");
            context.kube.on_claim(claim, Event::warning("NotBackedUp", message));
        }
        None => tracing::warn!(%name, error = why, "cannot record the claim and the size of a volume in the bucket"),
    }
}
