//! `cairn kubernetes`: the programs in the pod that the Helm chart runs on each host.
//!
//! - `member`: creates or joins the cluster before `cairnd` starts; `host_dir`: the files that it leaves on the host;
//! - `csi`, `grpc`: the kubelet's calls; `volumes`: the volumes on this host; `parameters`: those of a storage class;
//! - `agent`: the agent and the guard of one volume;
//! - `control`: creates and deletes volumes, and moves pods off failed hosts; `health`: checks this host;
//! - `disposal`: decides what remains of a deleted claim; `room`: judges whether a volume fits; [`quantity`]: its size;
//! - `pending_copies`: keeps a deleted claim's volume for its clones and snapshots; `sharing`: keeps two volumes off the same files;
//! - `rollout`: makes an upgrade wait for disruption budgets; `uploads`: makes a stop wait for the bucket;
//! - `api`, `objects`: the client of the API server; `events`: reports to users; `handle`: both together;
//! - `names`: the names that Cairn and Kubernetes use for each other's objects; `message`: an error as text.
//!
//! # The life of a volume
//!
//! ```text
//! kubelet ──► node plugin ──► one agent for each volume ──► guard ──► the pods' cgroups
//!             └────────── in the driver's container ──┘     └─ on the host
//! ```
//!
//! 1. At stage, `volumes` records the volume in its directory, and starts an agent. That agent is a standby until it can
//!    claim the name. Its command is the set of pods to which the volume is published.
//! 2. In place of starting a command, it starts a guard. While that guard is in charge, a publish records the pod and
//!    bind-mounts the state for it.
//! 3. For a cut, the guard freezes the pods' cgroups. For a stop, as in a rollback, it marks the pods as evicted, and the
//!    plugin deletes them.
//! 4. Before the lease expires, the guard fences the pods (R5). It kills their processes, forbids new ones, and replaces
//!    each mount point with a link to itself.
//! 5. When the driver stops, dies or kills a hung agent, the guard renews the lease. The next agent claims the name again,
//!    and its guard takes charge of the running pods. Only pods on a mount must restart.
//! 6. Once the volume is no longer wanted (`volumes::demand`), the agent saves it and releases it.
//!    The last pod's unpublish waits up to 100 s for that, and the unstage fails until then.
//!
//! # Design
//!
//! **A volume's guard leaves the container, and its agent does not.** The lease and the fence must last as long as the
//! pods, but an agent on the host would escape upgrades, logs and resource limits. Plugin, agent and guard share the list
//! of pods as files, because each can die alone, and a fence must work without the API server.
//!
//! **Doubt is resolved in favour of the data.** The cluster cannot distinguish a new name from a lost one, so the
//! PersistentVolume records its first use. A host waits a minute before it takes an expired lease from a node that is
//! up, because that node may have unsaved files.
//!
//! **The agent does not control the pods.** It does not see their failures, so a volume never goes back by itself. Pods
//! may be writing while an agent starts, so it never compares the files with a digest.
//!
//! **The gRPC server is built directly on `h2`.** It needs only unary calls, and must replace the [`authority`] that the
//! kubelet sends.

pub mod agent;
mod api;
pub mod args;
pub mod authority;
mod control;
mod csi;
mod disposal;
mod events;
mod grpc;
mod handle;
mod health;
mod host_dir;
mod member;
mod message;
mod names;
mod objects;
mod parameters;
mod pending_copies;
pub mod quantity;
mod rollout;
mod room;
mod sharing;
mod uploads;
mod volumes;

use std::future::pending;
use std::time::Duration;

use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::interruptions::Interruptions;
use cairn_client_terminal::report::Report;
use futures::future::LocalBoxFuture;

use self::api::Api;
use self::args::{DriverArgs, KubernetesCommand};
use self::handle::Kubernetes;
use self::host_dir::HostDir;
use self::rollout::Hold;

/// Time-out of the control loops' requests to the local node. It outlasts an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs a program of the chart, and returns its exit code.
pub fn run(globals: &Globals, command: KubernetesCommand) -> LocalBoxFuture<'_, Result<u8, Report>> {
    Box::pin(async move {
        match command {
            KubernetesCommand::Member(args) => member::run(&Api::in_cluster()?, &args).await.map(|()| 0),
            KubernetesCommand::Driver(args) => drive(globals, args).await.map(|()| 0),
            KubernetesCommand::Ready { kubelet_dir } => {
                health::check_ready(&globals.client(), &kubelet_dir).await.map(|()| 0)
            }
            KubernetesCommand::Volume(args) => agent::run(globals, args).await,
            // Handled in `main`.
            KubernetesCommand::Guard(_) => Ok(0),
        }
    })
}

/// Serves the kubelet and runs the control loops, until a signal arrives.
async fn drive(globals: &Globals, args: DriverArgs) -> Result<(), Report> {
    let signals = Interruptions::listen();
    let kube = Kubernetes::new(Api::in_cluster()?, &args.pod.node);
    let cairn = globals.client().with_timeout(REQUEST_TIMEOUT);
    let hold = Hold::new(&args.kubelet_dir);
    hold.begin().map_err(Report::io("cannot create the plugin's directory"))?;
    let settled = async {
        if let Err(error) = hold.settle(&kube, &args.pod.reference()).await {
            tracing::warn!(%error, "cannot end the wait for disruption budgets");
        }
        pending::<!>().await
    };
    let config = csi::Config {
        driver: names::DRIVER.into(),
        node: args.pod.node.clone(),
        kubelet_dir: args.kubelet_dir,
        volumes_dir: HostDir::new(&args.pod.host_dir).volumes(),
        endpoints: globals.endpoints(),
        fencing: args.fence,
        may_evict: args.evict,
    };
    let stop = async move { drop(Interruptions::next(signals).await) };
    let served = tokio::select! {
        served = csi::serve(config, kube.clone(), stop) => served,
        never = settled => never,
        never = control::run(&kube, &cairn, &args.pod.node, args.evict) => never,
        never = health::monitor(&kube, &cairn, &args.pod) => never,
        never = kube.volumes().follow(kube.api()) => never,
        never = kube.events().deliver() => never,
    };
    uploads::finish(&kube, &cairn, &args.pod.node).await;
    kube.events().flush().await;
    served
}
