//! The agent's requests about older versions: it retains, pins and reviews them, and goes back to one.

use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_requests::load::LoadOptions;
use cairn_store::application::{OwnerReport, Report};
use cairn_store::safety::Cause;
use cairn_store::segment::{Epoch, Version};
use tokio::time::sleep;

use super::agent::Agent;
use super::branch;
use super::name::output;
use crate::host::Host;
use crate::machine::{Event, History, Kept, Origin, Pin, Print, Topic, Unsaved};

/// Delays after a failed change of the retention.
const RETAIN_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(10));

/// Fetches the name's versions and failures.
pub(super) async fn review<H: Host>(agent: &Agent<'_, H>) -> Event {
    let history = async {
        let shown = agent.client.show(agent.name()).await?;
        let steered = agent.client.steering(agent.name()).await?;
        let versions = shown.versions.iter().map(|detail| Kept {
            version: detail.version,
            created: detail.created,
            origin: steered.labels.get(&detail.version).map(Origin::of).unwrap_or_default(),
            pin: match (detail.pinned, steered.agent_pins.contains(&detail.version)) {
                (false, _) => Pin::None,
                (true, false) => Pin::User,
                (true, true) => Pin::Agent,
            },
        });
        let situation = agent.situation(false).await?;
        Ok::<_, Fault>(History { versions: versions.collect(), situation, is_obstructed: agent.host.is_obstructed() })
    };
    history.await.map_or_else(Event::Failed, Event::Reviewed)
}

/// Loads this `older` version, or else the newest, to the path. A state that no version has is moved aside.
pub(super) async fn go_back<H: Host>(agent: &Agent<'_, H>, epoch: Epoch, older: Option<Version>) -> Event {
    if let Some(version) = older
        && let Err(error) = agent.report(&agent.client, Report::Owner(epoch, OwnerReport::FellBack(version))).await
    {
        let text = format!("the command keeps its state, because the cluster has refused the step back: {error}");
        agent.say(Topic::Waiting, Some(epoch), None, text);
        return Event::WentBack(None);
    }
    replace(agent, older).await.map_or_else(Event::Failed, |loaded| Event::WentBack(Some(loaded)))
}

async fn replace<H: Host>(agent: &Agent<'_, H>, older: Option<Version>) -> Result<(Version, Print), Fault> {
    agent.host.check_uncovered()?;
    let saved = agent.mark().and_then(|mark| mark.left);
    let aside = if agent.host.print().await.zip(saved).is_some_and(|(now, saved)| now.content == saved.content) {
        agent.host.give_up_saved()?;
        None
    } else {
        agent.host.put_aside(false)?
    };
    let options = LoadOptions {
        version: older,
        output: Some(output(agent)),
        request: agent.client.new_request(),
        ..LoadOptions::new(agent.name().clone())
    };
    let loaded = agent.host.load(&agent.client, options).await?;
    let print = agent.host.print().await.ok_or_else(|| FileFault::other("the loaded state is gone"))?;
    agent.set_digest(Some(print), Some(loaded.digest));
    let version = loaded.version;
    let put = aside.map(|aside| format!("; its last state was moved to {}", aside.display())).unwrap_or_default();
    let step = match older {
        Some(_) => {
            format!("rolling back to version {version}{put}; the newer version stays pinned: see `cairn history`")
        }
        None => format!("starting it from the newest version, {version}{put}"),
    };
    agent.say(Topic::Replaced, Some(loaded.epoch), Some(version), format!("the command keeps failing: {step}"));
    Ok((version, print))
}

/// Pins a version unless it is already pinned. The state machine knows whether an existing pin is its own, from a
/// request whose reply was lost.
pub(super) async fn pin<H: Host>(agent: &Agent<'_, H>, version: Version) -> Event {
    let (client, name) = (agent.committer(), agent.name());
    let pinned = async {
        // Retention may have deleted the version.
        let shown = client.show(name).await?;
        let is_needed = shown.versions.iter().any(|detail| detail.version == version && !detail.pinned);
        if is_needed && !agent.report(&client, Report::Pin(version)).await? {
            client.pin(client.new_request(), name, version).await?;
        }
        Ok::<_, Error>(is_needed)
    };
    match pinned.await {
        Ok(own) => Event::Pinned(version, own),
        Err(error) => Event::NotPinned(error.into()),
    }
}

/// Removes a pin.
pub(super) async fn unpin<H: Host>(agent: &Agent<'_, H>, version: Version) -> Event {
    let client = agent.committer();
    let unpinned = match agent.report(&client, Report::Unpin(version)).await {
        Ok(false) => client.unpin(client.new_request(), agent.name(), Some(version)).await,
        reported => reported.map(drop),
    };
    match unpinned {
        Ok(()) => Event::Unpinned(version),
        // The version was deleted, and its pin with it.
        Err(error) if error.code == Code::NotFound => Event::Unpinned(version),
        Err(error) => Event::NotPinned(error.into()),
    }
}

/// Gives the newest version a safety pin.
pub(super) async fn safeguard<H: Host>(agent: &Agent<'_, H>, version: Version, cause: Cause) -> Event {
    if cause == Cause::Changed {
        let state = agent.config.settings.state.display();
        tracing::warn!(
            "{state} was changed during a stop, or --exclude has changed; a rollback to version {version} undoes that"
        );
    }
    // The mark already shows a crash, and a second one must not make the descent unknown.
    if cause != Cause::Crashed {
        branch::on_safeguard(agent).await;
    }
    match agent.report(&agent.committer(), Report::Safeguard(version, cause)).await {
        Ok(is_set) => Event::Safeguarded(is_set),
        // A node of 0.3.0 or 0.4.0 cannot parse this report. Another process may also have saved a version.
        Err(error) if matches!(error.code, Code::Invalid | Code::Conflict | Code::NotFound | Code::Denied) => {
            Event::Safeguarded(false)
        }
        Err(error) => Event::NotPinned(Error { retryable: true, ..error }.into()),
    }
}

/// Returns the error of a save that has failed for lack of local space.
pub(super) fn lack_of_room(event: &Event) -> Option<&FileFault> {
    let (Event::NotSaved(unsaved) | Event::Synced(Err(unsaved))) = event else { return None };
    let (Unsaved::Failed(Fault::File(fault)) | Unsaved::NotCopied(Fault::File(fault))) = unsaved else { return None };
    fault.is_disk_full().then_some(fault)
}

/// Gives the name the retention of the agent's flags. Retries until the ownership ends.
pub(super) async fn retain<H: Host>(agent: &Agent<'_, H>) {
    let mut backoff = RETAIN_BACKOFF;
    while let Err(error) = agent.anywhere.change_retention(agent.name(), agent.config.terms.retention).await {
        if error.code != Code::Unavailable {
            return tracing::warn!("cannot set the retention: {error}; run `cairn retain`");
        }
        sleep(backoff.next_delay()).await;
    }
}
