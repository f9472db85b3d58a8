//! The agent's requests for its name: look it up, load its versions, claim it and release it.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use cairn_client::agent::machine::{Event, Found, Held, Here, Mark, Origin, Print, Seen, Topic};
use cairn_client::files::{replaced, sqlite, tree};
use cairn_client::protocol::api::Code;
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_client::protocol::lease::{Moment, RENEWALS, Term};
use cairn_client::protocol::request_id;
use cairn_client::requests::claim::ClaimOptions;
use cairn_client::requests::deliver::Output;
use cairn_client::requests::load::LoadOptions;
use cairn_client::requests::standby::{Standby, Standing};
use cairn_store::digest::Digest;
use cairn_store::segment::{Epoch, Kind, Version};
use cairn_store::steering::Labels;
use tokio::sync::Mutex;

use super::capture::copy::sidecars;
use super::capture::side_file;
use super::driver::{Agent, RELEASE_MAX};
use super::renewal::Keeper;

/// Shortest time-out of a renewal. The cluster remembers the reply a little longer (R6).
const RENEWAL_MIN: Duration = Duration::from_millis(200);

/// Tracks the agent's name in the cluster.
pub(super) struct NameWork {
    standby: Mutex<Standby>,
}

/// The result of a request, with the lease keeper if it was a successful claim with a lease.
pub(super) struct Claim {
    pub(super) event: Event,
    pub(super) keeper: Option<Keeper>,
}

impl NameWork {
    pub(super) fn new(agent: &Agent) -> Self {
        Self { standby: Mutex::new(Standby::new(agent.client.clone(), agent.job.name.clone(), None)) }
    }

    /// Looks up the name. With `wait`, first waits for it to change. With `path`, also classifies the local state.
    pub(super) async fn look(&self, agent: &Agent, wait: bool, path: bool) -> Event {
        let mut standby = self.standby.lock().await;
        let looked = async {
            if wait {
                standby.changed().await?;
            }
            standby.look().await?;
            Ok::<_, Fault>(())
        };
        if let Err(fault) = looked.await {
            return Event::Failed(fault);
        }
        let seen = standby.known().map(|known| seen(agent, known, standby.pins().clone()));
        let here = if path { classify(agent, standby.known(), seen.as_ref()).await.0 } else { Here::Nothing };
        Event::Seen(seen, here)
    }

    /// Loads the newest version onto this node and, with `to_path`, writes it to the state path.
    pub(super) async fn receive(&self, agent: &Agent, to_path: bool) -> Event {
        let mut standby = self.standby.lock().await;
        match receive(agent, &mut standby, to_path).await {
            Ok(event) => event,
            Err(fault) => Event::Failed(fault),
        }
    }

    /// Returns the digest of `version`, if that is the newest version.
    pub(super) async fn digest_of(&self, version: Option<Version>) -> Option<Digest> {
        self.standby.lock().await.known().filter(|known| known.head == version)?.digest
    }

    /// Returns the segment's labels.
    pub(super) async fn labels(&self) -> Labels {
        self.standby.lock().await.labels().clone()
    }

    /// Forgets which version is at the state path, because the command may now modify it.
    pub(super) async fn set_used(&self) {
        self.standby.lock().await.set_applied(None);
    }
}

async fn receive(agent: &Agent, standby: &mut Standby, to_path: bool) -> Result<Event, Fault> {
    standby.set_output(to_path.then(|| agent.state.output()));
    let Some(known) = standby.known().cloned() else {
        return Ok(Event::Received { version: None, digest: None, print: None });
    };
    if !to_path {
        standby.bring().await?;
        let version = standby.known().and_then(|known| known.received);
        return Ok(Event::Received { version, digest: None, print: None });
    }
    let seen = seen(agent, &known, BTreeSet::new());
    let mut applied = known.applied;
    if known.head.is_some() {
        let (here, print) = classify(agent, Some(&known), Some(&seen)).await;
        // A new version of a file may differ only in its attributes, which the digest does not cover.
        let is_older_file = known.kind == Kind::File && applied.is_some() && applied != known.head;
        let here = if here == Here::Newest && is_older_file { Here::Copy } else { here };
        applied = if here == Here::Newest { known.head } else { None };
        if applied != known.applied {
            standby.set_applied(applied);
        }
        if here != Here::Newest {
            if here == Here::Copy && print.zip(agent.mark()).is_some_and(|(print, mark)| mark.is_saved(print, &seen))
            {
                give_up_saved(agent, standby)?;
            }
            put_aside(agent, here, known.head)?;
            if known.kind == Kind::File {
                put_logs_aside(agent, known.head)?;
            }
            replaced::make_room(agent.state.path(), known.size.unwrap_or_default())?;
        } else if known.received.is_some() {
            let version = known.head;
            return Ok(Event::Received { version, digest: known.digest, print });
        }
    }
    standby.bring().await?;
    let Some(now) = standby.known().cloned() else {
        return Ok(Event::Received { version: None, digest: None, print: None });
    };
    let print = agent.state.look().await;
    if now.applied.is_some() {
        agent.state.set_known(print, now.digest);
        if now.applied != applied {
            let message =
                format!("version {} is at {}", now.applied.unwrap_or_default(), agent.state.path().display());
            agent.notes.say(Topic::Applied, Some(now.epoch), now.applied, &message);
        }
    }
    Ok(Event::Received { version: now.applied, digest: now.digest.filter(|_| now.applied.is_some()), print })
}

/// Lets a version replace the saved last state of a command without leaving a copy of it. A directory with excluded
/// entries is still kept, because no version has them.
fn give_up_saved(agent: &Agent, standby: &Standby) -> Result<(), FileFault> {
    let path = agent.state.path();
    if agent.state.kind() == Some(Kind::Tree) {
        if !agent.state.has_excluded() {
            standby.set_saved(path);
        }
    } else if !sidecars(path).is_empty() {
        // A load would move the side files of a database aside. The database goes first: it is useless without them.
        let files = sqlite::sidecars(path).into_iter().filter(|file| file.exists()).collect::<Vec<_>>();
        for file in files.first().map(|_| path.to_owned()).iter().chain(&files) {
            fs::remove_file(file).map_err(|error| FileFault::new("remove", file, &error))?;
        }
    }
    Ok(())
}

/// Moves the local state aside, unless it is a copy of a version.
fn put_aside(agent: &Agent, here: Here, head: Option<Version>) -> Result<(), Fault> {
    let path = agent.state.path();
    let moved = match here {
        Here::Nothing | Here::Newest | Here::Copy => return Ok(()),
        Here::Foreign => replaced::keep_aside(path)?,
        Here::Ours { .. } | Here::Outdated => replaced::put_aside(path)?,
    };
    if let Some(aside) = moved {
        let (path, aside) = (path.display(), aside.display());
        let message =
            format!("the state at {path} has been superseded, and may have unsaved changes: moved it to {aside}");
        agent.notes.say(Topic::Replaced, None, head, &message);
    }
    Ok(())
}

/// Moves the unsaved logs of a single file aside, so that the command does not replay them onto another version.
fn put_logs_aside(agent: &Agent, head: Option<Version>) -> Result<(), FileFault> {
    for log in side_file::logs_of(agent.state.path()) {
        if let Some(aside) = replaced::put_aside(&log)? {
            let message = format!("{} belongs to an older state: moved it to {}", log.display(), aside.display());
            agent.notes.say(Topic::Replaced, None, head, &message);
        }
    }
    Ok(())
}

/// Classifies the local state by comparing it with its marker and the newest version.
async fn classify(agent: &Agent, known: Option<&Standing>, seen: Option<&Seen>) -> (Here, Option<Print>) {
    let print = if agent.state.is_blank() { None } else { agent.state.look().await };
    let Some(print) = print else { return (Here::Nothing, None) };
    let (mark, newest) = (agent.mark(), known.and_then(|known| known.digest));
    // Hashing a large state is slow, so do it only if the state could match a version.
    let size = known.and_then(|known| known.size);
    let can_be = agent.state.size().is_none_or(|here| Some(here) == size)
        || mark.as_ref().is_some_and(|mark| mark.held == Held::Copy);
    let digest =
        if newest.is_some() && can_be && !agent.state.has_log() { agent.state.digest(print).await } else { None };
    let here = Mark::judge(mark.as_ref(), Found::State { digest, print }, seen, newest);
    // A loaded directory does not pack to the digest of its version if its owners differ from the saved ones.
    let may_be_copy = here == Here::Outdated && mark.is_some_and(|mark| mark.held == Held::Copy);
    (if may_be_copy && is_as_loaded(agent).await { Here::Copy } else { here }, Some(print))
}

async fn is_as_loaded(agent: &Agent) -> bool {
    let path = agent.state.path().to_owned();
    tokio::task::spawn_blocking(move || tree::is_as_loaded(&path)).await.unwrap_or(false)
}

fn seen(agent: &Agent, known: &Standing, pinned: BTreeSet<Version>) -> Seen {
    Seen {
        segment: known.segment,
        epoch: known.epoch,
        ours: known.owner.as_ref() == Some(&agent.home.node),
        owner: known.owner.clone(),
        lease: known.lease,
        head: known.head,
        received: known.received,
        pinned,
    }
}

/// Claims the name and starts renewing the lease.
pub(super) async fn claim(agent: &Agent, if_epoch: Option<Epoch>) -> Claim {
    let name = agent.job.name.clone();
    let options = ClaimOptions {
        lease: agent.job.lease,
        if_epoch,
        create: if_epoch.is_none().then(|| agent.state.kind().unwrap_or(Kind::File)),
        request: request_id::new_id(),
        name: name.clone(),
    };
    // Count the term from before the request is sent (R5).
    let asked = Moment::now();
    let event = match agent.home.client(agent.job.request_timeout()).claim(options).await {
        Ok(claimed) => {
            let keeper = agent.job.lease.map(|span| {
                let client = agent.home.any((span / RENEWALS).max(RENEWAL_MIN));
                Keeper::start(client, name, claimed.epoch, Term::new(asked, span))
            });
            let shown = if if_epoch.is_none() { agent.client.show(&agent.job.name).await.ok() } else { None };
            let registered = shown.filter(|shown| shown.summary.epoch == claimed.epoch).map(|shown| shown.segment);
            return Claim { event: Event::Claimed { registered, epoch: claimed.epoch, head: claimed.head }, keeper };
        }
        Err(error) if matches!(error.code, Code::Conflict | Code::NotFound) => Event::Refused(error.into()),
        Err(error) => Event::Failed(error.into()),
    };
    Claim { event, keeper: None }
}

/// Moves the failing command's state aside, and loads an older version to the state path.
pub(super) async fn go_back(agent: &Agent, below: Option<Version>) -> Event {
    match bring_older(agent, below).await {
        Ok(found) => Event::WentBack(found),
        Err(fault) => Event::Failed(fault),
    }
}

async fn bring_older(agent: &Agent, below: Option<Version>) -> Result<Option<(Version, Print)>, Fault> {
    let shown = agent.client.show(&agent.job.name).await?;
    let labels = agent.client.steering(&agent.job.name).await?.labels;
    let origin = |version| labels.get(&version).map(Origin::of).unwrap_or_default();
    let versions: Vec<_> = shown.versions.iter().map(|detail| (detail.version, origin(detail.version))).collect();
    let Some(version) = Origin::fallback(&versions, below) else { return Ok(None) };
    // Move the state aside instead of deleting it, in case the load fails.
    let (path, epoch) = (agent.state.path(), Some(shown.summary.epoch));
    let aside = replaced::put_aside(path)?;
    let output = Some(Output::File { path: path.into(), force: true, link: false });
    let options = LoadOptions { version: Some(version), output, ..LoadOptions::new(agent.job.name.clone()) };
    let loaded = agent.client.load(options).await?;
    let print = agent.state.look().await;
    let digest: Digest = loaded.digest;
    agent.state.set_known(print, Some(digest));
    let put = aside.map(|aside| format!("; its last state was moved to {}", aside.display())).unwrap_or_default();
    let pinned = if below.is_some() { "; the newer version stays pinned: see `cairn history`" } else { "" };
    let message = format!("the command keeps failing: rolling back to version {version}{put}{pinned}");
    agent.notes.say(Topic::Replaced, epoch, Some(version), &message);
    Ok(print.map(|print| (version, print)))
}

/// Releases the name, so that other nodes need not wait for the lease to expire.
pub(super) async fn release(agent: &Agent, epoch: Epoch) -> Event {
    let client = agent.home.any(RELEASE_MAX);
    let released = client.release(request_id::new_id(), &agent.job.name, epoch).await;
    Event::Released(released.map_err(Fault::from))
}

/// Pins a version unless it is already pinned. The state machine knows whether an existing pin is its own, from a
/// request whose reply was lost.
pub(super) async fn pin(agent: &Agent, version: Version) -> Event {
    let pinned = async {
        let shown = agent.client.show(&agent.job.name).await?;
        match shown.versions.iter().find(|detail| detail.version == version) {
            Some(detail) if !detail.pinned => {
                agent.client.pin(request_id::new_id(), &agent.job.name, version).await.map(|()| true)
            }
            // Retention has deleted the version, or it is already pinned.
            _ => Ok(false),
        }
    };
    match pinned.await {
        Ok(own) => Event::Pinned(version, own),
        Err(error) => Event::NotPinned(error.into()),
    }
}

/// Removes a pin.
pub(super) async fn unpin(agent: &Agent, version: Version) -> Event {
    match agent.client.unpin(request_id::new_id(), &agent.job.name, Some(version)).await {
        Ok(()) => Event::Unpinned(version),
        // The version was deleted, and its pin with it.
        Err(error) if error.code == Code::NotFound => Event::Unpinned(version),
        Err(error) => Event::NotPinned(error.into()),
    }
}
