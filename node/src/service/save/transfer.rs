//! Makes the copies of a save: hashes the source once, keeps the owner's copy, pushes to every target, collects the
//! receipts and replaces targets that fail or stall.
//!
//! Dropping the [`Replication`] closes its channel, which cancels all of its tasks.

mod renewal;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Replica};
use cairn_client_protocol::wire::{Push, RefusalCode};
use cairn_store::digest::BlockTable;
use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::plan::enough::{Standing, Verdict, enough};
use cairn_store::plan::place::{Wish, place_avoiding};
use cairn_store::segment::{Ack, CopyState, Receipt, Version};
use tokio::sync::mpsc;

use super::Permit;
use super::content::Content;
use super::failures::Failures;
use super::global::archivist_for;
use super::inputs::CopyInputs;
use super::own::keep_own;
use super::pace::Pace;
use super::push::{Leg, legs, push_with_retries, until_lost, until_unneeded};
use super::targets::preferred;
use crate::cluster::planning::candidates;
use crate::storage::patches::Patched;
use crate::transfer::catch_up::{SaveProgress, TrackedPush};
use crate::transfer::push::{PushError, Pushing};

/// Interval at which a waiting save checks for receipts that are about to expire.
const RENEW_EVERY: Duration = Duration::from_secs(300);
/// Interval at which a save that may degrade checks whether it waits only for nodes that are catching up.
const BEHIND_CHECK_EVERY: Duration = Duration::from_millis(25);
/// Interval at which any other save checks whether a push has stalled.
const STALL_CHECK_EVERY: Duration = Duration::from_millis(250);

/// The targets that a save does without, as long as one other node gets a copy.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tolerance {
    /// None, because the caller has chosen the number of replicas.
    Strict,
    /// Those that fail or stall, for any reason.
    Single,
    /// Also those that are catching up. Patches come in series, which must continue at their pace.
    Series,
    /// Also those that are briefly silent, because an fsync waits for the patch.
    Fsync,
}

/// A result from one of the save's tasks.
enum TaskResult {
    /// The result of the owner's copy.
    Own(Result<Receipt, Error>),
    /// The result of a push.
    Target(NodeId, Result<Receipt, PushError>),
}

/// The copies of one save.
pub(super) struct Replication {
    order: CopyInputs,
    wish: Wish,
    /// Targets that have not reported yet.
    pending: BTreeSet<NodeId>,
    receipts: BTreeMap<NodeId, Receipt>,
    failures: Failures,
    pace: Pace,
    sender: mpsc::Sender<TaskResult>,
    reports: mpsc::Receiver<TaskResult>,
    permit: Option<Permit>,
    /// The acknowledgement that the save waits for.
    ack: Ack,
    tolerance: Tolerance,
    progress: Arc<SaveProgress>,
    /// The time at which a waiting save last checked its receipts.
    renewed_at: Duration,
}

impl Replication {
    /// Starts making all copies. `own` is the owner's, if that is a patch. The transfer holds the save's `permit`.
    pub(super) fn begin(
        order: CopyInputs,
        own: Option<Patched>,
        wish: Wish,
        permit: Permit,
        ack: Ack,
        tolerance: Tolerance,
    ) -> Self {
        let (sender, reports) = mpsc::channel(usize::from(order.request.replicas) + 1);
        let mut transfer = Self {
            ack,
            tolerance,
            renewed_at: order.core.env.clock.now(),
            progress: Arc::default(),
            pace: Pace::new(order.core.env.clock.now()),
            order,
            wish,
            pending: BTreeSet::new(),
            receipts: BTreeMap::new(),
            failures: Failures::default(),
            sender,
            reports,
            permit: Some(permit),
        };
        transfer.keep_own(own);
        transfer.push_to_more();
        transfer
    }

    /// Waits until enough valid receipts exist for the requested acknowledgement. Fails once that is impossible.
    pub(super) async fn until_enough(&mut self) -> Result<Arc<BlockTable>, Error> {
        let request = self.order.request.clone();
        loop {
            let standing = self.standing();
            match enough(self.ack, request.replicas, standing) {
                Verdict::Enough if self.renew().await? => break,
                Verdict::Enough => continue,
                Verdict::Never if self.may_degrade() => self.ack = Ack::One,
                Verdict::Never => return Err(self.not_reached()),
                Verdict::Wait if self.may_degrade() && self.waits_only_for_laggards() => {
                    self.progress.set_degraded();
                    self.ack = Ack::One;
                }
                Verdict::Wait => self.next_report().await?,
            }
        }
        match self.order.source.table.now() {
            Some(Ok(table)) => Ok(table),
            _ => Err(Error::new(Code::Internal, "a copy was made before its digest was known")),
        }
    }

    /// Waits up to `limit` for the targets that `is_awaited` accepts.
    pub(super) async fn linger(
        &mut self,
        limit: Duration,
        is_awaited: impl Fn(&NodeId) -> bool,
    ) -> Result<(), Error> {
        let env = self.order.core.env.clone();
        let deadline = env.clock.now() + limit;
        while self.pending.iter().any(&is_awaited)
            && let Some(Some(report)) =
                env.timeout(deadline.saturating_sub(env.clock.now()), self.reports.recv()).await
        {
            self.take(report)?;
        }
        Ok(())
    }

    pub(super) fn inputs(&self) -> &CopyInputs {
        &self.order
    }

    /// Returns the acknowledgement that the save has waited for.
    pub(super) fn ack(&self) -> Ack {
        self.ack
    }

    /// Returns whether the save waits for several replicas, but may commit with one.
    fn may_degrade(&self) -> bool {
        self.tolerance != Tolerance::Strict && self.ack.needed(self.order.request.replicas) > 1
    }

    /// Returns whether the owner and another node have their copies, and no other target is worth waiting for.
    fn waits_only_for_laggards(&self) -> bool {
        let now = self.order.core.env.clock.now();
        let is_laggard = |node: &NodeId| {
            self.pace.has_stalled(*node)
                || (self.tolerance >= Tolerance::Series && self.pace.is_catching_up(*node, now))
                || (self.tolerance == Tolerance::Fsync && self.pace.is_fsync_overdue(now))
        };
        let Standing { own, others, .. } = self.standing();
        own && others > 0 && self.pending.iter().all(is_laggard)
    }

    /// Handles the next report. If none arrives in time, checks the pushes and the receipts.
    async fn next_report(&mut self) -> Result<(), Error> {
        let core = self.order.core.clone();
        let is_hurried = self.tolerance >= Tolerance::Series && self.may_degrade() && self.pace.has_costs();
        let interval = if is_hurried { BEHIND_CHECK_EVERY } else { STALL_CHECK_EVERY };
        match core.env.timeout(interval, self.reports.recv()).await {
            Some(Some(report)) => drop(self.take(report)?),
            Some(None) => return Err(self.not_reached()),
            None if core.env.clock.now() >= self.renewed_at + RENEW_EVERY => drop(self.renew().await?),
            // A push also waits for the hash of the source, which the owner's copy includes.
            None if self.standing().own => self.replace_stalled(),
            None => {}
        }
        Ok(())
    }

    /// Starts another push for each one that has stalled. The stalled one continues, and may still finish first.
    fn replace_stalled(&mut self) {
        for node in self.pace.observe(&self.order, &self.pending) {
            let core = &self.order.core;
            if core.now().state.is_up(node) {
                core.transfers.slow_nodes.insert(node, core.env.clock.now());
            }
            if !self.wish.without.contains(&node) {
                self.give_up(node, "the target makes no progress");
                self.push_to_more();
            }
        }
    }

    /// Awaits `work`, which may take hours, while collecting and renewing receipts.
    ///
    /// # Errors
    /// The owner's copy was lost, or the name was taken over.
    pub(super) async fn keep_while<T>(&mut self, work: impl Future<Output = T>) -> Result<T, Error> {
        let collect = async {
            loop {
                if let Err(error) = self.next_report().await {
                    return error;
                }
            }
        };
        // Poll both: each may wait for something that the other holds.
        tokio::select! {
            biased;
            done = work => Ok(done),
            error = collect => Err(error),
        }
    }

    /// Like [`keep_while`](Self::keep_while), but returns as soon as another live, non-draining node has a copy.
    pub(super) async fn keep_while_alone(&mut self, work: impl Future<Output = ()>) -> Result<(), Error> {
        let collect = async {
            loop {
                tokio::select! {
                    biased;
                    () = self.until_elsewhere() => return Ok(()),
                    result = self.next_report() => result?,
                }
            }
        };
        tokio::select! {
            biased;
            () = work => Ok(()),
            result = collect => result,
        }
    }

    /// Waits until one of the other current holders is up and not draining.
    fn until_elsewhere(&self) -> impl Future<Output = ()> + use<> {
        let (core, mut view) = (&self.order.core, self.order.core.cluster.view.clone());
        let others: Vec<NodeId> = self.receipts.keys().copied().filter(|node| *node != core.me()).collect();
        async move {
            if view.wait_for(|view| others.iter().any(|node| view.state.stays(*node))).await.is_err() {
                // This node is stopping and will apply no more entries.
                std::future::pending().await
            }
        }
    }

    /// Releases the permit, so that another save can start while this one waits.
    pub(super) fn release_permit(&mut self) {
        self.permit = None;
    }

    /// Returns the receipts that have arrived.
    pub(super) fn receipts(&self) -> Vec<Receipt> {
        self.receipts.values().copied().collect()
    }

    /// Returns the other nodes that have issued a receipt.
    pub(super) fn replicas(&self) -> Vec<Replica> {
        let core = &self.order.core;
        let view = core.cluster.view.borrow();
        let replica =
            |node: &NodeId| Some(Replica { node: view.state.name_of(*node)?.clone(), state: CopyState::Durable });
        self.receipts.keys().filter(|node| **node != core.me()).filter_map(replica).collect()
    }

    /// Waits for a copy on a node that can reach global storage, preferably this one. `None` if there will be none.
    pub(super) async fn archivist(&mut self) -> Result<Option<Receipt>, Error> {
        loop {
            let (core, me) = (self.order.core.clone(), self.order.core.me());
            let state = core.now().state;
            let reaches = |node: &NodeId| core.global.is_writable_by(&state, *node);
            let own = self.receipts.get(&me).filter(|own| reaches(&own.node));
            let found = own.or_else(|| self.receipts.values().find(|receipt| reaches(&receipt.node)));
            if let Some(found) = found {
                return Ok(Some(*found));
            }
            if !self.pending.iter().any(reaches) {
                return Ok(None);
            }
            self.next_report().await?;
        }
    }

    /// Whether the save needs another target because no current or pending holder can reach global storage.
    fn lacks_archivist(&self, state: &State) -> bool {
        let core = &self.order.core;
        let reaches = |node: &NodeId| core.global.is_writable_by(state, *node);
        self.order.request.ack == Ack::Global
            && !reaches(&core.me())
            && !self.pending.iter().any(reaches)
            && !self.others().any(|node| reaches(&node))
    }

    /// Finishes the pending pushes in the background after the commit, and confirms their receipts (R9).
    pub(super) fn finish_in_background(mut self, version: Version) {
        // The next save includes the changes of a push that has not started.
        if self.pending.iter().all(|node| self.pace.is_queued(*node)) {
            return;
        }
        let (core, segment) = (self.order.core.clone(), self.order.target.segment);
        let pushed = core.transfers.pushed.hold(segment, version);
        let targets = self.pending.clone();
        self.progress.set_committed();
        if self.pending.is_subset(&self.wish.without) {
            // Stalled pushes must not hold up other saves.
            self.release_permit();
        }
        core.env.clone().spawn(async move {
            let _pushed = pushed;
            let confirm_all = async {
                while !self.pending.is_empty() {
                    let Some(report) = self.reports.recv().await else { return };
                    let (Ok(Some(receipt)), Some(Ok(table))) = (self.take(report), self.order.source.table.now())
                    else {
                        continue;
                    };
                    // A copy whose confirmation fails is orphaned.
                    let _ = core.cluster.confirm(segment, version, table.digest(), receipt).await;
                }
            };
            tokio::select! {
                biased;
                () = confirm_all => {}
                () = until_unneeded(&core, segment, version, &targets) => {}
            }
        });
    }

    /// Applies a report. A failed target is replaced, but a failure of the owner's copy is fatal.
    fn take(&mut self, report: TaskResult) -> Result<Option<Receipt>, Error> {
        match report {
            TaskResult::Own(own) => {
                let receipt = own?;
                self.receipts.insert(receipt.node, receipt);
                Ok(None)
            }
            TaskResult::Target(node, Ok(receipt)) => {
                self.pending.remove(&node);
                self.receipts.insert(node, receipt);
                self.pace.record_replica(node, self.order.core.env.clock.now());
                Ok(Some(receipt))
            }
            TaskResult::Target(node, Err(PushError::Skipped)) => {
                self.pending.remove(&node);
                Ok(None)
            }
            // Every other target would refuse too.
            TaskResult::Target(node, Err(PushError::Refused(refusal))) if refusal.code == RefusalCode::StaleEpoch => {
                self.pending.remove(&node);
                let name = &self.order.request.name;
                Err(Error::new(Code::Conflict, format!("{name} was taken over during the save"))
                    .hint(format!("see `cairn show {name}`; load the newest version before you continue")))
            }
            TaskResult::Target(node, Err(error)) => {
                self.pending.remove(&node);
                self.failures.count(&error);
                if error.may_be_damage() {
                    self.order.source.suspect(&self.order.core);
                }
                let another = !matches!(error, PushError::Source);
                self.give_up(node, &error.to_string());
                if another {
                    self.push_to_more();
                }
                Ok(None)
            }
        }
    }

    fn give_up(&mut self, node: NodeId, why: &str) {
        self.failures.record(&self.order, node, why);
        self.wish.without.insert(node);
    }

    fn standing(&self) -> Standing {
        let me = self.order.core.me();
        let count = |n: usize| u8::try_from(n).unwrap_or(u8::MAX);
        Standing {
            own: self.receipts.contains_key(&me),
            others: count(self.others().count()),
            hopeful: count(self.pending.len()),
        }
    }

    /// The other nodes that hold a durable copy.
    fn others(&self) -> impl Iterator<Item = NodeId> {
        let me = self.order.core.me();
        self.receipts.keys().copied().filter(move |node| *node != me)
    }

    fn keep_own(&self, patched: Option<Patched>) {
        let (order, sender) = (self.order.clone(), self.sender.clone());
        self.order.core.env.spawn(async move {
            let (meter, size) = (order.meter.clone(), order.source.opened.size());
            let own = meter.while_copying(&order.core.env.clone(), size, keep_own(order, patched, &sender)).await;
            // The save may have ended.
            let _ = sender.send(TaskResult::Own(own)).await;
        });
    }

    /// Starts pushes to new targets until there are enough or no candidates remain.
    fn push_to_more(&mut self) {
        let core = self.order.core.clone();
        let state = core.now().state;
        let mut targets = Vec::new();
        let CopyInputs { request, predecessor, source, .. } = &self.order;
        self.wish.is_patch = source.patch.is_some();
        self.wish.holders =
            preferred(&core, &state, *predecessor, (self.wish.size, self.wish.is_patch), request.replicas);
        if self.lacks_archivist(&state) {
            let wish = Wish { beside: self.others().collect(), ..self.wish.clone() };
            targets.extend(archivist_for(&core, &state, &wish));
        }
        let moving = self.pending.difference(&self.wish.without);
        self.wish.beside = moving.chain(&targets).copied().chain(self.others()).collect();
        self.wish.count = usize::from(self.order.request.replicas).saturating_sub(self.wish.beside.len());
        let slow = core.transfers.slow_nodes.at(core.env.clock.now());
        let needed = if self.tolerance == Tolerance::Strict { request.replicas.into() } else { 1 };
        targets.extend(place_avoiding(&candidates(&state, core.limits.repair_after), &self.wish, &slow, needed));
        for leg in legs(&core, &state, &self.order.request, &targets, &self.wish) {
            self.pending.insert(leg.node);
            self.push_to(&state, leg);
        }
    }

    fn push_to(&mut self, state: &State, Leg { node, copy, upstream, is_followed }: Leg) {
        let (order, sender) = (self.order.clone(), self.sender.clone());
        let (core, meter) = (order.core.clone(), order.meter.part());
        let is_fsync = self.tolerance == Tolerance::Fsync && self.may_degrade();
        let may_lag = core.transfers.is_large(self.wish.size) || is_fsync;
        let tracked = (self.wish.is_patch && may_lag).then(|| {
            let previous = state.version(order.predecessor.segment, order.predecessor.version);
            let is_holder = previous.is_some_and(|record| record.durable().any(|copy| copy.node == node));
            let key = (order.target.segment, node, copy);
            core.transfers.catch_ups.track(key, self.progress.clone(), meter.clone(), self.wish.size, is_holder)
        });
        self.pace.track(node, meter.clone(), tracked.as_ref().map(|tracked| tracked.cost.clone()));
        core.env.clone().spawn(async move {
            let CopyInputs { core, request, target, predecessor, source, .. } = order;
            let push = Push {
                request: request.request,
                segment: target.segment,
                name: request.name.clone(),
                version: target.head.next(),
                epoch: target.epoch,
                save: true,
                copy,
                size: source.opened.size(),
            };
            let (transfers, Content { opened: source, small, table, patch, .. }) = (&core.transfers, source);
            let pushing = Pushing { transfers, target: node, push, predecessor, source, table, is_followed, meter };
            let pushed = tokio::select! {
                biased;
                pushed = push_with_retries(&core, &pushing, small.as_ref(), patch.as_ref(), upstream, tracked.as_ref()) => pushed,
                () = until_lost(&core, node, &pushing.meter) => Err(PushError::Down),
                // The save has ended.
                () = sender.closed() => return,
            };
            if matches!(pushed, Ok(_) | Err(PushError::Down)) {
                transfers.slow_nodes.remove(node);
            }
            tracked.filter(|_| pushed.is_ok()).into_iter().for_each(TrackedPush::finish);
            let _ = sender.send(TaskResult::Target(node, pushed)).await;
        });
    }

    fn not_reached(&self) -> Error {
        self.failures.error(&self.order, &self.wish, self.standing(), self.ack.needed(self.order.request.replicas))
    }
}
