//! The arguments of `cairn kubernetes`. Only the Helm chart passes them.

use std::path::PathBuf;

use clap::{ArgAction, Args, Subcommand};

use super::objects::ObjectRef;
use crate::agent::{AgentArgs, GuardArgs};

/// The programs of the Helm chart.
#[derive(Debug, Subcommand)]
pub enum KubernetesCommand {
    /// Create or join the cluster, unless this host is a member.
    Member(MemberArgs),
    /// Provide volumes, and move pods off failed hosts.
    Driver(DriverArgs),
    /// Check that this host can serve volumes.
    Ready {
        /// Root directory of the kubelet.
        #[arg(long, value_name = "DIR")]
        kubelet_dir: PathBuf,
    },
    /// Run the failover agent of one volume.
    #[command(hide = true)]
    Volume(AgentArgs),
    /// Supervise the pods of one volume on behalf of its agent.
    #[command(hide = true)]
    Guard(GuardArgs),
}

/// The pod in which the command runs.
#[derive(Debug, Args)]
pub(crate) struct PodArgs {
    /// Name of this host in Kubernetes.
    #[arg(long, env = "NODE_NAME")]
    pub(super) node: String,
    /// Namespace of this pod.
    #[arg(long, env = "POD_NAMESPACE")]
    pub(super) namespace: String,
    /// Name of this pod.
    #[arg(long, env = "POD_NAME")]
    pod_name: String,
    /// Uid of this pod.
    #[arg(long, env = "POD_UID")]
    pod_uid: String,
    /// Directory for all of Cairn's data on this host.
    #[arg(long, value_name = "DIR")]
    pub(super) host_dir: PathBuf,
}

impl PodArgs {
    pub(super) fn reference(&self) -> ObjectRef {
        ObjectRef { namespace: self.namespace.clone(), name: self.pod_name.clone(), uid: self.pod_uid.clone() }
    }
}

/// Arguments of `cairn kubernetes member`.
#[derive(Debug, Args)]
pub struct MemberArgs {
    #[command(flatten)]
    pub(super) pod: PodArgs,
    /// Configuration file of cairnd, with the keys that all hosts share.
    #[arg(long, value_name = "FILE")]
    pub(super) config: PathBuf,
    /// File that receives this host's flags for `cairnd start`.
    #[arg(long, value_name = "FILE")]
    pub(super) flags_file: PathBuf,
    /// User and group id of cairnd.
    #[arg(long, value_name = "ID")]
    pub(super) user: u32,
    /// Port for requests, the same on all hosts.
    #[arg(long, value_name = "PORT")]
    pub(super) rpc_port: u16,
    /// Port of the data plane.
    #[arg(long, value_name = "PORT")]
    pub(super) data_port: u16,
    /// Port for health checks and metrics.
    #[arg(long, value_name = "PORT")]
    pub(super) http_port: u16,
    /// Serve HTTP on all addresses instead of loopback.
    #[arg(long, action = ArgAction::Set, default_value_t = false)]
    pub(super) expose_http: bool,
}

/// Arguments of `cairn kubernetes driver`.
#[derive(Debug, Args)]
pub struct DriverArgs {
    #[command(flatten)]
    pub(super) pod: PodArgs,
    /// Root directory of the kubelet.
    #[arg(long, value_name = "DIR")]
    pub(super) kubelet_dir: PathBuf,
    /// Taint a failed host and delete its pods once their leases have expired.
    #[arg(long, action = ArgAction::Set, default_value_t = true)]
    pub(super) evict: bool,
    /// Kill a pod before the lease of its volume expires.
    #[arg(long, action = ArgAction::Set, default_value_t = true)]
    pub(super) fence: bool,
}
