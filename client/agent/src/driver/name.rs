//! The agent's requests for its name: look it up, load its versions, claim it and release it.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::agent::{FormerOwner, is_synced_in};
use cairn_client_protocol::api::{Claimed, Code, Error, SegmentDetail};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::lease::Term;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::standby::{Standby, Standing};
use cairn_store::application::Report;
use cairn_store::digest::Digest;
use cairn_store::segment::{Epoch, Kind, Version};
use cairn_store::steering::Labels;
use tokio::sync::Mutex;

use super::agent::Agent;
use super::evidence::{examine, head_of};
use super::renewal::Keeper;
use super::{branch, rivals};
use crate::host::{Clock, Host};
use crate::machine::{Circumstances, Event, Head, Here, Print, Seen, Topic};

/// Time-out for releasing the name.
const RELEASE_MAX: Duration = Duration::from_secs(30);

/// Follows the agent's name in the cluster.
pub(super) struct Follower<'a, H> {
    agent: &'a Agent<'a, H>,
    standby: Mutex<Standby>,
}

/// The result of a request, with the lease keeper if it was a successful claim with a lease.
pub(super) struct Claim {
    pub(super) event: Event,
    pub(super) keeper: Option<Keeper>,
}

impl<'a, H: Host> Follower<'a, H> {
    pub(super) fn new(agent: &'a Agent<'a, H>) -> Self {
        Self { agent, standby: Mutex::new(Standby::new(agent.client.clone(), agent.name().clone(), None)) }
    }

    /// Looks up the name. With `wait`, first waits for it to change. With `start`, also decides about the local state.
    pub(super) async fn look(&self, wait: bool, start: Option<Circumstances>) -> Event {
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
        let mut seen = standby.known().map(|known| Seen {
            is_synced: is_synced_in(standby.labels(), known.epoch),
            ..seen(self.agent, known, standby.pins().clone())
        });
        let here = match start {
            Some(start) => examine(self.agent, &standby, seen.as_ref(), start).await.0,
            None => Here::Nothing,
        };
        let may_take_over = start.is_some() && !self.agent.config.settings.managed;
        if let Some(expired @ Seen { owner: Some(_), ours: false, lease: None, .. }) = &mut seen
            && may_take_over
        {
            match self.agent.former_owner().await {
                Ok(former_owner) => expired.former_owner = former_owner,
                Err(error) => return Event::Failed(error.into()),
            }
        }
        if let Some(free @ Seen { ours: false, lease: None, .. }) = &mut seen
            && may_take_over
            && self.agent.config.settings.standby
            && (free.owner.is_some() || self.agent.move_ordered_in.get() != Some(free.epoch))
        {
            free.is_outranked = rivals::is_outranked(self.agent).await;
        }
        Event::Seen(seen, here)
    }

    /// Loads the newest version onto this node and, with `to_path`, writes it to the state path. The caller knows of
    /// version `head`.
    pub(super) async fn receive(&self, to_path: bool, head: Option<Version>) -> Event {
        let mut standby = self.standby.lock().await;
        // The previous owner may have saved between the last look and the claim.
        if standby.known().and_then(|known| known.head) < head
            && let Err(fault) = standby.look().await
        {
            return Event::Failed(fault);
        }
        receive(self.agent, &mut standby, to_path).await.unwrap_or_else(Event::Failed)
    }

    /// Updates the ancestry of the files after a claim or a load.
    pub(super) async fn record_ancestry(&self, reply: &Event) {
        let standby = self.standby.lock().await;
        let known = standby.known().map(|known| known.segment);
        match *reply {
            Event::Claimed { registered, .. } => {
                if let Some(segment) = registered.or(known) {
                    branch::on_claim(self.agent, segment, head_of(&standby));
                }
            }
            Event::Received { version: Some(version), digest: Some(digest), .. } => {
                if let Some(newest) = head_of(&standby) {
                    branch::on_load(self.agent, &Head { version, digest, ..newest });
                }
            }
            Event::WentBack(Some((version, _))) => {
                branch::on_going_back(self.agent, head_of(&standby).is_none_or(|head| version < head.version));
            }
            _ => {}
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

pub(super) fn output<H>(agent: &Agent<'_, H>) -> Output {
    Output::File { path: agent.config.settings.state.clone(), force: true, link: false }
}

async fn receive<H: Host>(agent: &Agent<'_, H>, standby: &mut Standby, to_path: bool) -> Result<Event, Fault> {
    standby.set_output(to_path.then(|| output(agent)));
    let Some(known) = standby.known().cloned() else {
        return Ok(Event::Received { version: None, digest: None, print: None });
    };
    if !to_path {
        standby.bring_with(|options| agent.host.load(&agent.client, options)).await?;
        let version = standby.known().and_then(|known| known.received);
        return Ok(Event::Received { version, digest: None, print: None });
    }
    agent.host.check_uncovered()?;
    let seen = seen(agent, &known, BTreeSet::new());
    // A file with the version's digest may still have another mode. The first save then compares the two.
    let proven = |print: Print| {
        let is_untouched = agent.delivered.get() == Some(print.content)
            || agent.mark().is_some_and(|mark| mark.is_saved(print, &seen));
        Print { sure: print.sure && (known.kind == Kind::Tree || is_untouched), ..print }
    };
    let mut applied = known.applied;
    if known.head.is_some() {
        let (here, print) = examine(agent, standby, Some(&seen), Circumstances::default()).await;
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
                agent.host.give_up_saved()?;
            }
            // A patch would keep a change that leaves the state a copy, such as a new owner or hard link.
            agent.check_delivered(print).await;
            make_way(agent, here, &known)?;
        } else if known.is_fresh() {
            return Ok(Event::Received { version: known.head, digest: known.digest, print: print.map(proven) });
        }
    }
    standby.bring_with(|options| agent.host.load(&agent.client, options)).await?;
    let Some(now) = standby.known().cloned() else {
        return Ok(Event::Received { version: None, digest: None, print: None });
    };
    let print = agent.host.print().await;
    // A load that has left the path alone may have brought a newer version to the node.
    let digest = if now.applied == now.head { now.digest } else { known.digest };
    if let Some(version) = now.applied {
        agent.set_digest(print, digest);
        if now.applied != applied {
            agent.delivered.set(print.map(|print| print.content));
            let message = format!("version {version} is at {}", agent.config.settings.state.display());
            agent.say(Topic::Applied, Some(now.epoch), now.applied, message);
        }
    }
    Ok(Event::Received {
        version: now.applied,
        digest: digest.filter(|_| now.applied.is_some()),
        print: print.map(proven),
    })
}

/// Prepares the path for the newest version: moves the local state aside, unless it is a copy of a version.
fn make_way<H: Host>(agent: &Agent<'_, H>, here: Here, known: &Standing) -> Result<(), Fault> {
    let moved = match here {
        Here::Nothing | Here::Newest | Here::Copy => None,
        Here::Refused(_) => return Err(FileFault::other("the path has changed during the load").into()),
        Here::Foreign | Here::Ours { .. } | Here::Outdated => agent.host.put_aside(here == Here::Foreign)?,
    };
    if let Some(aside) = moved {
        let (path, aside) = (agent.config.settings.state.display(), aside.display());
        let message = format!(
            "the state at {path} does not continue the newest version, and may have unsaved changes: moved it to {aside}"
        );
        agent.say(Topic::Replaced, None, known.head, message);
    }
    // The command must not replay a log onto another version.
    let logs = if known.kind == Kind::File { agent.host.put_logs_aside()? } else { Vec::new() };
    for (log, aside) in logs {
        let message = format!("{} belongs to an older state: moved it to {}", log.display(), aside.display());
        agent.say(Topic::Replaced, None, known.head, message);
    }
    agent.host.make_room(known.size.unwrap_or_default())
}

fn seen<H: Host>(agent: &Agent<'_, H>, known: &Standing, pinned: BTreeSet<Version>) -> Seen {
    Seen {
        segment: known.segment,
        epoch: known.epoch,
        ours: known.owner.as_ref() == Some(agent.host.node()),
        owner: known.owner.clone(),
        lease: known.lease,
        former_owner: FormerOwner::Gone,
        is_outranked: false,
        is_synced: false,
        head: known.head,
        received: known.received,
        pinned,
    }
}

/// Claims the name and starts renewing the lease. Without `if_epoch`, the last look has not found the name.
pub(super) async fn claim<H: Host>(follower: &Follower<'_, H>, if_epoch: Option<Epoch>) -> Claim {
    let has_version = head_of(&*follower.standby.lock().await).is_some();
    try_claim(follower.agent, if_epoch, has_version).await.unwrap_or_else(|fault| {
        let is_refused =
            matches!(&fault, Fault::Request(error) if matches!(error.code, Code::Conflict | Code::NotFound));
        Claim { event: if is_refused { Event::Refused(fault) } else { Event::Failed(fault) }, keeper: None }
    })
}

async fn try_claim<H: Host>(
    agent: &Agent<'_, H>,
    if_epoch: Option<Epoch>,
    has_version: bool,
) -> Result<Claim, Fault> {
    let client = agent.host.local_client(agent.client.timeout());
    let (registered, epoch) = match if_epoch {
        Some(epoch) => (None, epoch),
        None => register(agent, &client).await.map(|new| (Some(new.segment), new.summary.epoch))?,
    };
    agent.host.check_claim().await?;
    if !has_version && !agent.host.is_blank() && !agent.host.is_bare() {
        reserve_for_files(agent, &client).await?;
    }
    // Count the term from before the request is sent (R5).
    let asked = agent.host.clock().now();
    let Claimed { epoch, head, .. } = client.claim(claim_options(agent, epoch)).await?;
    let keeper = agent.config.lease.map(|span| Keeper::start(agent, epoch, Term::new(asked, span)));
    Ok(Claim { event: Event::Claimed { registered, epoch, head }, keeper })
}

/// Keeps agents without a state from claiming the name, even if the first save of these files fails (R28).
async fn reserve_for_files<H: Host>(agent: &Agent<'_, H>, client: &Client) -> Result<(), Error> {
    match agent.report(client, Report::HasFiles).await {
        // A node of 0.3.0 or 0.4.0 cannot parse this report.
        Err(error) if error.code != Code::Invalid => Err(error),
        _ => Ok(()),
    }
}

/// Registers the name, so that its claim has an epoch to compare (R3). Fails if another node was faster.
async fn register<H: Host>(agent: &Agent<'_, H>, client: &Client) -> Result<SegmentDetail, Error> {
    let name = agent.name();
    let create = Some(agent.host.kind().unwrap_or(Kind::File));
    // No name has epoch 0, so a node of any release registers the name and then refuses this claim.
    let refusal = match client.claim(ClaimOptions { create, ..claim_options(agent, Epoch(0)) }).await {
        Err(error) if error.code != Code::Conflict => return Err(error),
        reply => reply.err(),
    };
    match client.show(name).await {
        Ok(shown) if shown.summary.owner.as_ref() == Some(agent.host.node()) => Ok(shown),
        Ok(_) => {
            Err(Error::new(Code::Conflict, format!("{name} has just been imported, or registered by another node")))
        }
        // The node has refused the registration itself.
        Err(error) if error.code == Code::NotFound => Err(refusal.unwrap_or(error)),
        Err(error) => Err(error),
    }
}

fn claim_options<H: Host>(agent: &Agent<'_, H>, epoch: Epoch) -> ClaimOptions {
    ClaimOptions {
        name: agent.name().clone(),
        lease: agent.config.lease,
        if_epoch: Some(epoch),
        create: None,
        request: agent.client.new_request(),
    }
}

/// Releases the name, so that other nodes need not wait for the lease to expire.
pub(super) async fn release<H: Host>(agent: &Agent<'_, H>, epoch: Epoch) -> Event {
    let client = agent.host.any_client(RELEASE_MAX);
    let released = client.release(client.new_request(), agent.name(), epoch).await;
    Event::Released(released.map_err(Fault::from))
}
