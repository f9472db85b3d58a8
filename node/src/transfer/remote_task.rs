//! Tasks that one member runs for another: for the leader during a repair, or for a saving node that needs global
//! storage, or for a rollback. A task runs as a job: it outlives the call, and the requester polls for its result.

use std::sync::Arc;

use cairn_client_protocol::api::{Error, Progress};
use cairn_store::id::{NodeId, RequestId};
use futures::future::OptionFuture;
use tokio::sync::Semaphore;

use crate::env::Env;
use crate::global::GlobalError;
use crate::global::upload::deposit;
use crate::raft::rpc::{RemoteTask, Report};
use crate::support::jobs::{Jobs, Meter};
use crate::support::limits::Limits;
use crate::transfer::Transfers;
use crate::transfer::archive::archive;
use crate::transfer::fetch::Sources;
use crate::transfer::fetch::register::fetch;
use crate::transfer::verified::VerifiedStacks;

/// Maximum number of copies that are verified for rollbacks at the same time.
const TWINS_MAX: usize = 16;

/// The tasks that this node runs.
pub struct RemoteTasks {
    env: Env,
    limits: Limits,
    transfers: Arc<Transfers>,
    /// Running and recently finished tasks.
    jobs: Arc<Jobs<Report>>,
    /// Permits for repair transfers to this node. The limit holds across changes of leader.
    repairing: Semaphore,
    /// Permits for verifying a copy before a surplus copy is deleted. They are separate from `repairing`, so that
    /// verification never delays a repair.
    verifying: Semaphore,
    /// The stacks in which those verifications have passed.
    verified: VerifiedStacks,
    /// Permits for the twins of rollbacks. An application is stopped meanwhile, so they wait for no repair.
    twinning: Semaphore,
}

impl RemoteTasks {
    /// Creates an empty set of tasks.
    pub fn new(env: Env, limits: Limits, transfers: Arc<Transfers>) -> Self {
        Self {
            env,
            limits,
            transfers,
            jobs: Arc::default(),
            repairing: Semaphore::new(limits.repair_transfers),
            verifying: Semaphore::new(limits.repair_transfers),
            verified: VerifiedStacks::default(),
            twinning: Semaphore::new(TWINS_MAX),
        }
    }

    /// Runs a task on this node, or joins the running task with the same id.
    ///
    /// # Errors
    /// The task failed. The error says whether a retry may succeed.
    pub async fn run(self: &Arc<Self>, id: RequestId, task: RemoteTask) -> Result<Progress<Report>, Error> {
        let remote_tasks = self.clone();
        let begin = |meter: Arc<Meter>| async move {
            let Self { env, limits, transfers, repairing, verifying, verified, twinning, .. } = &*remote_tasks;
            let Transfers { storage, global, .. } = &**transfers;
            let permits = match task {
                RemoteTask::Fetch { .. } => Some(repairing),
                RemoteTask::Verify { .. } => Some(verifying),
                // Work that a save waits for must not queue behind repairs.
                RemoteTask::Deposit { .. } | RemoteTask::Archive { .. } => Some(&global.foreground_uploads),
                // The requester already holds a permit, and the permit holders here may be waiting for the requester.
                RemoteTask::Recall { .. } => None,
                RemoteTask::Twin { .. } | RemoteTask::TwinFor { .. } => Some(twinning),
            };
            let permit = OptionFuture::from(permits.map(|permits| permits.acquire()));
            let _permit = meter.while_queued(env, permit).await;
            let failed = |error: GlobalError| Error::unavailable(format!("global storage: {error}"));
            match task {
                RemoteTask::Deposit { copy } => {
                    let done = deposit(global, copy, limits.payload(), &meter).await;
                    global.record_upload(done.as_ref().map(drop));
                    done.map(Report::Deposited).map_err(failed)
                }
                RemoteTask::Archive { segment, version } => {
                    let done = archive(transfers, segment, version, limits.payload(), &meter).await;
                    done.map(|()| Report::Archived).map_err(failed)
                }
                RemoteTask::Fetch { segment, version } => {
                    fetch(transfers, id, segment, version, Sources::Any, &meter).await.map(|_| Report::Fetched)
                }
                RemoteTask::Recall { segment, version } => {
                    fetch(transfers, id, segment, version, Sources::Direct, &meter).await.map(|_| Report::Fetched)
                }
                RemoteTask::Twin { copy, version, epoch } => storage.twin(copy, None, version, epoch, &meter).await,
                RemoteTask::TwinFor { copy, segment, version, epoch } => {
                    storage.twin(copy, Some(segment), version, epoch, &meter).await
                }
                RemoteTask::Verify { copy } => {
                    let verdict = verified.verify(transfers, copy, limits.repair_payload(), &meter).await;
                    storage.act_on(copy, None, verdict).await;
                    Ok(Report::Verified(verdict))
                }
            }
        };
        self.jobs.run(&self.env, id, format!("{task:?}"), begin).await
    }

    /// Runs a task on `member`, which may be this node, and waits for the result.
    ///
    /// # Errors
    /// The task failed, the member does not reply, or the task makes no progress.
    pub async fn delegate(self: &Arc<Self>, member: NodeId, task: RemoteTask) -> Result<Report, Error> {
        let cluster = &self.transfers.cluster;
        if member != cluster.me() {
            return cluster.delegate(member, task).await;
        }
        cluster.await_task(member, |id| async move { Ok(self.run(id, task).await) }).await
    }
}
