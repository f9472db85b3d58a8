//! State shared by all clients, and the execution of one call from its request to its entry in the history.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use cairn_client_protocol::api::file::{INLINE_BYTES_MAX, Load};
use cairn_client_protocol::api::{
    ClaimRequest, Code, Error, LoadRequest, Loaded, PinRequest, Progress, ReleaseRequest, RemoveRequest, Saved,
    UnpinRequest,
};
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{InMemory, SaveOptions, SaveOutcome};
use cairn_store::attributes::Attributes;
use cairn_store::digest::Digest;
use cairn_store::disk::Ticket;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Standing, Version};
use tokio::time::Instant;

use super::Tally;
use crate::cluster::Cluster;
use crate::history::{Ask, Call, History, Moment, Reply};
use crate::world::Machine;

/// Time-out of one call.
pub(super) const TIMEOUT: Duration = Duration::from_secs(3);
/// Time-out of one call after all faults have ended.
pub(super) const CALM_TIMEOUT: Duration = Duration::from_secs(12);
/// Time-out of a save or load, as a multiple of the call time-out.
const JOB_TIMEOUT_FACTOR: u32 = 3;

/// State shared by all clients.
pub(super) struct Desk {
    pub(super) cluster: Cluster,
    pub(super) history: RefCell<History>,
    pub(super) tally: Tally,
    /// Machine and name of each pending save.
    pub(super) saving: RefCell<BTreeMap<RequestId, (String, Name)>>,
    /// The file of each save that may still be sent, and the digest of its parent if it is a patch.
    pub(super) contents: RefCell<BTreeMap<RequestId, (InMemory, Option<Digest>)>>,
    /// The bytes of each version that a client has tried to save, if they are worth patching.
    pub(super) versions: RefCell<BTreeMap<Digest, Rc<[u8]>>>,
    /// The digest of every version that a client has tried to save.
    pub(super) digests: RefCell<BTreeSet<Digest>>,
    /// Allows only one network fault at a time, because the end of one heals all links.
    pub(super) network: tokio::sync::Mutex<()>,
    /// Allows only one permanent loss of a machine at a time, whether by a fault or by a removal.
    pub(super) members: tokio::sync::Mutex<()>,
    /// Number of clients that are still working.
    pub(super) busy: Cell<usize>,
    known: RefCell<BTreeMap<Name, Known>>,
    calm: Cell<bool>,
}

/// The state of a name according to the latest reply.
#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    pub(super) owner: Option<NodeName>,
    pub(super) epoch: Epoch,
    pub(super) head: Version,
    /// The digest of that version, if the reply had it.
    pub(super) digest: Option<Digest>,
}

impl Desk {
    pub(super) fn new(cluster: &Cluster, tally: &Tally) -> Rc<Self> {
        Rc::new(Self {
            cluster: cluster.clone(),
            history: RefCell::default(),
            tally: tally.clone(),
            saving: RefCell::default(),
            contents: RefCell::default(),
            versions: RefCell::default(),
            digests: RefCell::default(),
            network: tokio::sync::Mutex::default(),
            members: tokio::sync::Mutex::default(),
            busy: Cell::new(0),
            known: RefCell::default(),
            calm: Cell::new(false),
        })
    }

    /// Records that all faults have ended.
    pub(super) fn be_calm(&self) {
        self.calm.set(true);
    }

    /// Records a request to drain `node`.
    pub(super) fn note_drain(&self, node: &NodeName) {
        self.history.borrow_mut().drained.insert(node.clone());
    }

    fn was_draining_since(&self, asked: Moment, node: &NodeName) -> bool {
        let oracle = self.cluster.oracle.borrow();
        oracle.chronicle.was_draining(node, asked.revision, u64::MAX)
    }

    pub(super) fn known(&self, name: &Name) -> Known {
        self.known.borrow().get(name).cloned().unwrap_or_default()
    }

    fn learn(&self, name: &Name, reply: &Reply) {
        let mut all = self.known.borrow_mut();
        let known = all.entry(name.clone()).or_default();
        match reply {
            Reply::Saved { version, epoch, owner, digest, .. }
            | Reply::Loaded { version, epoch, owner, digest, .. } => {
                *known = Known { owner: owner.clone(), epoch: *epoch, head: *version, digest: Some(*digest) };
            }
            Reply::Claimed { epoch, head, owner } => {
                let head = head.unwrap_or(Version::NONE);
                *known = Known { owner: Some(owner.clone()), epoch: *epoch, head, digest: None };
            }
            Reply::Absent => *known = Known::default(),
            Reply::Done | Reply::Refused(_) | Reply::Unknown => {}
        }
    }

    /// Makes one call and records its result in the history.
    pub(super) async fn call(
        &self,
        to: &Machine,
        request: RequestId,
        name: &Name,
        ask: Ask,
    ) -> anyhow::Result<Reply> {
        let timeout = if self.calm.get() { CALM_TIMEOUT } else { TIMEOUT };
        self.call_for(timeout, to, request, name, ask).await
    }

    /// Like [`Self::call`], with an explicit time-out.
    pub(super) async fn call_for(
        &self,
        timeout: Duration,
        to: &Machine,
        request: RequestId,
        name: &Name,
        ask: Ask,
    ) -> anyhow::Result<Reply> {
        let node = to.node_name()?;
        let what = kind_of(&ask);
        let call = Call {
            node: node.clone(),
            request,
            name: name.clone(),
            ask: ask.clone(),
            asked: self.cluster.moment(),
            reply: None,
        };
        let index = self.history.borrow_mut().ask(call);
        let reply = match self.carry_out(timeout, to, request, name, ask).await? {
            // This attempt had no effect, but an earlier attempt of the same request may have had one.
            Reply::Refused(Code::Unavailable) if self.is_open(request) => Reply::Unknown,
            reply => reply,
        };
        if to.node_name()? != node {
            self.history.borrow_mut().doubled.push(request);
        }
        self.history.borrow_mut().record_reply(index, self.cluster.moment(), reply.clone());
        self.tally.call(format!("{what} {}", ending_of(&reply)));
        tracing::info!(%node, %request, %name, what, ?reply, "call finished");
        self.learn(name, &reply);
        Ok(reply)
    }

    /// Whether an earlier attempt of this request had an unknown outcome.
    fn is_open(&self, request: RequestId) -> bool {
        self.history.borrow().calls.iter().any(|call| {
            call.request == request && call.reply.as_ref().is_some_and(|(_, reply)| *reply == Reply::Unknown)
        })
    }

    async fn carry_out(
        &self,
        timeout: Duration,
        to: &Machine,
        request: RequestId,
        name: &Name,
        ask: Ask,
    ) -> anyhow::Result<Reply> {
        let client = self.cluster.client_for(&to.name, timeout)?;
        let (wait, name) = (client.wait_in_all(), name.clone());
        let done = |answer: Result<(), Error>| answer.map_or_else(|error| Reply::error(&error), |()| Reply::Done);
        Ok(match ask {
            Ask::Save { digest: _, replicas, ack, keep, if_version, epoch } => {
                let (content, parent) =
                    self.contents.borrow().get(&request).cloned().context("a save without content")?;
                let _saving = Saving::begin(self, request, (to.name.clone(), name.clone()));
                let tries = self.history.borrow().calls.iter().filter(|call| call.request == request).count();
                let options = SaveOptions {
                    request,
                    repeats: tries > 1,
                    replicas,
                    ack,
                    keep,
                    if_version,
                    epoch,
                    attributes: attributes_of(request),
                    // Half of the saves without a spool file carry their content.
                    upload: request.0.as_u128().is_multiple_of(2),
                    parent,
                    ..SaveOptions::new(name, content)
                };
                self.save(&client, options, timeout).await
            }
            Ask::Load { version, claim, stale } => {
                let load = LoadRequest {
                    request,
                    wait,
                    name,
                    version,
                    on: None,
                    claim,
                    lease: lease_of(request),
                    stale,
                    from_tier: false,
                };
                self.load(&client, load, timeout).await?
            }
            Ask::Claim => {
                let answer = client
                    .send(&ClaimRequest {
                        request,
                        wait,
                        name: name.clone(),
                        lease: lease_of(request),
                        if_epoch: None,
                        create: None,
                    })
                    .await;
                match answer {
                    Ok(claimed) => Reply::Claimed { epoch: claimed.epoch, head: claimed.head, owner: claimed.owner },
                    Err(error) => Reply::error(&error),
                }
            }
            Ask::Release { epoch } => {
                done(client.send(&ReleaseRequest { request, wait, name: name.clone(), epoch }).await)
            }
            Ask::Remove { version } => {
                done(client.send(&RemoveRequest { request, wait, name: name.clone(), version, dry_run: false }).await)
            }
            Ask::Pin { version } => {
                done(client.send(&PinRequest { request, wait, name: name.clone(), version }).await)
            }
            Ask::Unpin { version } => {
                done(client.send(&UnpinRequest { request, wait, name: name.clone(), version }).await)
            }
        })
    }

    async fn save(&self, client: &Client, options: SaveOptions<InMemory>, timeout: Duration) -> Reply {
        let is_carried = !options.upload && options.source.bytes.len() <= INLINE_BYTES_MAX;
        let (is_upload, is_patch) = (options.source.spool_file.is_none() && !is_carried, options.parent.is_some());
        match tokio::time::timeout(timeout * JOB_TIMEOUT_FACTOR, client.save_from_memory(options)).await {
            Ok(Ok(SaveOutcome { saved, .. })) => {
                if is_upload {
                    self.tally.call("upload done".into());
                }
                if is_patch {
                    self.tally.call("patch done".into());
                }
                let Saved { segment, version, epoch, digest, owner, .. } = saved;
                Reply::Saved { segment, version, epoch, digest, owner }
            }
            // A node without room refuses an upload before it sees the request id, so that refusal is not final.
            Ok(Err(Fault::Request(error))) if is_upload && error.code == Code::Durability => {
                Reply::error(&Error { code: Code::Unavailable, ..error })
            }
            Ok(Err(Fault::Request(error))) => Reply::error(&error),
            Ok(Err(Fault::File(_))) | Err(_) => Reply::Unknown,
        }
    }

    async fn load(&self, client: &Client, load: LoadRequest, timeout: Duration) -> anyhow::Result<Reply> {
        let mut sent = Load::from(load);
        let variant = sent.load.request.0.as_u128() % 3;
        sent.details.is_copied = variant != 0;
        sent.details.trusts_disk = variant == 1;
        let reply = self.load_once(client, &sent, timeout).await?;
        if reply.is_some() || !sent.details.trusts_disk {
            return Ok(reply.unwrap_or(Reply::Unknown));
        }
        // As the library does, a client that has found damage lets the node verify its copy.
        sent.details.trusts_disk = false;
        let reply = self.load_once(client, &sent, timeout).await?;
        // The first attempt has already claimed the name.
        Ok(reply.filter(|reply| !sent.load.claim || reply.is_success()).unwrap_or(Reply::Unknown))
    }

    /// Returns `None` if a fault has damaged the copy that the node has named.
    async fn load_once(&self, client: &Client, sent: &Load, timeout: Duration) -> anyhow::Result<Option<Reply>> {
        let load = &sent.load;
        // A retry gets the original reply, whose bytes were verified during the first attempt.
        let first =
            self.history.borrow().calls.iter().find(|call| call.request == load.request).map(|call| call.asked);
        let asked = first.unwrap_or_else(|| self.cluster.moment());
        let deadline = Instant::now() + timeout * JOB_TIMEOUT_FACTOR;
        let (loaded, jumped) = loop {
            let jumped = self.cluster.moment().jumped;
            let reply = match client.send(sent).await {
                Ok(Progress::Running { .. }) if Instant::now() < deadline => continue,
                Ok(Progress::Running { .. }) => Reply::Unknown,
                Ok(Progress::Done(loaded)) => break (loaded, jumped),
                // A load without a claim changes nothing.
                Err(error) if !load.claim && error.code == Code::NotFound => Reply::Absent,
                Err(error) if !load.claim => Reply::Refused(error.code),
                Err(error) => Reply::error(&error),
            };
            return Ok(Some(reply));
        };
        // The machine's disks may have been replaced since the reply.
        let Ok(machine) = self.cluster.machine_of(&loaded.node) else { return Ok(Some(Reply::Unknown)) };
        let found = machine.disk.read_loaded(sent, &loaded);
        // The client must remove the file of a stale load.
        if let Some(file) = loaded.path.file_name().and_then(|file| file.to_str()).filter(|_| load.stale) {
            machine.disk.remove_spool(file);
        }
        let read = found.map(|bytes| Digest::of(&bytes));
        let is_wrong = !read.as_ref().is_ok_and(|read| *read == loaded.digest);
        // The copy may have been corrupted since it was verified. A client that trusts the disk finds earlier damage itself.
        let verified = if sent.details.trusts_disk { Duration::ZERO } else { asked.at };
        let read = match read {
            // A client that reads the copy itself relies on no sync, and ends with its machine.
            _ if is_wrong && sent.details.is_copied && !machine.is_on() => return Ok(Some(Reply::Unknown)),
            Ok(_) if is_wrong && machine.is_damaged_since(loaded.copy, verified) => return Ok(None),
            Ok(read) => read,
            Err(_) if machine.is_damaged(loaded.copy) => return Ok(None),
            // The copy can legitimately disappear between the reply and this read: the machine lost power, newer
            // versions displaced it, repair released a copy that is not the owner's, or hours passed while the copy was
            // unreferenced.
            Err(_)
                if !machine.is_on()
                    || is_gone(machine, &loaded)
                    || is_released(machine, &loaded, self.was_draining_since(asked, &loaded.node))
                    || (self.cluster.moment().jumped > jumped && !is_referenced(machine, &loaded)) =>
            {
                return Ok(Some(Reply::Unknown));
            }
            Err(error) => anyhow::bail!("E: the loaded copy of {} disappeared immediately: {error}", loaded.name),
        };
        if sent.details.trusts_disk {
            self.tally.call("trusting load done".into());
        }
        Ok(Some(Reply::Loaded {
            version: loaded.version,
            epoch: loaded.epoch,
            digest: loaded.digest,
            read,
            owner: loaded.owner,
            claimed: loaded.claimed,
        }))
    }
}

/// Whether the machine's node knows that the loaded version was deleted.
fn is_gone(machine: &Machine, loaded: &Loaded) -> bool {
    machine.view().is_some_and(|view| {
        let segment = view.state.by_name(&loaded.name);
        let record = segment.and_then(|segment| segment.versions.get(&loaded.version));
        record.is_none_or(|record| record.digest != loaded.digest)
    })
}

/// Whether the machine's node knows that the loaded copy was released. An owner's own copy never counts as released,
/// unless its node was drained in the meantime.
fn is_released(machine: &Machine, loaded: &Loaded, drained: bool) -> bool {
    machine.view().is_some_and(|view| {
        let Some(segment) = view.state.by_name(&loaded.name) else { return false };
        let ended = view.state.standing(segment.id, loaded.version, loaded.copy) == Standing::Ended;
        ended && (drained || !(loaded.claimed && segment.owner.is_some() && segment.epoch == loaded.epoch))
    })
}

/// Whether the machine's node knows that the loaded copy is referenced.
fn is_referenced(machine: &Machine, loaded: &Loaded) -> bool {
    machine.view().is_some_and(|view| {
        let segment = view.state.by_name(&loaded.name);
        let record = segment.and_then(|segment| segment.versions.get(&loaded.version));
        record.is_some_and(|record| record.refers_to(loaded.copy))
    })
}

/// Lists a save in [`Desk::saving`] until dropped.
struct Saving<'a> {
    desk: &'a Desk,
    request: RequestId,
}

impl<'a> Saving<'a> {
    fn begin(desk: &'a Desk, request: RequestId, what: (String, Name)) -> Self {
        desk.saving.borrow_mut().insert(request, what);
        Self { desk, request }
    }
}

impl Drop for Saving<'_> {
    fn drop(&mut self) {
        self.desk.saving.borrow_mut().remove(&self.request);
    }
}

/// Gives one claim in four a lease of a few seconds. Derived from the request id, so that retries agree.
fn lease_of(request: RequestId) -> Option<Duration> {
    let drawn = request.0.as_u128();
    drawn
        .is_multiple_of(4)
        .then(|| Duration::from_millis(1_000 + u64::try_from(drawn / 4 % 3_000).unwrap_or_default()))
}

/// Gives three saves in four the attributes of a file. The others are like saves of a stream.
fn attributes_of(request: RequestId) -> Option<Attributes> {
    Attributes::try_from(String::from("mode=644")).ok().filter(|_| !request.0.as_u128().is_multiple_of(4))
}

pub(super) fn file_of(request: RequestId) -> String {
    Ticket(request.0).to_text()
}

fn kind_of(ask: &Ask) -> &'static str {
    match ask {
        Ask::Save { .. } => "save",
        Ask::Load { claim: true, .. } => "load --claim",
        Ask::Load { stale: true, .. } => "load --stale",
        Ask::Load { .. } => "load",
        Ask::Claim => "claim",
        Ask::Release { .. } => "release",
        Ask::Remove { .. } => "rm",
        Ask::Pin { .. } => "pin",
        Ask::Unpin { .. } => "unpin",
    }
}

fn ending_of(reply: &Reply) -> String {
    match reply {
        Reply::Saved { .. } | Reply::Loaded { .. } | Reply::Claimed { .. } | Reply::Done => "done".into(),
        Reply::Absent => "absent".into(),
        Reply::Refused(code) => format!("refused: {code}"),
        Reply::Unknown => "unknown".into(),
    }
}
