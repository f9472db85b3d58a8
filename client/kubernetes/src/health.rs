//! The checks of this host: the pod's readiness, a lost quorum, and changes that need a new pod.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::{self, NodeState};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use tokio::net::UnixStream;

use super::api::Error;
use super::args::PodArgs;
use super::events::Event;
use super::handle::Kubernetes;
use super::host_dir::{Data, HostDir};
use super::names::DRIVER;
use super::objects::{Claim, Volume};
use super::rollout::Hold;

const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between reports of a lost quorum, each of which looks up the host's pods.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Checks that the driver serves the kubelet, that it does not hold up an upgrade, and that the node is up
/// to date and takes copies.
///
/// The state of other nodes must not count, beyond the quorum: an upgrade replaces all unready pods at once.
pub(super) async fn check_ready(cairn: &Client, kubelet_dir: &Path) -> Result<(), Report> {
    let socket = kubelet_dir.join("plugins").join(DRIVER).join("csi.sock");
    UnixStream::connect(socket).await.map_err(Report::io("the driver does not serve the kubelet yet"))?;
    if let Some(reason) = Hold::new(kubelet_dir).reason() {
        let error = api::Error::unavailable(reason);
        return Err(error.hint("wait, or check `kubectl get pdb --all-namespaces`").into());
    }
    let own = cairn.hello().await?.id;
    // This read is linearizable, so the node has applied every earlier change.
    if cairn.nodes().await?.iter().any(|node| node.id == own && node.state != NodeState::Down) {
        return Ok(());
    }
    let error = api::Error::unavailable("the leader does not reach this node");
    Err(error.hint("check its address in `cairn node ls`, and the firewall").into())
}

/// Returns whether this host has the address.
pub(super) fn is_local(address: IpAddr) -> bool {
    !UdpSocket::bind((address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Reports a lost quorum, and replaces this pod if its first step must run again.
pub(super) async fn monitor(kube: &Kubernetes, cairn: &Client, pod: &PodArgs) -> ! {
    let mut next_report = Instant::now();
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let data = HostDir::new(&pod.host_dir).data().ok();
        let done = if data == Some(Data::Removed) {
            let message = "this host was removed from the cluster; exclude it in the chart's `affinity`, or delete \
                           this pod to join again";
            kube.on_pod(&pod.reference(), Event::warning("MemberRemoved", message));
            Ok(())
        } else if data == Some(Data::Empty) {
            replace_pod(kube, pod, "data directory").await
        } else if has_lost_address(cairn).await {
            replace_pod(kube, pod, "address").await
        } else if Instant::now() >= next_report
            && let Err(error) = cairn.nodes().await
        {
            next_report = Instant::now() + REPORT_INTERVAL;
            report_quorum(kube, pod, &error).await
        } else {
            Ok(())
        };
        if let Err(error) = done {
            tracing::warn!(%error, "cannot act on the state of this host");
        }
    }
}

async fn has_lost_address(cairn: &Client) -> bool {
    let advertised = cairn.hello().await.ok().and_then(|hello| hello.data.parse::<SocketAddr>().ok());
    advertised.is_some_and(|address| !is_local(address.ip()))
}

async fn replace_pod(kube: &Kubernetes, pod: &PodArgs, lost: &str) -> Result<(), Error> {
    let message = format!("{} has lost its {lost}, so this pod is replaced", pod.node);
    kube.on_pod(&pod.reference(), Event::warning("HostChanged", message));
    kube.delete_pod(&pod.reference()).await
}

/// Reports to this pod, and to the host's pods with Cairn volumes and their claims.
async fn report_quorum(kube: &Kubernetes, own: &PodArgs, error: &api::Error) -> Result<(), Error> {
    let message = format!(
        "{} reaches no quorum of Cairn's nodes, so it cannot save or mount volumes ({error}); check `kubectl get pods \
         --namespace {} -o wide`, and bring the missing hosts or the network back",
        own.node, own.namespace
    );
    let event = Event::warning("QuorumLost", message);
    kube.on_pod(&own.reference(), event.clone());
    for pod in kube.api().pods_on(&own.node).await?.iter().filter(|pod| !pod.has_ended()) {
        for name in pod.claims() {
            if let Some(claim) = kube.api().get::<Claim>(&pod.metadata.namespace, &name).await?
                && !claim.spec.volume_name.is_empty()
                && let Some(volume) = kube.api().get::<Volume>("", &claim.spec.volume_name).await?
                && volume.segment().is_some()
            {
                kube.on_pod(&pod.metadata.reference(), event.clone());
                kube.on_claim(&claim.metadata.reference(), event.clone());
            }
        }
    }
    Ok(())
}
