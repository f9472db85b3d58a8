//! A random run: clients work while faults are injected, then the cluster heals and the results are checked.
//!
//! ```text
//! seed ─► plan (plain data)
//!           ├─ clients ─► work ──► history (requests and replies)
//!           ├─ agents and their operator, in some runs
//!           └─ faults ──► strike   (injected into machines, disks, clocks and the network)
//!         calm (end all faults) ─► read (load every retained version) ─► judge (check the invariants)
//! ```
//!
//! The plan is generated in advance, so that parts can be removed without changing the rest. Shrinking relies on
//! this. The details of a step or fault depend only on its own id and on the state of the cluster at that time.

mod check;
mod client;
mod heal;
mod inject;
mod plan;
mod probe;
mod read;
mod rejections;
mod removal;
mod tally;
mod work;

use std::rc::Rc;

use anyhow::ensure;
use futures::FutureExt as _;
use futures::future::join_all;

pub use plan::{Fault, Plan};
pub use rejections::{REJECTIONS, UNMET};
pub use tally::{ASKED, Counts, LOSSES, Tally};

use crate::agent::Deployment;
use crate::cluster::Cluster;
use crate::rng::SplitMix;
use crate::world::Scenario;
use client::Desk;

/// Minimum numbers of calls and injected faults in a run of a complete plan.
const CALLS_MIN: u64 = 500;
const FAULTS_MIN: u64 = 20;

/// Returns a scenario that executes `plan` and counts events in `tally`. It fails if the cluster violates an
/// invariant.
pub fn random_run(plan: Rc<Plan>, tally: Tally) -> Scenario {
    Box::new(|cluster| play(cluster, plan, tally).boxed_local())
}

/// Runs an application under agents, and steers it for as long as the clients work.
async fn deploy(desk: &Desk) -> anyhow::Result<()> {
    let cluster = &desk.cluster;
    if !cluster.spec.applications {
        return Ok(());
    }
    let deployment = Deployment::start(cluster, SplitMix::new(cluster.rng.below(u64::MAX)))?;
    desk.history.borrow_mut().of_agents.insert(deployment.name().clone());
    let script = async {
        while desk.busy.get() > 0 {
            if let Some(command) = deployment.steer().await? {
                desk.tally.call(format!("{command} done"));
            }
        }
        if deployment.has_saved_cut() {
            desk.tally.call("cut done".into());
        }
        // Faults still replace disks and end agents, so the last state need not be saved.
        deployment.end().await
    };
    deployment.watch(script).await
}

async fn play(cluster: Cluster, plan: Rc<Plan>, tally: Tally) -> anyhow::Result<()> {
    cluster.ready().await?;
    if plan.spec.closed {
        cluster.become_operator().await?;
    }
    let desk = Desk::new(&cluster, &tally);
    let clients = plan.clients.iter().map(|steps| work::client(&desk, steps));
    let strikes = plan.strikes.iter().map(|strike| inject::carry_out(&desk, strike));
    let storm = async {
        let struck = join_all(strikes).await;
        // Restore the quorum, or the remaining clients would only wait.
        heal::start_all(&cluster).await;
        struck
    };
    let (worked, struck, deployed) = futures::join!(join_all(clients), storm, deploy(&desk));
    deployed?;
    worked.into_iter().chain(struck).collect::<anyhow::Result<()>>()?;
    let (calls, faults) = tally.so_far();
    ensure!(
        !plan.is_whole() || calls >= CALLS_MIN,
        "the run made only {calls} calls, fewer than the minimum of {CALLS_MIN}"
    );
    ensure!(
        !plan.is_whole() || faults >= FAULTS_MIN,
        "the run injected only {faults} faults, fewer than the minimum of {FAULTS_MIN}"
    );
    for loss in cluster.machines().iter().map(|machine| machine.losses()) {
        tally.losses(loss.lost.into(), loss.torn.into());
    }
    for machine in cluster.machines() {
        (0..machine.disk.patched()).for_each(|_| tally.call("patched copy done".into()));
        (0..machine.disk.compacted()).for_each(|_| tally.call("compaction done".into()));
    }
    let kept = heal::heal_and_read(&desk).await?;
    check::judge(&desk, &kept, plan.is_whole())
}
