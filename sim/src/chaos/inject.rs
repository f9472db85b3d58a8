//! Fault injection. At its start time, each fault picks a victim, takes effect, waits for its duration, and is
//! undone.

use std::rc::Rc;
use std::time::Duration;

use anyhow::ensure;
use cairn_store::id::{CopyId, NodeId, RequestId};
use cairn_store::segment::CopyState;
use tokio::time::{Instant, sleep};

use super::FAULTS_MIN;
use super::client::Desk;
use super::plan::{Fault, ScheduledFault};
use super::removal::Removal;
use super::work::PATCHED_BYTES;
use crate::disk::{Failure, MemDisk, Part};
use crate::rng::SplitMix;
use crate::world::{Action, CLIENTS, Machine};

/// Minimum size of a `.toc`, in bytes.
const TOC_BYTES_MIN: usize = 140;
/// Minimum size of a record in a stack, in bytes.
const RECORD_BYTES_MIN: usize = 48;
/// A failing disk fails within this number of writes.
const WRITES_MAX: u64 = 40;
/// A failing log fails within this number of fsyncs.
const FLUSHES_MAX: u64 = 30;
/// Largest offset of a wall clock, and longest sleep of a machine.
const OFF_MAX: Duration = Duration::from_hours(30);
/// Largest added latency of a slow link, in milliseconds.
const SLOW_MAX_MS: u64 = 1_500;
/// Highest loss rate of a lossy link, in percent.
const LOST_PERCENT_MAX: u64 = 20;
/// Fewest voters that tolerate the loss of one.
const VOTERS_MIN: usize = 3;
/// How long to wait for a victim: an owner that is saving, or a running machine.
const VICTIM_WAIT_MAX: Duration = Duration::from_secs(5);
/// Time limit for a node to stop. Its pending work gets a few seconds to finish.
const STOP_MAX: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for the start time of a fault and injects it.
pub(super) async fn carry_out(desk: &Rc<Desk>, strike: &ScheduledFault) -> anyhow::Result<()> {
    sleep(strike.at).await;
    // Skip the fault if all clients have finished and enough faults have been injected.
    if desk.busy.get() == 0 && desk.tally.so_far().1 >= FAULTS_MIN {
        return Ok(());
    }
    let injector = Injector { desk, strike, rng: SplitMix::new(strike.seed) };
    if injector.strike().await? {
        desk.tally.fault(&format!("{:?}", strike.fault));
    } else if injector.crash(injector.next_running().await).await? {
        // The fault found no victim or had no effect, so a machine crashed instead.
        desk.tally.fault(&format!("{:?}", Fault::Crash));
    }
    Ok(())
}

struct Injector<'a> {
    desk: &'a Desk,
    strike: &'a ScheduledFault,
    rng: SplitMix,
}

impl Injector<'_> {
    /// Injects the fault and returns whether it had an effect.
    async fn strike(&self) -> anyhow::Result<bool> {
        tracing::info!(fault = ?self.strike.fault, span = ?self.strike.span, "injecting a fault");
        match self.strike.fault {
            Fault::Crash => self.crash(self.running()).await,
            Fault::CrashLeader => self.crash(self.leader()).await,
            Fault::CrashAll => self.crash_all().await,
            Fault::CrashOwner => self.crash_owner().await,
            Fault::CrashInWrite => self.fail_disk(Failure::PowerOff).await,
            Fault::CrashInPatch => self.tear_patch().await,
            Fault::DiskError => self.fail_disk(Failure::Eio).await,
            Fault::LogError => self.fail_log().await,
            Fault::CutMinority => self.cut(false).await,
            Fault::CutLeader => self.cut(true).await,
            Fault::OneWay => self.cut_one_way().await,
            Fault::Flapping => self.flap().await,
            Fault::Held => self.hold().await,
            Fault::SlowLink => {
                let slowest = Duration::from_millis(100 + self.rng.below(SLOW_MAX_MS));
                self.link(|one, others| Action::Slow(one, others, slowest)).await
            }
            Fault::LossyLink => {
                let part = (1 + self.rng.below(LOST_PERCENT_MAX)) as f64 / 100.0;
                self.link(|one, others| Action::Lossy(one, others, part)).await
            }
            Fault::Echo => self.echo().await,
            Fault::SlowDisk => self.slow_disk().await,
            Fault::DiskFull => self.fill_disk().await,
            Fault::Rot => self.damage(|machine, copy, at| machine.disk.rot(copy, Part::Bytes, at)),
            Fault::RotTable => {
                self.damage(|machine, copy, at| machine.disk.rot(copy, Part::Table, at % TOC_BYTES_MIN))
            }
            Fault::RotRecord => {
                Ok(self.damage_stack(|disk, copy| disk.rot_record(copy, self.rng.index(RECORD_BYTES_MIN))))
            }
            Fault::RotBase => {
                Ok(self.damage_stack(|disk, copy| disk.rot_base(copy, self.rng.index(PATCHED_BYTES.start))))
            }
            Fault::Deleted => self.damage(|machine, copy, _| machine.disk.delete(copy)),
            Fault::WallClock => self.set_clock(),
            Fault::Slept => self.oversleep(),
            Fault::Replaced => self.replace().await,
            Fault::Lost => self.lose().await,
            Fault::Joins => self.join().await,
            Fault::Removed => self.remove().await,
        }
    }

    fn machines(&self) -> &[Rc<Machine>] {
        self.desk.cluster.machines()
    }

    fn pick(&self, wanted: impl Fn(&Machine) -> bool) -> Option<Rc<Machine>> {
        let found: Vec<_> = self.machines().iter().filter(|machine| wanted(machine)).collect();
        found.get(self.rng.index(found.len())).map(|machine| (*machine).clone())
    }

    /// Picks a machine with a running node.
    fn running(&self) -> Option<Rc<Machine>> {
        self.pick(|machine| machine.is_on() && machine.view().is_some())
    }

    /// Like [`Self::running`], but waits for one, because all machines may be off temporarily.
    async fn next_running(&self) -> Option<Rc<Machine>> {
        let deadline = Instant::now() + VICTIM_WAIT_MAX;
        loop {
            match self.running() {
                None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                found => return found,
            }
        }
    }

    fn leader(&self) -> Option<Rc<Machine>> {
        let leading = self.machines().iter().filter_map(|machine| Some((machine.leads()?, machine)));
        leading.max_by_key(|(term, _)| *term).map(|(_, machine)| machine.clone())
    }

    async fn crash(&self, victim: Option<Rc<Machine>>) -> anyhow::Result<bool> {
        let Some(machine) = victim else { return Ok(false) };
        self.desk.cluster.crash(&[&machine.name]).await;
        sleep(self.strike.span).await;
        self.start(&machine).await;
        Ok(true)
    }

    async fn start(&self, machine: &Machine) {
        self.desk.cluster.start(&[&machine.name]).await;
    }

    async fn crash_all(&self) -> anyhow::Result<bool> {
        let on: Vec<_> = self.machines().iter().filter(|machine| machine.is_on()).cloned().collect();
        let names: Vec<&str> = on.iter().map(|machine| machine.name.as_str()).collect();
        self.desk.cluster.crash(&names).await;
        sleep(self.strike.span / 4).await;
        // Restart the machines one at a time.
        for machine in &on {
            sleep(Duration::from_millis(self.rng.below(300))).await;
            self.start(machine).await;
        }
        Ok(true)
    }

    /// Crashes an owner at a random point during a save.
    async fn crash_owner(&self) -> anyhow::Result<bool> {
        let deadline = Instant::now() + VICTIM_WAIT_MAX;
        while Instant::now() < deadline {
            if let Some((request, owner)) = self.saving_owner() {
                sleep(Duration::from_millis(self.rng.below(120))).await;
                if owner.is_on() && self.desk.saving.borrow().contains_key(&request) {
                    return self.crash(Some(owner)).await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }

    /// Picks a pending save that runs on the name's owner, and returns it with that machine.
    fn saving_owner(&self) -> Option<(RequestId, Rc<Machine>)> {
        let saving = self.desk.saving.borrow();
        let owners = saving.iter().filter_map(|(request, (machine, name))| {
            let machine = self.desk.cluster.machine(machine).ok()?;
            let (state, node) = (machine.view()?.state, machine.node_name().ok()?);
            let owns = state.by_name(name)?.owner == Some(state.node_named(&node)?.id);
            owns.then(|| (*request, machine.clone()))
        });
        let owners: Vec<_> = owners.collect();
        owners.get(self.rng.index(owners.len())).cloned()
    }

    /// Makes one of a disk's next operations fail, and restarts the machine if it stops.
    async fn fail_disk(&self, how: Failure) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        let before = machine.failures();
        machine.disk.fail_after(u32::try_from(1 + self.rng.below(WRITES_MAX))?, how);
        self.after_failure(&machine).await?;
        Ok(machine.failures() > before)
    }

    /// Cuts the power of a machine with a stack during its next patch.
    async fn tear_patch(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.pick(|machine| machine.view().is_some() && machine.disk.patched() > 0) else {
            return Ok(false);
        };
        let (before, deadline) = (machine.failures(), Instant::now() + VICTIM_WAIT_MAX);
        machine.disk.fail_in_patch();
        while machine.failures() == before && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.after_failure(&machine).await?;
        Ok(machine.failures() > before)
    }

    async fn fail_log(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        let before = machine.failures();
        machine.log.fail_after(u32::try_from(1 + self.rng.below(FLUSHES_MAX))?);
        self.after_failure(&machine).await?;
        Ok(machine.failures() > before)
    }

    async fn after_failure(&self, machine: &Machine) -> anyhow::Result<()> {
        sleep(self.strike.span).await;
        // A node that has not hit the failure must be able to keep running, or to start if it is off for another
        // reason. A node that has hit it stops on its own, possibly a moment later.
        let stops = || machine.is_on() && (machine.disk.failed().is_some() || machine.log.failed());
        if !stops() {
            machine.disk.clear_failures();
            machine.log.clear_failures();
        }
        let deadline = Instant::now() + STOP_MAX;
        while stops() && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        // A failed fsync must stop the node. Other operations may fail without stopping it, because their work had
        // already been abandoned.
        let unsynced = machine.disk.failed_sync() || machine.log.failed();
        ensure!(!machine.is_on() || !unsynced, "D: {} is still running after a failed fsync", machine.name);
        self.start(machine).await;
        Ok(())
    }

    /// Cuts off a minority of the voters, with or without the leader.
    async fn cut(&self, with_leader: bool) -> anyhow::Result<bool> {
        let _alone = self.desk.network.lock().await;
        let Some((leader, view)) = self.leader().and_then(|leader| Some((leader.clone(), leader.view()?))) else {
            return Ok(false);
        };
        let voters: Vec<u64> = view.membership.voter_ids().collect();
        let follows = |machine: &Machine| {
            let node = machine.node_name().ok().and_then(|name| view.state.node_named(&name));
            machine.name != leader.name && node.is_some_and(|node| voters.contains(&node.id.0))
        };
        let first =
            if with_leader { Some(leader.clone()) } else { self.pick(|machine| machine.is_on() && follows(machine)) };
        let Some(first) = first else { return Ok(false) };
        let mut these = vec![first.name.clone()];
        for machine in self.machines().iter().filter(|machine| follows(machine) && machine.name != first.name) {
            if these.len() < voters.len().saturating_sub(1) / 2 && self.rng.below(2) == 0 {
                these.push(machine.name.clone());
            }
        }
        let names = self.machines().iter().map(|machine| machine.name.clone());
        let others = names.filter(|name| !these.contains(name)).collect();
        self.desk.cluster.act(Action::Partition(these, others)).await;
        self.heal_later().await;
        Ok(true)
    }

    async fn heal_later(&self) {
        sleep(self.strike.span).await;
        self.desk.cluster.heal().await;
    }

    /// Returns the victim and all other hosts. Sometimes these include the clients, which then lose replies.
    fn one_and_others(&self) -> Option<(Vec<String>, Vec<String>)> {
        let one = if self.rng.below(2) == 0 { self.leader() } else { self.running() }?.name.clone();
        let others = self.machines().iter().map(|machine| machine.name.clone()).filter(|name| *name != one);
        let clients = (self.rng.below(3) == 0).then(|| CLIENTS.to_owned());
        let others = others.chain(clients).collect();
        Some((vec![one], others))
    }

    async fn cut_one_way(&self) -> anyhow::Result<bool> {
        let _alone = self.desk.network.lock().await;
        let Some((one, others)) = self.one_and_others() else { return Ok(false) };
        let (from, to) = if self.rng.below(2) == 0 { (one, others) } else { (others, one) };
        self.desk.cluster.act(Action::Deafen(from, to)).await;
        self.heal_later().await;
        Ok(true)
    }

    async fn flap(&self) -> anyhow::Result<bool> {
        let _alone = self.desk.network.lock().await;
        let Some((one, others)) = self.one_and_others() else { return Ok(false) };
        for _ in 0..2 + self.rng.below(5) {
            self.desk.cluster.act(Action::Partition(one.clone(), others.clone())).await;
            sleep(Duration::from_millis(50 + self.rng.below(900))).await;
            self.desk.cluster.heal().await;
            sleep(Duration::from_millis(50 + self.rng.below(900))).await;
        }
        Ok(true)
    }

    async fn hold(&self) -> anyhow::Result<bool> {
        let _alone = self.desk.network.lock().await;
        let (Some(one), Some(other)) = (self.running(), self.running()) else { return Ok(false) };
        if one.name == other.name {
            return Ok(false);
        }
        self.desk.cluster.hold(&one.name, &other.name).await;
        self.heal_later().await;
        Ok(true)
    }

    async fn link(&self, spoil: impl FnOnce(Vec<String>, Vec<String>) -> Action) -> anyhow::Result<bool> {
        let _alone = self.desk.network.lock().await;
        let Some((one, others)) = self.one_and_others() else { return Ok(false) };
        self.desk.cluster.act(spoil(one, others)).await;
        self.heal_later().await;
        Ok(true)
    }

    async fn echo(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.pick(|machine| !machine.sent.is_empty()) else { return Ok(false) };
        let mut arrived = false;
        for _ in 0..1 + self.rng.below(6) {
            // The recipient may be down.
            arrived |= machine.sent.echo(self.rng.index(machine.sent.len())).await.is_ok();
        }
        Ok(arrived)
    }

    async fn slow_disk(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        let factor = 2 + u32::try_from(self.rng.below(60))?;
        machine.slow_disk(factor);
        sleep(self.strike.span).await;
        machine.slow_disk(1);
        Ok(true)
    }

    async fn fill_disk(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        // Leave room for the reserve and a little more, or for nothing. In the latter case, a node that must write a
        // snapshot stops.
        let before = machine.failures();
        machine.disk.set_capacity(self.rng.below(4) << 20);
        sleep(self.strike.span).await;
        machine.disk.set_capacity(self.desk.cluster.spec.disk_bytes);
        self.start(&machine).await;
        Ok(machine.failures() > before)
    }

    /// Deletes or corrupts a referenced copy, which may be the last intact one.
    fn damage(&self, damage: impl Fn(&Machine, CopyId, usize) -> std::io::Result<()>) -> anyhow::Result<bool> {
        let Some(view) = self.leader().and_then(|leader| leader.view()) else { return Ok(false) };
        let segments: Vec<_> = view.state.segments.values().filter(|segment| !segment.versions.is_empty()).collect();
        let Some(segment) = segments.get(self.rng.index(segments.len())) else { return Ok(false) };
        let Some(record) = segment.versions.values().nth(self.rng.index(segment.versions.len())) else {
            return Ok(false);
        };
        let durable: Vec<_> = record.copies.iter().filter(|copy| copy.state == CopyState::Durable).collect();
        let Some(copy) = durable.get(self.rng.index(durable.len())) else { return Ok(false) };
        let name = view.state.members.get(&copy.node).map(|member| member.profile.name.clone());
        let machine = name.and_then(|name| self.desk.cluster.machine_of(&name).ok().cloned());
        let Some(machine) = machine else { return Ok(false) };
        // The copy may already have been deleted.
        let struck = damage(&machine, copy.id, self.rng.index(usize::try_from(record.size)?)).is_ok();
        if struck {
            machine.damage(copy.id);
        }
        Ok(struck)
    }

    /// Corrupts the stack of a patched copy.
    fn damage_stack(&self, damage: impl Fn(&MemDisk, CopyId) -> std::io::Result<()>) -> bool {
        let copies = self
            .machines()
            .iter()
            .flat_map(|machine| machine.disk.copies().into_iter().map(move |copy| (machine, copy)));
        let patched: Vec<_> = copies.filter(|(machine, copy)| machine.disk.is_patched(*copy)).collect();
        let victim = patched.get(self.rng.index(patched.len()));
        let struck = victim.filter(|(machine, copy)| damage(&machine.disk, *copy).is_ok());
        struck.inspect(|(machine, copy)| machine.damage(*copy)).is_some()
    }

    fn set_clock(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        let most = OFF_MAX.as_millis() as u64;
        machine.skew.set_wall(i64::try_from(self.rng.below(2 * most))? - i64::try_from(most)?);
        Ok(true)
    }

    fn oversleep(&self) -> anyhow::Result<bool> {
        let Some(machine) = self.running() else { return Ok(false) };
        machine.skew.jump(OFF_MAX.mul_f64(self.rng.below(1_000) as f64 / 1_000.0));
        Ok(true)
    }

    /// Whether the voters keep a quorum if this machine is lost permanently.
    fn keeps_quorum_without(&self, victim: &Machine) -> bool {
        let Some(view) = self.leader().and_then(|leader| leader.view()) else { return false };
        let stays = |id: u64| {
            let member = view.state.members.get(&NodeId(id));
            let machine = member.and_then(|member| self.desk.cluster.machine_of(&member.profile.name).ok());
            machine.is_some_and(|machine| !machine.is_lost() && machine.name != victim.name)
        };
        let voters: Vec<u64> = view.membership.voter_ids().collect();
        voters.len() >= VOTERS_MIN && voters.iter().filter(|id| stays(**id)).count() > voters.len() / 2
    }

    async fn replace(&self) -> anyhow::Result<bool> {
        let Ok(_alone) = self.desk.members.try_lock() else { return Ok(false) };
        let Some(machine) = self.running().filter(|machine| self.keeps_quorum_without(machine)) else {
            return Ok(false);
        };
        self.desk.cluster.crash(&[&machine.name]).await;
        self.desk.cluster.act(Action::Wipe(machine.name.clone())).await;
        sleep(self.strike.span).await;
        self.start(&machine).await;
        Ok(true)
    }

    async fn lose(&self) -> anyhow::Result<bool> {
        // Keep enough executors to own the remaining names.
        let Ok(_alone) = self.desk.members.try_lock() else { return Ok(false) };
        let executors =
            self.machines().iter().filter(|m| m.role == cairn_store::node::Role::Executor && !m.is_lost());
        if executors.count() <= 2 {
            return Ok(false);
        }
        let Some(machine) = self.running().filter(|machine| self.keeps_quorum_without(machine)) else {
            return Ok(false);
        };
        machine.lose();
        self.desk.cluster.crash(&[&machine.name]).await;
        Ok(true)
    }

    async fn remove(&self) -> anyhow::Result<bool> {
        let Ok(_alone) = self.desk.members.try_lock() else { return Ok(false) };
        let Some(machine) = self.running() else { return Ok(false) };
        let Some(at) = self.pick(|other| other.view().is_some() && other.name != machine.name) else {
            return Ok(false);
        };
        let (desk, span, rng) = (self.desk, self.strike.span, &self.rng);
        Removal { desk, machine: &machine, at: &at, span, rng }.carry_out().await
    }

    async fn join(&self) -> anyhow::Result<bool> {
        let late = self.pick(|machine| !machine.is_on() && !machine.is_lost() && machine.boots() == 0);
        let Some(machine) = late else { return Ok(false) };
        self.start(&machine).await;
        Ok(true)
    }
}
