//! Repair on the leader: plans re-replication and the retirement of surplus copies ([`cairn_store::plan::repair`]),
//! and delegates the steps to members.
//!
//! Each step is checked against the latest state before it runs, and again in `apply`. A stale plan or two
//! overlapping leaders are therefore harmless: at worst they create a surplus copy, which is retired later.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::id::CopyId;
use cairn_store::meta::{Command, State};
use cairn_store::plan::repair::{Case, Rule, Step};

use crate::cluster::planning::{is_still_planned, repairs_of, survey};
use crate::core::Core;
use crate::raft::rpc::{self, RemoteTask, Report, Verdict};
use crate::support::repeats::routine;

/// After planning, the next plan waits this many times as long as the planning took.
const PLAN_DELAY_FACTOR: u32 = 20;
/// Interval at which a retirement checks whether its version has become under-replicated during verification.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum delay between two plans.
const PLAN_DELAY_MAX: Duration = Duration::from_secs(30);

/// The steps of the last plan that have not started yet.
#[derive(Default)]
struct Queue {
    /// The most urgent first.
    steps: Vec<Step>,
    /// Time of the next plan.
    due: Duration,
}

/// Runs repairs whenever this node leads, until the node stops.
pub async fn repair(core: Arc<Core>) {
    let mut queue = Queue::default();
    while !core.stop.is_set() {
        match core.cluster.leading() {
            // During a recovery, missing copies may be on nodes that have not rejoined yet (R12).
            Some(term) if core.now().stamped_in(term) && !core.now().state.is_recovering() => {
                queue.advance(&core).await
            }
            _ => {
                queue = Queue::default();
                core.repair_jobs.forget();
            }
        }
        // Wake up as soon as a permit is released.
        core.env.rest_unless(core.limits.work, core.repair_jobs.ended()).await;
    }
}

impl Queue {
    /// Plans if a plan is due, and starts every step that has a free permit.
    async fn advance(&mut self, core: &Arc<Core>) {
        let now = core.env.clock.now();
        if now >= self.due {
            let (state, after, rule) = (core.now().state, core.limits.repair_after, core.repair_jobs.rule(now));
            let global = core.global.clone();
            let plan = move || survey(&state, after, &Rule { histories: global.lookups.sources(&state), ..rule });
            let Ok(found) = core.env.blocking(plan).await else { return };
            let planned = core.env.clock.now();
            self.steps = core.repair_jobs.settled(found.steps, planned);
            let delay = (planned.saturating_sub(now) * PLAN_DELAY_FACTOR).min(PLAN_DELAY_MAX);
            self.due = planned + delay.max(core.limits.work);
        }
        // A leader with a full disk would refuse the confirmation of a new copy.
        let full = core.storage.space.is_low();
        self.steps.retain(|step| {
            if full && matches!(step, Step::Make { .. }) {
                return true;
            }
            let is_large = core.transfers.is_large(step.case().size);
            let Some(begun) = core.repair_jobs.begin(step, core.limits.repair_transfers, is_large) else {
                return true;
            };
            let (step, at_work) = (step.clone(), core.clone());
            core.env.spawn(async move {
                let _begun = begun;
                carry_out(&at_work, step).await;
            });
            false
        });
    }
}

async fn carry_out(core: &Arc<Core>, step: Step) {
    let state = core.now().state;
    let of = *step.case();
    let history = core.global.lookups.source(&state, (of.segment, of.version));
    if core.cluster.leading().is_none() || !is_still_planned(&state, core.limits.repair_after, &step, history) {
        return;
    }
    let name = state.segments.get(&of.segment).map(|segment| segment.name.clone());
    let name = name.as_ref().map_or_else(|| of.segment.to_string(), ToString::to_string);
    match step {
        Step::Make { to, .. } => {
            // The saving node may still be pushing this copy.
            if still_pushed(core, &state, &of).await {
                if core.transfers.is_large(of.size) {
                    // The same answer is likely for each of the state's other versions.
                    core.env.clock.sleep(core.limits.work).await;
                }
                return;
            }
            let (target, live, wanted) = (core.cluster.name_of(to), of.live, of.wanted);
            routine!(core.cluster, name, "re-replicating a version",
                %name, version = %of.version, %target, live, wanted);
            let task = RemoteTask::Fetch { segment: of.segment, version: of.version };
            let made = core.remote_tasks.delegate(to, task).await;
            core.repair_jobs.note_attempt(&of, made.is_err(), core.env.clock.now());
            if let Err(error) = made {
                tracing::warn!(%name, version = %of.version, %target, %error, "failed to re-replicate a version");
                core.repair_jobs.note_failure(&of, to, core.env.clock.now());
            }
        }
        Step::Retire { copy, node, .. } => {
            let retired = tokio::select! {
                biased;
                retired = retire(core, &step, copy) => retired,
                // A version has only one step at a time, and re-replication takes priority.
                () = until_lacking(core, &of) => return,
            };
            match retired {
                Ok(true) => {
                    routine!(core.cluster, name, "retired a surplus copy",
                        %name, version = %of.version, %copy, node = %core.cluster.name_of(node));
                }
                // Back off, because verifying the remaining copies is expensive.
                Ok(false) => core.repair_jobs.note_failure(&of, node, core.env.clock.now()),
                Err(error) => {
                    tracing::debug!(%name, version = %of.version, %copy, %error, "failed to retire a surplus copy");
                    core.repair_jobs.note_failure(&of, node, core.env.clock.now());
                }
            }
        }
    }
}

async fn still_pushed(core: &Arc<Core>, state: &State, of: &Case) -> bool {
    let record = state.version(of.segment, of.version);
    let Some(saver) = record.map(|record| record.owner).filter(|node| state.is_up(*node)) else {
        return false;
    };
    if saver == core.me() {
        return core.transfers.is_pushed(of.segment, of.version);
    }
    let (segment, version) = (of.segment, of.version);
    let ask = |peer: rpc::PeerClient| async move { peer.is_pushed(rpc::context(), segment, version).await };
    // A node that does not reply is down, or will soon be marked down.
    core.cluster.links.ask(saver, core.limits.handshake, ask).await.unwrap_or(false)
}

/// Waits until the version needs another copy.
async fn until_lacking(core: &Core, of: &Case) {
    let lacks = |step: &Step| matches!(step, Step::Make { of: now, .. } if now.version == of.version);
    while !repairs_of(&core.now().state, core.limits.repair_after, of.segment).iter().any(lacks) {
        core.env.clock.sleep(POLL_INTERVAL).await;
    }
}

/// Verifies the remaining copies and retires `copy` if enough of them are good (R8). Returns whether it was retired.
async fn retire(core: &Arc<Core>, step: &Step, copy: CopyId) -> Result<bool, Error> {
    let Step::Retire { of, stay, .. } = step else { return Ok(false) };
    let mut good = Vec::new();
    for (node, one) in stay {
        if core.remote_tasks.delegate(*node, RemoteTask::Verify { copy: *one }).await?
            == Report::Verified(Verdict::Good)
        {
            good.push(*one);
        }
    }
    // Check the plan again: the verification may have taken hours.
    if good.len() < of.wanted || !is_still_planned(&core.now().state, core.limits.repair_after, step, None) {
        return Ok(false);
    }
    let command = Command::Retire { segment: of.segment, version: of.version, copy, stay: good };
    let deadline = core.env.clock.now() + core.limits.idle;
    Ok(core.cluster.propose(command, deadline).await?.is_ok())
}
