//! Tasks that one member runs for another: for the leader during a repair, or for a saving node that needs global
//! storage. A task runs as a job: it outlives the call, and the requester polls for its result.

use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::{Code, Error, POLL, Progress};
use cairn_store::archive::ObjectReceipt;
use cairn_store::id::{CopyId, NodeId, RequestId, SegmentId};
use cairn_store::segment::Version;
use futures::future::{BoxFuture, OptionFuture};
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::fetch::{Fetch, Sources};
use crate::jobs::Meter;
use crate::raft::rpc;
use crate::tier::TierError;
use crate::tier::archive::archive;
use crate::tier::deposit::deposit;
use crate::work::verify::{Verdict, verify_slowly};

/// Time-out for a linearizable read, and for finding a source.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of consecutive unanswered requests after which a task fails.
const TRIES: u32 = 3;
/// Delay before an unanswered request is retried.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A task for a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Errand {
    /// Fetch a copy of a version into local storage and register it with the cluster.
    Fetch {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Verify a local copy.
    Verify {
        /// The copy.
        copy: CopyId,
    },
    /// Upload a local copy to global storage.
    Deposit {
        /// The copy.
        copy: CopyId,
    },
    /// Archive a version in global storage and register the object with the cluster.
    Archive {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
    /// Like `Fetch`, on behalf of a member that cannot reach global storage. Must not be relayed to a third member.
    Recall {
        /// The segment.
        segment: SegmentId,
        /// The version.
        version: Version,
    },
}

/// The result of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// The member holds a verified copy that the cluster refers to.
    Fetched,
    /// The result of verifying the copy.
    Verified(Verdict),
    /// Global storage has confirmed the upload.
    Deposited(ObjectReceipt),
    /// The object and its manifest are in global storage.
    Archived,
}

impl Core {
    /// Runs a task on this node, or joins the running task with the same id.
    ///
    /// # Errors
    /// The task failed. The error says whether a retry may succeed.
    pub async fn run_errand(self: &Arc<Self>, id: RequestId, errand: Errand) -> Result<Progress<Report>, Error> {
        let core = self.clone();
        let begin = |meter: Arc<Meter>| async move {
            let permits = match errand {
                Errand::Fetch { .. } => Some(&core.repairing),
                Errand::Verify { .. } => Some(&core.verifying),
                // Work that a save waits for must not queue behind repairs.
                Errand::Deposit { .. } | Errand::Archive { .. } => Some(&core.tier.foreground_uploads),
                // The requester already holds a permit, and the permit holders here may be waiting for the requester.
                Errand::Recall { .. } => None,
            };
            let permit = OptionFuture::from(permits.map(|permits| permits.acquire()));
            let _permit = meter.while_queued(&core.env, permit).await;
            let failed = |error: TierError| Error::unavailable(format!("global storage: {error}"));
            match errand {
                Errand::Deposit { copy } => {
                    let done = deposit(&core, copy, core.limits.payload(), &meter).await;
                    core.tier.record_upload(done.as_ref().map(drop));
                    done.map(Report::Deposited).map_err(failed)
                }
                Errand::Archive { segment, version } => {
                    let done = archive(&core, segment, version, core.limits.payload(), &meter).await;
                    done.map(|()| Report::Archived).map_err(failed)
                }
                Errand::Fetch { segment, version } => {
                    fetch(&core, id, segment, version, Sources::Any, &meter).await.map(|_| Report::Fetched)
                }
                Errand::Recall { segment, version } => {
                    fetch(&core, id, segment, version, Sources::Direct, &meter).await.map(|_| Report::Fetched)
                }
                Errand::Verify { copy } => {
                    let verdict = verify_slowly(&core, copy, core.limits.repair_payload(), &meter).await;
                    core.act_on(copy, None, verdict).await;
                    Ok(Report::Verified(verdict))
                }
            }
        };
        self.errands.run(&self.env, id, format!("{errand:?}"), begin).await
    }

    /// Calls [`Core::delegate`] through a boxed future. The calls are recursive, because one member's task may need
    /// another member's.
    pub fn delegate_boxed(
        self: &Arc<Self>,
        member: NodeId,
        errand: Errand,
    ) -> BoxFuture<'static, Result<Report, Error>> {
        let core = self.clone();
        Box::pin(async move { core.delegate(member, errand).await })
    }

    /// Runs a task on `member` and waits for the result for as long as the task makes progress.
    ///
    /// # Errors
    /// The task failed, the member does not reply, or the task makes no progress.
    pub async fn delegate(self: &Arc<Self>, member: NodeId, errand: Errand) -> Result<Report, Error> {
        let id = RequestId(self.env.uuid());
        let (mut steps, mut moved) = (0, self.env.clock.now());
        let mut tries = 0;
        loop {
            let answer = if member == self.me() {
                Ok(self.run_errand(id, errand).await)
            } else {
                let ask = |peer: rpc::PeerClient| async move { peer.errand(rpc::context(), id, errand).await };
                self.links.ask(member, POLL + self.limits.handshake, ask).await
            };
            let now = self.env.clock.now();
            match answer {
                Ok(Ok(Progress::Done(report))) => return Ok(report),
                Ok(Ok(Progress::Running { steps: seen, .. })) => {
                    if seen != steps {
                        (steps, moved) = (seen, now);
                    } else if now.saturating_sub(moved) > self.limits.idle + LOOKUP_TIMEOUT {
                        return Err(Error::unavailable(format!(
                            "node {} is making no progress on this request",
                            self.name_of(member)
                        )));
                    }
                    tries = 0;
                }
                Ok(Err(error)) => return Err(error),
                Err(error) => {
                    tries += 1;
                    if tries >= TRIES || self.stop.is_set() {
                        let name = self.name_of(member);
                        return Err(Error::unavailable(format!("node {name} did not reply: {error}")));
                    }
                    self.env.clock.sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Fetches a copy of a version so that this node can upload it to global storage. The future is boxed because the
/// calls are recursive: the fetch may need a task on another member.
pub fn fetch_copy<'a>(
    core: &'a Arc<Core>,
    segment: SegmentId,
    version: Version,
    meter: &'a Arc<Meter>,
) -> BoxFuture<'a, Result<CopyId, Error>> {
    let request = RequestId(core.env.uuid());
    Box::pin(async move { fetch(core, request, segment, version, Sources::Any, meter).await })
}

/// Fetches a copy of a version and registers it with the cluster.
///
/// # Errors
/// No source delivered a good copy, the version no longer exists, or the cluster did not accept the copy.
async fn fetch(
    core: &Arc<Core>,
    request: RequestId,
    segment: SegmentId,
    version: Version,
    from: Sources,
    meter: &Arc<Meter>,
) -> Result<CopyId, Error> {
    let deadline = core.env.clock.now() + LOOKUP_TIMEOUT;
    let view = core.read(deadline).await?;
    let found = view.state.segments.get(&segment);
    let Some((segment, record)) = found.and_then(|segment| Some((segment, segment.versions.get(&version)?))) else {
        return Err(Error::new(Code::NotFound, "the version to be copied no longer exists"));
    };
    // A recall has a waiting requester, so it runs at full speed, even if that makes a second copy.
    let recalled = from == Sources::Direct;
    // A previous leader may have requested the same copy.
    if !recalled && core.fetched.is_held(segment.id, version) {
        return Err(Error::unavailable("this node is already fetching a copy of this version"));
    }
    let _fetched = core.fetched.hold(segment.id, version);
    let _kept = core.storage.keep(segment.id, version).await;
    let limits = if recalled { core.limits.payload() } else { core.limits.repair_payload() };
    let state = &view.state;
    let fetch = Fetch { core, request, state, segment, version, record, limits, counted: true, from };
    let obtained = fetch.obtain(deadline, meter).await?;
    let copy = obtained.copy;
    if let Some(receipt) = obtained.receipt {
        fetch.confirm(receipt).await?;
        let now = core.read(core.env.clock.now() + LOOKUP_TIMEOUT).await?.state;
        let record = now.version(segment.id, version);
        if !record.is_some_and(|record| record.durable().any(|copy| copy.node == core.me())) {
            return Err(Error::unavailable("the copy was fetched, but the cluster has not recorded it"));
        }
    }
    tracing::info!(name = %segment.name, %version, %request, %copy, "re-replicated a copy");
    Ok(copy)
}
