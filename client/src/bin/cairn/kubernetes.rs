//! `cairn kubernetes`: the programs in the pod that the Helm chart runs on each host.
//!
//! - `member`: creates or joins the cluster before `cairnd` starts; `host_dir`: the files that it leaves on the host;
//! - `csi`, `grpc`: the kubelet's calls; `volumes`: the volumes on this host; `parameters`: those of a storage class;
//! - `control`: creates and deletes volumes, and moves pods off failed hosts; `health`: checks this host;
//! - `rollout`: makes an upgrade wait for disruption budgets;
//! - `api`, `objects`: the client of the API server; `events`: reports to users; `handle`: both together;
//! - `names`: the names that Cairn and Kubernetes use for each other's objects.

mod api;
pub(crate) mod args;
mod control;
mod csi;
mod events;
mod grpc;
mod handle;
mod health;
mod host_dir;
mod member;
mod names;
mod objects;
mod parameters;
mod rollout;
mod volumes;

use std::time::Duration;

use self::api::Api;
use self::args::{DriverArgs, KubernetesCommand};
use self::handle::Kubernetes;
use self::host_dir::HostDir;
use crate::globals::Globals;
use crate::terminal::interruptions::Interruptions;
use crate::terminal::report::Report;

/// Time-out of the control loops' requests to the local node. It outlasts an election.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(globals: &Globals, command: KubernetesCommand) -> Result<u8, Report> {
    match command {
        KubernetesCommand::Member(args) => member::run(&Api::in_cluster()?, &args).await.map(|()| 0),
        KubernetesCommand::Driver(args) => drive(globals, args).await.map(|()| 0),
        KubernetesCommand::Ready { kubelet_dir } => {
            health::check_ready(&globals.client(), &kubelet_dir).await.map(|()| 0)
        }
        KubernetesCommand::Volume(args) => crate::agent::volume::run(globals, args).await,
        // Handled in `main`.
        KubernetesCommand::Guard(_) => Ok(0),
    }
}

/// Serves the kubelet and runs the control loops, until a signal arrives.
async fn drive(globals: &Globals, args: DriverArgs) -> Result<(), Report> {
    let signals = Interruptions::listen();
    let kube = Kubernetes::new(Api::in_cluster()?, &args.pod.node);
    let cairn = globals.client().with_timeout(REQUEST_TIMEOUT);
    let config = csi::Config {
        driver: names::DRIVER.into(),
        node: args.pod.node.clone(),
        namespace: args.pod.namespace.clone(),
        kubelet_dir: args.kubelet_dir,
        volumes_dir: HostDir::new(&args.pod.host_dir).volumes(),
        endpoints: globals.endpoints(),
        fencing: args.fence,
        may_evict: args.evict,
    };
    let stop = async move { drop(Interruptions::next(signals).await) };
    let served = tokio::select! {
        served = csi::serve(config, kube.clone(), stop) => served,
        never = control::run(&kube, &cairn, &args.pod.node, args.evict) => match never {},
        never = health::monitor(&kube, &cairn, &args.pod) => match never {},
        never = kube.events().deliver() => match never {},
    };
    kube.events().flush().await;
    served
}
