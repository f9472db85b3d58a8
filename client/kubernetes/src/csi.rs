//! The CSI node plugin: registers with the kubelet, checks its requests, and passes them to [`Volumes`].

mod messages;

use std::path::PathBuf;

use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use nix::mount::MsFlags;
use prost::Message;

use super::grpc::{Code, Server, Service, Status};
use super::handle::Kubernetes;
use super::parameters;
use super::room::{ENTRIES_MAX, Room};
use super::volumes::{Volumes, exchange, moved_aside, orphans, pruning};
use crate::agent::directory::Pod;
use crate::agent::spec::Spec;
use messages::{
    Capabilities, Capability, Context, Kind, NodeInfo, PluginInfo, Publish, Registration, RegistrationStatus, Stage,
    Stats, Usage, VolumeAtPath, VolumeCapability,
};

#[derive(Clone, Debug)]
pub(crate) struct Config {
    /// Name of the CSI driver.
    pub(crate) driver: String,
    /// Name of this host in Kubernetes.
    pub(crate) node: String,
    pub(crate) kubelet_dir: PathBuf,
    pub(crate) volumes_dir: PathBuf,
    pub(crate) endpoints: Vec<String>,
    /// Whether pods are killed if their lease is not renewed in time.
    pub(crate) fencing: bool,
    /// Whether pods are moved if the kubelet dies.
    pub(crate) may_evict: bool,
}

/// Serves the kubelet until `stop`, and then until the volumes with a mount are saved.
pub(crate) async fn serve(config: Config, kube: Kubernetes, stop: impl Future<Output = ()>) -> Result<(), Report> {
    let Config { driver, node, kubelet_dir, volumes_dir, endpoints, fencing, may_evict } = config;
    let volumes = Volumes::resume(volumes_dir, endpoints, fencing, kube.clone())
        .map_err(Report::io("cannot resume the volumes"))?;
    let bind =
        |path: &PathBuf| Server::bind(path).map_err(Report::io(format!("cannot listen on {}", path.display())));
    let socket = kubelet_dir.join("plugins").join(&driver).join("csi.sock");
    let server = bind(&socket)?;
    let registrar = bind(&kubelet_dir.join("plugins_registry").join(format!("{driver}-reg.sock")))?;
    let plugin = NodePlugin { driver, node, socket, volumes };
    let stopped = async {
        stop.await;
        plugin.volumes.stop().await;
    };
    tokio::select! {
        () = stopped => Ok(()),
        never = server.serve(&plugin) => never,
        never = registrar.serve(&plugin) => never,
        never = orphans::keep_moving(&plugin.volumes, &plugin.node), if may_evict => never,
        never = exchange::run(&plugin.volumes) => never,
        never = pruning::keep_pruning(&plugin.volumes) => never,
        never = moved_aside::keep_reporting(&plugin.volumes) => never,
    }
}

struct NodePlugin {
    driver: String,
    node: String,
    socket: PathBuf,
    volumes: Volumes,
}

impl Service for NodePlugin {
    async fn call(&self, method: &str, request: &[u8]) -> Result<Vec<u8>, Status> {
        match method {
            "/pluginregistration.Registration/GetInfo" => return Ok(self.registration().encode_to_vec()),
            "/pluginregistration.Registration/NotifyRegistrationStatus" => {
                if let RegistrationStatus { is_registered: false, error } = decode(request)? {
                    tracing::warn!(error, "the kubelet has not registered the driver, and will retry");
                }
            }
            "/csi.v1.Identity/GetPluginInfo" => {
                return Ok(PluginInfo { name: self.driver.clone(), version: env!("CARGO_PKG_VERSION").into() }
                    .encode_to_vec());
            }
            // The empty replies say that there is no controller service, and that the plugin is ready.
            "/csi.v1.Identity/GetPluginCapabilities" | "/csi.v1.Identity/Probe" => {}
            "/csi.v1.Node/NodeGetInfo" => return Ok(NodeInfo { id: self.node.clone() }.encode_to_vec()),
            "/csi.v1.Node/NodeGetCapabilities" => {
                let all = messages::NODE_CAPABILITIES.map(|number| Capability { rpc: Some(Kind { number }) });
                return Ok(Capabilities { all: all.into() }.encode_to_vec());
            }
            "/csi.v1.Node/NodeStageVolume" => {
                let Stage { volume, capability, context } = decode(request)?;
                mount_flags(capability)?;
                parameters::readings(&context).for_each(|reading| tracing::warn!(volume, "{reading}"));
                self.volumes.stage(spec(&volume, &context)?).await?;
            }
            "/csi.v1.Node/NodePublishVolume" => {
                let Publish { volume, target, capability, is_read_only, context } = decode(request)?;
                let flags =
                    mount_flags(capability)? | if is_read_only { MsFlags::MS_RDONLY } else { MsFlags::empty() };
                self.volumes.publish(spec(&volume, &context)?, pod(&target, &context)?, flags).await?;
            }
            "/csi.v1.Node/NodeUnpublishVolume" => {
                let VolumeAtPath { volume, path } = decode(request)?;
                self.volumes.unpublish(&name(&volume)?, absolute(&path)?).await?;
            }
            "/csi.v1.Node/NodeUnstageVolume" => {
                self.volumes.unstage(&name(&decode::<VolumeAtPath>(request)?.volume)?).await?
            }
            "/csi.v1.Node/NodeGetVolumeStats" => {
                let (size, room) = self.volumes.measurement(&name(&decode::<VolumeAtPath>(request)?.volume)?)?;
                return Ok(stats(size, room).encode_to_vec());
            }
            _ => return Err(Code::Unimplemented.because(format!("{method} is not offered"))),
        }
        Ok(Vec::new())
    }
}

impl NodePlugin {
    fn registration(&self) -> Registration {
        Registration {
            kind: "CSIPlugin".into(),
            name: self.driver.clone(),
            endpoint: self.socket.display().to_string(),
            versions: vec!["1.0.0".into()],
        }
    }
}

fn invalid(message: impl ToString) -> Status {
    Code::InvalidArgument.because(message)
}

fn decode<T: Message + Default>(request: &[u8]) -> Result<T, Status> {
    T::decode(request).map_err(invalid)
}

fn name(volume: &str) -> Result<Name, Status> {
    volume.parse().map_err(|error| {
        invalid(format!("invalid volumeHandle {volume:?}: {error}; use a name that `cairn ls` shows"))
    })
}

fn spec(volume: &str, context: &Context) -> Result<Spec, Status> {
    Ok(Spec { name: name(volume)?, parameters: parameters::parse(context).map_err(invalid)? })
}

fn absolute(path: &str) -> Result<PathBuf, Status> {
    if path.starts_with('/') {
        Ok(path.into())
    } else {
        Err(invalid(format!("the target {path:?} is no absolute path")))
    }
}

fn pod(target: &str, context: &Context) -> Result<Pod, Status> {
    let field = |key| {
        let value = context.get(&format!("csi.storage.k8s.io/pod.{key}")).cloned();
        value.ok_or_else(|| invalid("the kubelet has not named the pod; set podInfoOnMount in the CSIDriver"))
    };
    Ok(Pod {
        namespace: field("namespace")?,
        name: field("name")?,
        uid: field("uid")?,
        target: absolute(target)?,
        is_evicted: false,
    })
}

/// Returns the flags for a way to use a volume, if that way is offered.
fn mount_flags(capability: Option<VolumeCapability>) -> Result<MsFlags, Status> {
    let VolumeCapability { mount, access_mode } = capability.unwrap_or_default();
    let mount = mount.ok_or_else(|| invalid("a volume is a directory; set volumeMode to Filesystem"))?;
    if !access_mode.is_some_and(|mode| messages::SINGLE_NODE_WRITERS.contains(&mode.number)) {
        return Err(invalid(
            "a volume is on one host at a time; set accessModes to ReadWriteOnce or ReadWriteOncePod",
        ));
    }
    parameters::mount_flags(&mount.options).map_err(invalid)
}

/// Reports a volume against its size. A full host also lowers the available bytes, so that the usual alerts fire.
fn stats(size: u64, room: Room) -> Stats {
    let usage = |unit, total: u64, used: u64, free: u64| {
        let [total, used, available] =
            [total, used, total.saturating_sub(used).min(free)].map(|count| i64::try_from(count).unwrap_or(i64::MAX));
        Usage { available, total, used, unit }
    };
    let bytes = usage(messages::BYTES, size, room.usage.bytes, room.free);
    Stats { usage: vec![bytes, usage(messages::INODES, ENTRIES_MAX, room.usage.entries, ENTRIES_MAX)] }
}

#[cfg(test)]
mod tests {
    use super::messages::Mount;
    use super::*;

    #[test]
    fn only_a_directory_on_one_host_with_known_options_is_offered() {
        let flags = |number, options: Option<&str>| {
            let mount =
                options.map(|options| Mount { options: options.split_whitespace().map(Into::into).collect() });
            mount_flags(Some(VolumeCapability { mount, access_mode: Some(Kind { number }) }))
        };
        assert_eq!(flags(7, Some("ro noexec")), Ok(MsFlags::MS_RDONLY | MsFlags::MS_NOEXEC));
        for (mode, options, remedy) in
            [(5, Some(""), "accessModes"), (1, None, "volumeMode"), (1, Some("hard"), "noatime")]
        {
            assert!(flags(mode, options).unwrap_err().message.contains(remedy), "{remedy}");
        }
    }
}
