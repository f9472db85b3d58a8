//! Obtains a verified copy in local storage for a load or a repair: an existing local copy, or one pulled from the
//! best source that delivers.
//!
//! - `patched`: takes only the changes, if this node has an earlier version;
//! - `parallel`: takes the parts of a large version from several holders concurrently;
//! - `download`: falls back to global storage if no holder has a good copy;
//! - [`register`]: fetches for a repair or an upload, and registers the copy.

mod download;
mod parallel;
mod patched;
pub mod register;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_store::crash_point;
use cairn_store::digest::BlockTable;
use cairn_store::disk::Toc;
use cairn_store::id::{CopyId, NodeId, RequestId};
use cairn_store::meta::{Rejection, State};
use cairn_store::node::Role;
use cairn_store::plan::source::{Holder, rank};
use cairn_store::segment::{CopyState, Receipt, Segment, Standing, Version, VersionRecord};
use cairn_store::time::LogTime;
use futures::future::BoxFuture;

use crate::env::PayloadLimits;
use crate::env::catalogue::Held;
use crate::raft::rpc::{Renewal, Verdict};
use crate::storage::verify::verify;
use crate::support::jobs::Meter;
use crate::transfer::pull::{Incoming, PullError, Wanted};
use crate::transfer::{QUARANTINED, Transfers};

/// Maximum number of rounds over all sources while no byte has arrived. A busy source may deliver in a later round.
const ROUNDS_MAX: u32 = 3;
/// Back-off between two rounds. It grows from the second consecutive round without progress.
const ROUND_BACKOFF: Backoff = Backoff::linear(Duration::from_millis(300));
/// Time to wait for an interrupted source, because giving up discards the bytes received. A node restarts faster.
const RESUME_MAX: Duration = Duration::from_secs(30);

/// Time-out for reading the log time after a receipt has expired. Failure is acceptable: the bytes are already local.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// A request to get one version into local storage.
pub struct Fetch<'a> {
    /// This node's transfers.
    pub transfers: &'a Transfers,
    /// Request id that appears in every transfer and log line.
    pub request: RequestId,
    /// The state at the time of the request.
    pub state: &'a State,
    /// The segment, as of `state`.
    pub segment: &'a Segment,
    /// The version to fetch.
    pub version: Version,
    /// The record of that version.
    pub record: &'a VersionRecord,
    /// Limits for each transfer.
    pub limits: PayloadLimits,
    /// Require a copy that is or can become referenced. This excludes a local copy that is recorded as corrupt or
    /// missing.
    pub counted: bool,
    /// Do not read again what this node has verified earlier: a local copy, or the parent of a patch.
    pub trusts_disk: bool,
    /// The permitted sources.
    pub from: Sources,
}

/// The sources that a fetch may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Sources {
    /// Local storage, any holder, and finally global storage, through another member if necessary.
    Any,
    /// Like `Any`, but never through another member: two members could wait for each other.
    Direct,
    /// Global storage only.
    Global,
}

/// A verified copy in local storage.
#[derive(Debug)]
pub struct Obtained {
    /// The copy.
    pub copy: CopyId,
    /// Receipt for the copy. `None` if the cluster already refers to it.
    pub receipt: Option<Receipt>,
    /// Bytes delivered by each source.
    pub sources: Vec<Delivered>,
    /// Whether the fetch found an existing local copy to be corrupt or missing.
    pub replaces: bool,
}

/// A source and the number of bytes that it delivered. `None` stands for global storage.
pub type Delivered = (Option<NodeId>, u64);

/// A source for the remaining blocks.
enum Provider {
    Holder(Holder),
    Global,
}

/// The result of trying one source.
enum Taken {
    /// The source delivered all remaining blocks.
    All,
    /// The source does not have the version.
    Nothing,
    /// The source failed before the copy was complete. `transient` means that a retry may succeed.
    Less { why: String, transient: bool },
}

impl Fetch<'_> {
    /// Obtains the copy from any permitted source. The caller should protect the version from collection meanwhile
    /// ([`crate::storage::Storage::keep`]).
    ///
    /// # Errors
    /// No source has a good copy or delivered it in time, or the local disk is full or has failed.
    pub fn obtain<'a>(&'a self, deadline: Duration, meter: &'a Arc<Meter>) -> BoxFuture<'a, Result<Obtained, Error>> {
        Box::pin(async move {
            let record = self.record;
            meter.expect(record.size);
            let (local, replaces) = match self.from {
                Sources::Any | Sources::Direct => self.local(meter).await,
                Sources::Global => (None, false),
            };
            if let Some(Held { copy, until, .. }) = local {
                // An unreferenced copy is as good as a new one until its receipt expires.
                let receipt = Receipt { copy, node: self.transfers.cluster.me(), until };
                let receipt = (!record.refers_to(copy)).then_some(receipt);
                let sources = vec![(Some(self.transfers.cluster.me()), record.size)];
                return Ok(Obtained { copy, receipt, sources, replaces });
            }
            let Self { request, version, limits, .. } = *self;
            let wanted = Wanted {
                request,
                segment: self.segment.id,
                version,
                size: record.size,
                digest: record.digest,
                limits,
            };
            let mut failed = BTreeMap::new();
            if let Some(obtained) = Box::pin(self.take_patch(wanted, &mut failed, meter)).await? {
                return Ok(Obtained { replaces, ..obtained });
            }
            let (sharers, parts): (Vec<_>, Vec<_>) = self.shares().into_iter().filter(|_| failed.is_empty()).unzip();
            let incoming =
                Incoming::new(self.transfers, wanted, &parts, self.from != Sources::Global, meter.clone()).await;
            let obtained = match self.take_from_any(&incoming, &sharers, failed, replaces, deadline).await {
                Ok(sources) => meter.while_ticking(&self.transfers.env, self.publish(&incoming, sources)).await,
                Err(e) => Err(e),
            };
            let obtained = obtained.map(|obtained| Obtained { replaces, ..obtained });
            if obtained.is_err() {
                incoming.discard().await;
            }
            obtained
        })
    }

    /// Registers a new local copy with the cluster, and renews the receipt if it expired during a long transfer. A
    /// rejection or an unreachable cluster is not an error: the copy then stays unreferenced.
    ///
    /// # Errors
    /// The copy has been deleted.
    pub async fn confirm(&self, receipt: Receipt) -> Result<Receipt, Error> {
        let (transfers, digest) = (self.transfers, self.record.digest);
        let confirm = |receipt| transfers.cluster.confirm(self.segment.id, self.version, digest, receipt);
        if confirm(receipt).await == Err(Rejection::ReceiptExpired)
            && let Ok(view) = transfers.cluster.read(transfers.env.clock.now() + READ_TIMEOUT).await
        {
            let receipt = self.renewed(receipt, view.state.time).await?;
            let _ = confirm(receipt).await;
            return Ok(receipt);
        }
        Ok(receipt)
    }

    /// Returns a receipt for an unreferenced copy, renewed at log time `time`.
    ///
    /// # Errors
    /// The copy has been deleted.
    pub async fn renewed(&self, receipt: Receipt, time: LogTime) -> Result<Receipt, Error> {
        match self.transfers.storage.renew(receipt.copy, time).await {
            Renewal::Renewed(receipt) => Ok(receipt),
            Renewal::NotNow if receipt.until >= time => Ok(receipt),
            // Another load may have confirmed it.
            Renewal::Gone if self.is_referenced(receipt.copy) => Ok(receipt),
            Renewal::Gone | Renewal::NotNow => {
                let name = &self.segment.name;
                let message = format!("the new local copy of {name} was deleted before it could be used");
                Err(Error::unavailable(message).hint("load it again"))
            }
        }
    }

    /// Returns whether this node's latest applied state refers to `copy`.
    pub fn is_referenced(&self, copy: CopyId) -> bool {
        let state = self.transfers.cluster.now().state;
        state.standing(self.segment.id, self.version, copy) == Standing::Referenced
    }

    /// Returns whether the version is absent from this node's latest applied state.
    pub fn is_gone(&self) -> bool {
        self.transfers.cluster.view.borrow().state.version(self.segment.id, self.version).is_none()
    }

    /// Returns a usable local copy that passes verification, and whether any local copy failed it.
    async fn local(&self, meter: &Arc<Meter>) -> (Option<Held>, bool) {
        let (transfers, record) = (self.transfers, self.record);
        let (catalogue, segment, version) = (transfers.env.catalogue.clone(), self.segment.id, self.version);
        let found = transfers.env.blocking(move || catalogue.find(segment, version)).await;
        let Ok(found) = found.and_then(|found| found) else { return (None, false) };
        // The load protects the copy from the collector and renews its receipt.
        let stays = |held: &Held| match self.state.standing(segment, version, held.copy) {
            Standing::Referenced | Standing::Open => true,
            Standing::Lost => !self.counted,
            Standing::Ended => false,
        };
        let mut found: Vec<Held> = found.into_iter().filter(|h| h.digest == record.digest && stays(h)).collect();
        // Prefer referenced copies: an orphaned one may share its bytes with a file that was returned to an
        // application.
        found.sort_by_key(|held| !record.refers_to(held.copy));
        let mut bad = false;
        for held in found {
            match self.verify(held.copy, meter).await {
                Verdict::Good => return (Some(held), bad),
                verdict => {
                    bad |= verdict != Verdict::Unknown;
                    transfers.storage.act_on(held.copy, Some(held.segment), verdict).await;
                }
            }
        }
        (None, bad)
    }

    async fn verify(&self, copy: CopyId, meter: &Arc<Meter>) -> Verdict {
        let has_bytes = || self.transfers.env.on_disk(move |disk| disk.has_bytes(copy));
        match self.trusts_disk && has_bytes().await.unwrap_or(false) {
            true => Verdict::Good,
            false => verify(&self.transfers.storage, copy, meter.clone()).await,
        }
    }

    /// Lets the `sharers` send their parts. Then tries the sources in order of rank, each from the block where the
    /// previous one stopped. Repeats the round for as long as a retry may help.
    async fn take_from_any(
        &self,
        incoming: &Incoming<'_>,
        sharers: &[Holder],
        mut failed: BTreeMap<NodeId, Taken>,
        bad_here: bool,
        deadline: Duration,
    ) -> Result<Vec<Delivered>, Error> {
        let transfers = self.transfers;
        let mut delivered = Vec::new();
        let (mut fruitless, mut give_up) = (0, deadline);
        let mut backoff = ROUND_BACKOFF;
        failed.extend(self.take_shares(incoming, sharers, &mut delivered).await?);
        if !sharers.is_empty() && failed.is_empty() {
            return Ok(delivered);
        }
        // A holder with a bad block may have the other parts. The first round skips holders that have timed out.
        failed.retain(|_, taken| matches!(taken, Taken::Less { transient: true, .. }));
        let mut before = 0;
        loop {
            let mut reasons = Vec::from_iter(self.own_reason(bad_here));
            let mut any_transient = false;
            for source in self.sources() {
                let taken = match source {
                    Provider::Holder(holder) => match failed.remove(&holder.node) {
                        Some(taken) => taken,
                        None => self.pull(&holder, incoming, &mut delivered).await?,
                    },
                    Provider::Global => self.recall(incoming, &mut delivered).await?,
                };
                match taken {
                    Taken::All => return Ok(delivered),
                    Taken::Nothing => {}
                    Taken::Less { why, transient } => {
                        reasons.push(why);
                        any_transient |= transient;
                    }
                }
            }
            let now = transfers.env.clock.now();
            if total(&delivered) + incoming.reused() > before {
                (fruitless, give_up) = (0, deadline.max(now + RESUME_MAX));
            } else {
                fruitless += 1;
            }
            before = total(&delivered) + incoming.reused();
            let is_over = now >= give_up || transfers.cluster.stop.is_set() || self.is_gone();
            if !any_transient || is_over || (fruitless >= ROUNDS_MAX && before == 0) {
                return Err(no_source(self, any_transient, &reasons));
            }
            if fruitless <= 1 {
                backoff.reset();
            }
            transfers.env.clock.sleep(backoff.next_delay()).await;
        }
    }

    /// Pulls the remaining blocks from a holder.
    ///
    /// # Errors
    /// The local disk failed.
    async fn pull(
        &self,
        source: &Holder,
        incoming: &Incoming<'_>,
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        self.judge(source, incoming.pull(source, None).await, delivered)
    }

    /// Records the result of a pull, and has a suspect copy verified.
    fn judge(
        &self,
        source: &Holder,
        (bytes, result): (u64, Result<(), PullError>),
        delivered: &mut Vec<Delivered>,
    ) -> Result<Taken, Error> {
        let transfers = self.transfers;
        if bytes > 0 || (result.is_ok() && delivered.is_empty()) {
            add_delivered(delivered, Some(source.node), bytes);
        }
        let error = match result {
            Ok(()) => return Ok(Taken::All),
            Err(PullError::Disk(e)) => return Err(disk_failed(transfers, &e)),
            Err(error) => error,
        };
        let node = transfers.cluster.name_of(source.node);
        tracing::warn!(name = %self.segment.name, request = %self.request, %node, copy = %source.copy, %error, "failed to pull from a source");
        let is_suspect = error.suggests_bad_copy();
        // No need to verify a copy that is already recorded as corrupt or missing.
        if is_suspect && source.durable {
            transfers.cluster.request_verification(source.node, source.copy);
        }
        Ok(Taken::Less { why: format!("{node}: {error}"), transient: !is_suspect })
    }

    /// Explains why this node's copy is unusable, if the version lists one.
    fn own_reason(&self, bad_here: bool) -> Option<String> {
        let own = self.record.copies.iter().find(|copy| copy.node == self.transfers.cluster.me())?;
        let why = match own.state {
            CopyState::Missing => "its copy is missing",
            CopyState::Corrupt => QUARANTINED,
            _ if bad_here => QUARANTINED,
            _ => return None,
        };
        Some(format!("{}: {why}", self.transfers.cluster.profile.name))
    }

    /// Returns the current holders, best first, followed by global storage.
    fn sources(&self) -> Vec<Provider> {
        let holders = if self.from == Sources::Global { Vec::new() } else { self.holders() };
        holders.into_iter().map(Provider::Holder).chain([Provider::Global]).collect()
    }

    fn holders(&self) -> Vec<Holder> {
        let now = self.transfers.cluster.now().state;
        let record = now.version(self.segment.id, self.version).map_or(self.record, Arc::as_ref);
        let members = &now.members;
        let here = &self.transfers.cluster.profile.zone;
        let holder = |copy: &cairn_store::segment::Copy| {
            let member = members.get(&copy.node)?;
            Some(Holder {
                node: copy.node,
                copy: copy.id,
                durable: copy.state == CopyState::Durable,
                up: member.up,
                executor: member.profile.role == Role::Executor,
                near: member.profile.zone == *here,
            })
        };
        let others = record.copies.iter().filter(|c| c.node != self.transfers.cluster.me());
        let holders: Vec<Holder> = others.filter_map(holder).collect();
        rank(&holders, self.transfers.env.rng.next())
    }

    fn toc_of(&self, copy: CopyId, table: BlockTable) -> Toc {
        let cluster = &self.transfers.cluster;
        Toc {
            cluster: cluster.id(),
            node: cluster.me(),
            copy,
            segment: self.segment.id,
            name: self.segment.name.clone(),
            version: self.version,
            epoch: self.segment.epoch,
            digest: table.digest(),
            table,
            until: cluster.commit_window(),
        }
    }

    async fn publish(&self, incoming: &Incoming<'_>, mut sources: Vec<Delivered>) -> Result<Obtained, Error> {
        let cluster = &self.transfers.cluster;
        crash_point!("load.pulled");
        let describe = |table| self.toc_of(incoming.copy(), table);
        let receipt = incoming.publish(describe).await.map_err(|e| disk_failed(self.transfers, &e))?;
        crash_point!("load.published");
        if incoming.reused() > 0 {
            add_delivered(&mut sources, Some(cluster.me()), incoming.reused());
        }
        Ok(Obtained { copy: incoming.copy(), receipt: Some(receipt), sources, replaces: false })
    }
}

/// Adds `bytes` to the total of `source`.
fn add_delivered(delivered: &mut Vec<Delivered>, source: Option<NodeId>, bytes: u64) {
    match delivered.iter_mut().find(|(known, _)| *known == source) {
        Some((_, sum)) => *sum += bytes,
        None => delivered.push((source, bytes)),
    }
}

fn total(delivered: &[Delivered]) -> u64 {
    delivered.iter().map(|(_, bytes)| bytes).sum()
}

fn disk_failed(transfers: &Transfers, error: &io::Error) -> Error {
    transfers.storage.storage_failed(error, "free space before you retry, or load on another node with --on")
}

/// Builds the error of a failed fetch: `Unavailable` if a source may still have a good copy, otherwise `Corrupt`.
fn no_source(fetch: &Fetch<'_>, any_transient: bool, reasons: &[String]) -> Error {
    let (name, version) = (&fetch.segment.name, fetch.version);
    let why = if reasons.is_empty() { "it has no holders".to_owned() } else { reasons.join("; ") };
    if fetch.from == Sources::Global {
        let code = if any_transient { Code::Unavailable } else { Code::Corrupt };
        let message = format!("cannot load version {version} of {name} from global storage: {why}");
        let error = Error { retryable: any_transient, ..Error::new(code, message) };
        return error.hint("see `cairn show` and `cairn global status`, or omit --from to load from any holder");
    }
    if fetch.state.is_recovering() && reasons.is_empty() {
        let message = format!("no copy of version {version} of {name} has been found yet");
        return Error::unavailable(message)
            .hint("wait for the recovery to find a copy; see `cairn cluster recovery`");
    }
    if any_transient {
        let message = format!("no holder of version {version} of {name} could deliver it: {why}");
        return Error::unavailable(message).hint("bring a holder back: `cairn show` lists them");
    }
    Error::new(Code::Corrupt, format!("no copy of version {version} of {name} passed verification: {why}")).hint(
        format!("try another version: `cairn history {name}`; bad copies are kept in quarantine/ on their nodes"),
    )
}
