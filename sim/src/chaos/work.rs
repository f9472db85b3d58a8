//! The clients of a random run. Each executes its steps in order.

use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use cairn_client_protocol::api::WatchRequest;
use cairn_client_requests::save::InMemory;
use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use cairn_store::segment::{Ack, Epoch, Kind, Version};
use tokio::io::AsyncWriteExt as _;
use tokio::time::sleep;

use super::client::{Desk, Known, TIMEOUT, file_of};
use super::plan::{Act, STEPS, Step};
use super::{CALLS_MIN, probe};
use crate::history::{Ask, Reply};
use crate::patches::{self, random_patch};
use crate::rng::SplitMix;
use crate::world::Machine;

/// One save in this many comes from a machine without a node, on average.
const REMOTE_EVERY: u64 = 3;
/// The sizes of the versions that later saves change a little, in bytes. Larger ones would slow down a run.
pub(super) const PATCHED_BYTES: Range<usize> = 9_000..300_000;
/// One save in this many after such a version has new content throughout, on average.
const REWRITE_EVERY: u64 = 8;
/// Largest amount of garbage sent on one connection, in bytes.
const GARBAGE_BYTES_MAX: u64 = 4_000;

/// Executes one client's steps. With a complete plan, repeats them at most once while the run has too few calls,
/// which happens if no node was available for a long time.
pub(super) async fn client(desk: &Rc<Desk>, steps: &[Step]) -> anyhow::Result<()> {
    desk.busy.set(desk.busy.get() + 1);
    let again = steps.iter().filter(|_| steps.len() == STEPS);
    for (number, step) in steps.iter().chain(again).enumerate() {
        if number >= steps.len() && desk.tally.so_far().0 >= CALLS_MIN {
            break;
        }
        sleep(step.delay).await;
        Worker { desk, step, rng: SplitMix::new(step.seed) }.work().await?;
    }
    desk.busy.set(desk.busy.get() - 1);
    Ok(())
}

/// Executes one step.
struct Worker<'a> {
    desk: &'a Desk,
    step: &'a Step,
    rng: SplitMix,
}

impl Worker<'_> {
    async fn work(&self) -> anyhow::Result<()> {
        let name: Name = self.step.name.parse()?;
        let known = self.desk.known(&name);
        let version = || Some(Version(1 + self.rng.below(known.head.0.max(1))));
        let some_version = version().unwrap_or(Version::NONE);
        match self.step.act {
            Act::Save => self.save(&name, &known, false).await,
            Act::SaveGuarded => self.save(&name, &known, true).await,
            Act::Load => self.ask(&name, Ask::Load { version: None, claim: false, stale: false }).await,
            Act::LoadAndClaim => self.ask(&name, Ask::Load { version: None, claim: true, stale: false }).await,
            Act::LoadStale => self.ask(&name, Ask::Load { version: None, claim: false, stale: true }).await,
            Act::LoadVersion => self.ask(&name, Ask::Load { version: version(), claim: false, stale: false }).await,
            Act::Claim => self.ask(&name, Ask::Claim).await,
            Act::Renew => self.renew(&name, &known).await,
            Act::Release => self.ask(&name, Ask::Release { epoch: known.epoch }).await,
            Act::Remove => self.ask(&name, Ask::Remove { version: None }).await,
            Act::RemoveVersion => self.ask(&name, Ask::Remove { version: Some(some_version) }).await,
            Act::Pin => self.ask(&name, Ask::Pin { version: some_version }).await,
            Act::Unpin => {
                let version = (self.rng.below(2) == 0).then_some(some_version);
                self.ask(&name, Ask::Unpin { version }).await
            }
            Act::Watch => self.watch().await,
            Act::Look => self.list().await,
            Act::Drain => self.drain().await,
            Act::Probe => probe::probe(self.desk, &name, &self.rng).await,
            Act::Garbage => self.send_garbage().await,
        }
    }

    /// Picks an executor, usually the `likely` owner.
    fn executor(&self, likely: Option<&NodeName>) -> Option<Rc<Machine>> {
        let machines = self.desk.cluster.machines();
        let owner = likely.and_then(|owner| self.desk.cluster.machine_of(owner).ok());
        if let Some(owner) = owner.filter(|owner| owner.is_on() && self.rng.below(10) < 8) {
            return Some(owner.clone());
        }
        // Rarely pick a machine that is off: such a call only wastes time.
        let any = self.rng.below(8) == 0;
        let can = |m: &&Rc<Machine>| m.role == Role::Executor && !m.is_lost() && (any || m.is_on());
        let executors: Vec<_> = machines.iter().filter(can).collect();
        executors.get(self.rng.index(executors.len())).map(|machine| (*machine).clone())
    }

    async fn save(&self, name: &Name, known: &Known, guarded: bool) -> anyhow::Result<()> {
        let Some(machine) = self.executor(known.owner.as_ref()) else { return Ok(()) };
        let request = self.desk.cluster.new_request();
        let previous = known.digest.and_then(|digest| self.desk.versions.borrow().get(&digest).cloned());
        let (bytes, patch) = match previous.filter(|_| self.rng.below(REWRITE_EVERY) > 0) {
            Some(previous) => {
                let mut bytes = previous.to_vec();
                let patch = random_patch(&self.rng, &mut bytes);
                (bytes, (guarded && self.rng.below(2) == 0).then_some(patch))
            }
            None => (self.bytes(request), None),
        };
        let (digest, parent) = (Digest::of(&bytes), known.digest.filter(|_| patch.is_some()));
        // The checks identify a save by its digest, and a repeated step draws the same patch again.
        if !self.desk.digests.borrow_mut().insert(digest) {
            return Ok(());
        }
        if PATCHED_BYTES.contains(&bytes.len()) {
            self.desk.versions.borrow_mut().insert(digest, bytes.as_slice().into());
        }
        let bytes = match patch {
            Some(patch) => patches::file_of(&patch, &bytes)?,
            None => bytes,
        };
        let spool_file = (self.rng.below(REMOTE_EVERY) > 0).then_some(file_of(request));
        // No application runs on a machine that is off.
        if spool_file.as_ref().is_some_and(|file| !machine.is_on() || machine.disk.write_spool(file, &bytes).is_err())
        {
            return Ok(());
        }
        let ack = self.rng.one_of([Ack::All, Ack::All, Ack::All, Ack::Quorum, Ack::One, Ack::Local]);
        let ask = Ask::Save {
            digest,
            replicas: [2, 2, 1, 1, 0, 3].get(self.rng.index(6)).copied().unwrap_or(2),
            ack,
            keep: 1 + u32::try_from(self.rng.below(4))?,
            if_version: (parent.is_some() || guarded && self.rng.below(2) == 0).then_some(known.head),
            epoch: Some(known.epoch).filter(|epoch| guarded && *epoch != Epoch::default()),
        };
        self.desk
            .contents
            .borrow_mut()
            .insert(request, (InMemory { kind: Kind::File, bytes: bytes.into(), spool_file }, parent));
        let reply = self.repeat(&machine, request, name, ask).await?;
        self.desk.contents.borrow_mut().remove(&request);
        if reply != Reply::Unknown {
            machine.disk.remove_spool(&file_of(request));
        }
        Ok(())
    }

    /// Returns a payload that is unique to this save.
    fn bytes(&self, request: RequestId) -> Vec<u8> {
        let length = match self.rng.below(100) {
            0..70 => self.rng.below(4_000),
            70..94 => self.rng.below(60_000),
            94..99 => self.rng.below(300_000),
            _ => 1_000_000 + self.rng.below(1_500_000),
        };
        let mut bytes = request.0.into_bytes().to_vec();
        bytes.extend(self.rng.sparse_bytes(usize::try_from(length).unwrap_or(0)));
        bytes
    }

    async fn ask(&self, name: &Name, ask: Ask) -> anyhow::Result<()> {
        let Some(machine) = self.executor(None) else { return Ok(()) };
        let request = self.desk.cluster.new_request();
        self.repeat(&machine, request, name, ask).await.map(drop)
    }

    /// Sends a request, and sometimes repeats it, whether or not it got a reply.
    async fn repeat(&self, machine: &Machine, request: RequestId, name: &Name, ask: Ask) -> anyhow::Result<Reply> {
        let node = machine.node_name()?;
        let mut reply = self.desk.call(machine, request, name, ask.clone()).await?;
        for _ in 0..2 {
            let again = match &reply {
                Reply::Unknown => self.rng.below(2) == 0,
                Reply::Refused(code) if ask.is_final(*code) => self.rng.below(6) == 0,
                reply => reply.is_success() && self.rng.below(12) == 0,
            };
            if !again || !changes(&ask) {
                break;
            }
            sleep(Duration::from_millis(self.rng.below(1_500))).await;
            // The machine's disks were replaced, so it now runs a different node.
            if machine.node_name()? != node {
                break;
            }
            let next = self.desk.call(machine, request, name, ask.clone()).await?;
            if next != Reply::Unknown {
                reply = next;
            }
        }
        Ok(reply)
    }

    /// Renews a lease. The oracle checks that no other node takes over before the lease expires (R5).
    async fn renew(&self, name: &Name, known: &Known) -> anyhow::Result<()> {
        let Some(machine) = self.executor(known.owner.as_ref()) else { return Ok(()) };
        // Prefer an existing lease.
        let leased = machine.view().and_then(|view| {
            let state = &view.state;
            let ids: Vec<_> = state.leases.keys().collect();
            let segment = state.segments.get(*ids.get(self.rng.index(ids.len()))?)?;
            Some((segment.name.clone(), segment.epoch))
        });
        let (name, epoch) = leased.unwrap_or_else(|| (name.clone(), known.epoch));
        let client = self.desk.cluster.client_for(&machine.name, TIMEOUT)?;
        let ended = match client.renew(self.desk.cluster.new_request(), &name, epoch).await {
            Ok(_) => "done".into(),
            Err(error) => format!("refused: {}", error.code),
        };
        self.desk.tally.call(format!("renew {ended}"));
        Ok(())
    }

    /// R15: checks that any node reports changes in order and without gaps, or asks the watcher to list again.
    async fn watch(&self) -> anyhow::Result<()> {
        let Some(machine) = self.executor(None) else { return Ok(()) };
        let client = self.desk.cluster.client_for(&machine.name, TIMEOUT)?;
        let from = 1 + self.rng.below(self.desk.cluster.moment().revision + 2);
        let asked = client
            .send(&WatchRequest { prefix: String::new(), from: Some(from), cluster: None, wait: TIMEOUT / 3 })
            .await;
        let Ok(watched) = asked else { return Ok(()) };
        self.desk.tally.call(format!("watch {}", if watched.relist { "relist" } else { "done" }));
        if watched.relist {
            return Ok(());
        }
        let reported = watched.events.iter().map(|e| (e.revision, e.change, &e.name, e.version, e.epoch));
        let oracle = self.desk.cluster.oracle.borrow();
        let known = oracle.chronicle.events().filter(|event| (from..watched.next).contains(&event.revision));
        let known = known.map(|e| (e.revision, e.change, &e.name, e.version, e.epoch));
        let node = machine.node_name()?;
        anyhow::ensure!(
            reported.eq(known),
            "the changes that {node} reports from revision {from} on differ from the committed ones"
        );
        Ok(())
    }

    async fn list(&self) -> anyhow::Result<()> {
        let Some(machine) = self.executor(None) else { return Ok(()) };
        let client = self.desk.cluster.client_for(&machine.name, TIMEOUT)?;
        if let Ok(all) = client.list_all("", None).await {
            let names: BTreeSet<&Name> = all.iter().map(|segment| &segment.name).collect();
            anyhow::ensure!(names.len() == all.len(), "a listing contains a name twice");
            if let Some(segment) = all.get(self.rng.index(all.len())) {
                // The segment may have been removed since.
                let _ = client.show(&segment.name).await;
            }
        }
        let _ = futures::join!(client.nodes(), client.status(), client.peers());
        self.desk.tally.call("look".into());
        Ok(())
    }

    async fn drain(&self) -> anyhow::Result<()> {
        let Some(machine) = self.executor(None) else { return Ok(()) };
        let client = self.desk.cluster.client_for(&machine.name, TIMEOUT)?;
        let node = machine.node_name()?;
        self.desk.note_drain(&node);
        let drained = client.drain(&node, true).await.is_ok();
        sleep(Duration::from_millis(self.rng.below(3_000))).await;
        let ended = client.drain(&node, false).await.is_ok();
        self.desk.tally.call(format!("drain {}", if drained && ended { "done" } else { "unknown" }));
        Ok(())
    }

    /// H: sends random bytes. The node must stay up and close the connection.
    async fn send_garbage(&self) -> anyhow::Result<()> {
        let machines = self.desk.cluster.machines();
        let Some(machine) = machines.get(self.rng.index(machines.len())) else { return Ok(()) };
        let address = if self.rng.below(2) == 0 { machine.rpc() } else { machine.data() };
        let count = usize::try_from(self.rng.below(GARBAGE_BYTES_MAX))?;
        let connected = tokio::time::timeout(TIMEOUT, turmoil::net::TcpStream::connect(address)).await;
        if let Ok(Ok(mut stream)) = connected {
            let _ = stream.write_all(&self.rng.bytes(count)).await;
            sleep(Duration::from_millis(self.rng.below(500))).await;
        }
        self.desk.tally.call("garbage".into());
        Ok(())
    }
}

/// Whether the request changes state and may therefore be retried with the same id. Every read is a new request.
fn changes(ask: &Ask) -> bool {
    !matches!(ask, Ask::Load { claim: false, .. })
}
