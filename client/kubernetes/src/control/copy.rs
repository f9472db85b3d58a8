//! Copies a volume or a snapshot to another name. Snapshots, restores and clones are all such copies.
//!
//! The copy is an empty patch with the source as its base. The holders share the bytes, and either name can be removed.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use cairn_client_protocol::api::file::Base;
use cairn_client_protocol::api::history::TakeOptions;
use cairn_client_protocol::api::{Code, Error, NodeState, Saved, VersionDetail};
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{self, InMemory, SaveOptions};
use cairn_client_terminal::report::Report;
use cairn_store::archive::Policy;
use cairn_store::disk::empty_patch_file;
use cairn_store::name::Name;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::context::{Context, PASS_INTERVAL};
use crate::agent::NEW_VOLUME_MODE;
use crate::agent::head_start::is_application;
use crate::agent::spec::REPLICAS_DEFAULT;
use crate::names::{self, COPY_LABEL, SAVE_DONE_ANNOTATION, SAVE_WANTED_ANNOTATION, SIZE_LABEL};
use crate::objects::Volume;
use crate::sharing;

/// Longest wait for the source's host to save it.
const SAVE_TIMEOUT: Duration = Duration::from_secs(600);
/// Longest time without progress in a copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum Source {
    /// A volume, with all writes up to now.
    Volume(Box<Volume>),
    Snapshot(Name),
}

pub(super) struct Target<'a> {
    pub(super) name: &'a Name,
    /// The object that needs the copy.
    pub(super) uid: &'a str,
    /// `None`: two, or fewer while a node is down.
    pub(super) replicas: Option<u8>,
    pub(super) archive: Option<Policy>,
    /// The size that a claim needs to restore the copy, in bytes.
    pub(super) size: Option<u64>,
}

/// Makes the source the target's newest version. After one success it does nothing, and needs no source.
pub(super) async fn once(
    context: &Context<'_>,
    source: impl Future<Output = Result<Source, Report>>,
    target: Target<'_>,
) -> Result<(), Report> {
    let before = context.find(target.name).await?;
    if before.as_ref().and_then(|before| before.labels.get(COPY_LABEL)).is_some_and(|uid| uid == target.uid) {
        return Ok(());
    }
    let size = target.size.map(|size| (SIZE_LABEL.into(), size.to_string()));
    let options = SaveOptions {
        replicas: target.replicas.unwrap_or(REPLICAS_DEFAULT),
        may_degrade: target.replicas.is_none(),
        archive: target.archive,
        labels: [(COPY_LABEL.into(), target.uid.into())].into_iter().chain(size).collect(),
        keep_as_before: true,
        claim: before.is_some(),
        if_version: Some(before.and_then(|before| before.summary.head).unwrap_or_default()),
        ..SaveOptions::new(target.name.clone(), ())
    };
    let saved = match source.await? {
        Source::Snapshot(name) => copy_newest(context, name, options).await?,
        Source::Volume(volume) => copy_volume(context, &volume, options).await?,
    };
    // An owner would pass for a host with unsaved files.
    Ok(context.cairn.release(context.cairn.new_request(), &saved.name, saved.epoch).await?)
}

async fn copy_volume(context: &Context<'_>, volume: &Volume, options: SaveOptions<()>) -> Result<Saved, Report> {
    let name = names::parse(volume.segment().unwrap_or_default())?;
    sharing::check(&volume.metadata.name, name.as_str(), context.volumes.objects().await.values())?;
    let is_new = !volume.is_used() && volume.parameters().is_some_and(|parameters| parameters.may_create);
    if is_new && !has_data(context, &name).await? {
        return save_empty(context.cairn, options).await;
    }
    await_fresh_save(context, &volume.metadata.uid, &name).await?;
    copy_newest(context, name, options).await
}

/// Returns whether a name that looks unused has a version. After a restore of etcd, only the bucket may have it.
pub(super) async fn has_data(context: &Context<'_>, name: &Name) -> Result<bool, Error> {
    if let Some(segment) = context.find(name).await? {
        return Ok(segment.summary.head.is_some());
    }
    let options = TakeOptions { only_import: true, ..TakeOptions::default() };
    let imported = context.cairn.take_history(name, options, None, drop).await;
    imported.map_err(|error| Error { message: format!("{name} may have a backup: {error}"), ..error })?;
    Ok(context.find(name).await?.is_some_and(|segment| segment.summary.head.is_some()))
}

/// Waits until the newest version has all earlier writes.
async fn await_fresh_save(context: &Context<'_>, volume: &str, name: &Name) -> Result<(), Report> {
    let deadline = Instant::now() + SAVE_TIMEOUT;
    let mut requested = None;
    while may_have_unsaved_files(context.cairn, name).await? {
        let volumes = context.volumes.objects().await;
        let Some(volume) = volumes.get(volume).filter(|_| Instant::now() < deadline) else {
            let error = Error::unavailable(format!("the host of {name} has not saved it"));
            return Err(error
                .hint("see the events of its claim; if that host is lost, start a pod on the claim")
                .into());
        };
        let [wanted, done] = [SAVE_WANTED_ANNOTATION, SAVE_DONE_ANNOTATION].map(|key| volume.metadata.counter(key));
        match requested {
            Some(number) if done >= number => break,
            Some(_) => {}
            None => {
                let number = wanted.max(done).saturating_add(1);
                let request = json!({ SAVE_WANTED_ANNOTATION: number.to_string() });
                requested = context.api.annotate(volume, request).await?.then_some(number);
            }
        }
        sleep(PASS_INTERVAL).await;
    }
    Ok(())
}

/// Returns whether an agent owns the name. Its files may be newer even after its lease has expired.
async fn may_have_unsaved_files(cairn: &Client, name: &Name) -> Result<bool, Error> {
    let shown = cairn.show_lagging(name).await?;
    Ok(shown.lease.is_some() || shown.summary.owner.is_some() && is_application(cairn, name).await?)
}

async fn copy_newest(context: &Context<'_>, name: Name, options: SaveOptions<()>) -> Result<Saved, Report> {
    let members = context.members().await?;
    let shown = match context.cairn.show_newest(&name).await {
        Err(error) if error.code == Code::NotFound => None,
        shown => Some(shown?),
    };
    let newest = shown.and_then(|mut it| Some((it.summary.kind, it.versions.pop()?)));
    let Some((kind, VersionDetail { version, size, digest, holders, .. })) = newest else {
        return Err(Report::invalid(format!("the source {name} has no version"), "choose one that `cairn ls` shows"));
    };
    // Any other node would first fetch the whole version.
    let holder = holders.iter().filter_map(|it| members.get(it.node.as_str())).find(|it| it.state == NodeState::Up);
    let client = match holder {
        Some(holder) => context.cairn.with_endpoints(vec![holder.endpoint.clone()], COPY_TIMEOUT),
        None => context.cairn.with_timeout(COPY_TIMEOUT),
    };
    let patch = empty_patch_file(size).map_err(|error| Report::internal(error.to_string()))?;
    let (options, ()) = options.with_source(InMemory { kind, bytes: patch.into(), spool_file: None });
    let base = Some(Base { name, version: Some(version) });
    // All hosts have their spool at one path, so the client would take the holder for this host's node.
    let options = SaveOptions { parent: Some(digest), base, upload: true, ..options };
    Ok(client.save_from_memory(options).await?.saved)
}

/// Saves the state of a volume that no pod has used.
async fn save_empty(cairn: &Client, options: SaveOptions<()>) -> Result<Saved, Report> {
    let failed = || Report::io("cannot create an empty directory");
    let empty = tempfile::tempdir().map_err(failed())?;
    fs::set_permissions(&empty, Permissions::from_mode(NEW_VOLUME_MODE)).map_err(failed())?;
    Ok(cairn.save_version(options.with_source(save::Source::Tree(empty.path().into())).0).await?.saved)
}
