//! Lets a claim continue the data of an earlier claim of the same name, from this cluster or from the bucket.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use cairn_client_protocol::api::agent::SendReport;
use cairn_client_protocol::api::history::{RegisterNew, ResolveAlias, Resolved, TakeOptions};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_terminal::report::Report;
use cairn_store::application::Report as AgentReport;
use cairn_store::name::Name;
use cairn_store::safety::Cause;
use cairn_store::segment::{Kind, Version};
use cairn_store::steering::Labels;

use crate::agent::spec::Restore;
use crate::control::aliases;
use crate::control::context::{BUCKET_TIMEOUT, Context};
use crate::events::Event;
use crate::names::{self, CAPACITY_LABEL, SOURCE_ANNOTATION};
use crate::objects::{Claim, ObjectRef, Volume};
use crate::quantity::Storage;
use crate::{pending_copies, room};

/// Age of a backup's newest version up to which its cluster may still be running.
const LIVE_AGE_MAX: Duration = Duration::from_secs(120);
/// Age up to which a claim is known to have no history. An older one may be unbound only because etcd was restored.
const NEW_CLAIM_AGE_MAX: Duration = Duration::from_secs(120);

/// The data of an earlier claim.
pub(super) struct Earlier {
    pub(super) version: Version,
    /// The capacity that it needs, if that exceeds the claim's request.
    pub(super) capacity: Option<Storage>,
}

/// Returns the name of the claim's segment, and its data. That is `None` only if the bucket has replied that it has none.
pub(super) async fn restore(
    context: &Context<'_>,
    claim: &Claim,
    mode: Restore,
) -> Result<(Name, Option<Earlier>), Report> {
    let reference = claim.metadata.reference();
    let Resolved { name, labels } = choose_name(context, &reference).await?;
    // Even if this cluster has the name, another one may have continued it.
    let options = TakeOptions { force: mode == Restore::Auto, ..TakeOptions::default() };
    // The download may take longer than `LIVE_AGE_MAX`.
    let began = SystemTime::now();
    let taken = match context.cairn.with_timeout(BUCKET_TIMEOUT).take_history(&name, options, None, drop).await {
        Err(error) if error.code == Code::NotFound => return Ok((name, None)),
        taken => taken.map_err(|error| explain(&name, error))?,
    };
    let Some(newest) = context.cairn.show(&name).await?.versions.pop() else { return Ok((name, None)) };
    let age = began.duration_since(UNIX_EPOCH + Duration::from_millis(newest.created.0)).unwrap_or_default();
    if taken.is_some_and(|taken| taken.was_foreign) && age <= LIVE_AGE_MAX {
        let message = format!(
            "another cluster saved {name} only {} s before this claim, and may still run; this cluster has taken its backup away. If \
             that was a mistake, delete this claim, and run `cairn global adopt {name} --force` in that cluster",
            age.as_secs()
        );
        context.kube.on_claim(&reference, Event::warning("BackupTakenOver", message));
    }
    let recorded = labels.get(CAPACITY_LABEL).map(|storage| Storage { storage: storage.clone() });
    let capacity = room::restored_capacity(&claim.spec.resources.requests, recorded, newest.size);
    Ok((name, Some(Earlier { version: newest.version, capacity })))
}

/// Chooses the history of the last claim with this name, or a new one if that volume has moved to another claim.
async fn choose_name(context: &Context<'_>, claim: &ObjectRef) -> Result<Resolved, Report> {
    let alias = names::parse(&names::lasting_segment_of(&claim.namespace, &claim.name))?;
    let resolved = resolve(context, &alias).await?;
    let (volumes, _) = context.api.list("", &[], |volume: &Volume| volume.segment().is_some()).await?;
    let former = volumes
        .iter()
        .filter(|it| it.is_followed_by_backup() && it.released_claim().is_some_and(|it| is_namesake(it, claim)));
    if let Some(last) = former.max_by_key(|volume| volume.status.phase_since()) {
        aliases::check_recorded(context, last, &volumes).await?;
    }
    if let Some(resolved) = resolved
        && may_continue(context, claim, &volumes, &resolved.name).await?
    {
        return Ok(resolved);
    }
    let message = "the volume of an earlier claim with this name has moved to another claim, and its backup with it";
    context.kube.on_claim(claim, Event::warning("VolumeMoved", message));
    Ok(Resolved { name: names::parse(&claim.segment())?, labels: Labels::new() })
}

async fn resolve(context: &Context<'_>, alias: &Name) -> Result<Option<Resolved>, Error> {
    let resolved = context.cairn.with_timeout(BUCKET_TIMEOUT).send(&ResolveAlias { alias: alias.clone() }).await;
    resolved.map_err(|error| explain(alias, error))
}

/// Returns `false` if a volume of this cluster has taken the data to another claim. The bucket may not know that yet.
async fn may_continue(context: &Context<'_>, claim: &ObjectRef, all: &[Volume], name: &Name) -> Result<bool, Report> {
    let same = || all.iter().filter(|volume| volume.segment() == Some(name.as_str()));
    let last_change = same().map(|volume| volume.status.phase_since()).max().flatten();
    // A successor has continued the data of a volume that was released earlier.
    for volume in same().filter(|it| it.released_claim().is_none() || it.status.phase_since() == last_change) {
        let waits = |why: &str, hint: &str| {
            Report::invalid(format!("volume {} has the data of {name}, and {why}", volume.metadata.name), hint)
        };
        match standing(volume, claim) {
            Standing::Free => {}
            Standing::Moved => return Ok(false),
            Standing::Moving => return Err(waits("is about to be bound again", "bind it to a claim, or delete it")),
            Standing::InDoubt => {
                return Err(waits(
                    "was last bound to another claim",
                    "delete it if it is left over, or choose another name",
                ));
            }
            Standing::Lent => {
                return Err(waits("is bound to another claim", "wait until that is deleted, or choose another name"));
            }
        }
        if let Some(copy) = pending_copies::find_begun(context.api, volume).await? {
            return Err(waits(&format!("{copy} must get it first"), "see the events of that copy, or delete it"));
        }
    }
    Ok(true)
}

/// The relation of a new claim to an existing volume that has the name which the claim would continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    /// The claim may continue the data.
    Free,
    /// The data belongs to a claim of another name.
    Moved,
    /// An operator has freed the volume for another claim.
    Moving,
    /// The volume has moved without a record in the bucket, or it is the predecessor of one that has moved here.
    InDoubt,
    /// A static volume uses the data, but does not take its backup along.
    Lent,
}

fn standing(volume: &Volume, claim: &ObjectRef) -> Standing {
    let is_own = volume.spec.claim_ref.as_ref().is_some_and(|other| other.uid == claim.uid);
    match (volume.bound_claim(), volume.released_claim()) {
        _ if is_own => Standing::Free,
        (Some(other), _) if volume.is_followed_by_backup() && !is_namesake(other, claim) => Standing::Moved,
        (Some(_), _) => Standing::Lent,
        (_, Some(other)) if volume.is_followed_by_backup() && !is_namesake(other, claim) => Standing::InDoubt,
        (None, None) if volume.is_followed_by_backup() => Standing::Moving,
        (None, _) => Standing::Free,
    }
}

fn is_namesake(one: &ObjectRef, other: &ObjectRef) -> bool {
    one.namespace == other.namespace && one.name == other.name
}

/// Pins the version that a `dataSource` is about to replace, and warns. The annotation may have been left in a manifest.
pub(super) async fn keep_replaced(
    context: &Context<'_>,
    claim: &ObjectRef,
    name: &Name,
    version: Version,
) -> Result<(), Error> {
    let cairn = context.cairn;
    let node = cairn.hello().await?.node;
    let send = async |report| {
        let (request, wait) = (cairn.new_request(), cairn.wait_in_all());
        cairn.send(&SendReport { request, name: name.clone(), node: node.clone(), report, wait }).await
    };
    // A first report makes the name an application, which must not count as one that runs nowhere.
    send(AgentReport::Left).await?;
    // Safety pins need a finished upgrade.
    if !send(AgentReport::Safeguard(version, Cause::GivenFiles)).await? {
        send(AgentReport::Pin(version)).await?;
    }
    let message = format!(
        "the dataSource replaces version {version} of an earlier claim, as {SOURCE_ANNOTATION}=use demands; remove that \
         annotation from your manifests. To undo this, run `cairn rollback {name} --version {version}` while \
         `cairn history` shows its safety pin, which lasts at most seven days"
    );
    context.kube.on_claim(claim, Event::warning("DataReplaced", message));
    Ok(())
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::names::DRIVER;

    #[test]
    fn claim_continues_only_a_volume_that_has_not_left_its_name() {
        let claim = ObjectRef { namespace: "shop".into(), name: "db".into(), uid: "new".into() };
        for (is_static, phase, [namespace, name, uid], expected) in [
            (false, "Released", ["shop", "db", "old"], Standing::Free),
            (false, "Pending", ["shop", "db", "new"], Standing::Free),
            (false, "Bound", ["shop", "db", "old"], Standing::Lent),
            (false, "Bound", ["other", "db", "old"], Standing::Moved),
            (false, "Released", ["shop", "other", "old"], Standing::InDoubt),
            (false, "Released", ["shop", "db", ""], Standing::Moving),
            (false, "Available", ["other", "db", ""], Standing::Moving),
            (true, "Bound", ["other", "db", "old"], Standing::Lent),
            (true, "Released", ["other", "db", "old"], Standing::Free),
        ] {
            let parameters = if is_static { json!({}) } else { json!({ "restore": "auto" }) };
            let volume = json!({
                "metadata": {},
                "spec": {
                    "csi": { "driver": DRIVER, "volumeAttributes": parameters },
                    "claimRef": { "namespace": namespace, "name": name, "uid": uid },
                },
                "status": { "phase": phase },
            });
            let found = standing(&serde_json::from_value(volume).unwrap(), &claim);
            assert_eq!(found, expected, "{is_static} {phase} {namespace}/{name} {uid}");
        }
    }
}
