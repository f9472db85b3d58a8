//! The flags of `cairnd` that depend on the host, and the calls of `cairnd init` and `cairnd join`.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::report::Report;
use tokio::process::Command;

use crate::args::MemberArgs;
use crate::health::is_local;
use crate::host_dir::{HostDir, SECRET};
use crate::names;
use crate::objects::Host;

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

pub(super) struct Daemon<'a> {
    args: &'a MemberArgs,
    flags: Vec<String>,
}

impl<'a> Daemon<'a> {
    /// Fails while Kubernetes still lists the address that the host had before its restart.
    pub(super) fn on(host: &Host, args: &'a MemberArgs) -> Result<Self, Report> {
        let name = &host.metadata.name;
        let address = host.address().filter(|address| is_local(*address)).ok_or_else(|| {
            let message = format!("Kubernetes does not list an address of this host as the first of node {name}");
            Report::invalid(message, "check `kubectl get nodes -o wide`, and the kubelet's --node-ip")
        })?;
        let all: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let http = if args.expose_http { all } else { Ipv4Addr::LOCALHOST.into() };
        let mut flags = vec![
            format!("--config={}", args.config.display()),
            format!("--set=node.name={}", names::member_of(name)),
            format!("--set=node.dir={}", HostDir::new(&args.pod.host_dir).node().display()),
            format!("--set=node.advertise={address}"),
            format!("--set=listen.rpc={}", SocketAddr::new(all, args.rpc_port)),
            format!("--set=listen.data={}", SocketAddr::new(all, args.data_port)),
            format!("--set=listen.http={}", SocketAddr::new(http, args.http_port)),
        ];
        flags.extend(host.metadata.labels.get(ZONE_LABEL).map(|zone| format!("--set=node.zone={zone}")));
        Ok(Self { args, flags })
    }

    /// Runs a command of `cairnd` with the secret on the host's disk. An error has its exit code.
    pub(super) async fn run(&self, command: &[&str]) -> Result<(), Report> {
        let output = Command::new(&*find_cairnd("use an image that has both programs")?)
            .args(command)
            .args(&self.flags)
            .arg(format!("--set=cluster.secret_file={}", self.args.pod.host_dir.join(SECRET).display()))
            .kill_on_drop(true)
            .output()
            .await
            .map_err(Report::io("cannot run cairnd"))?;
        let one_line = |bytes| String::from_utf8_lossy(bytes).lines().collect::<Vec<_>>().join("; ");
        if output.status.success() {
            tracing::info!("{}", String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default());
            return Ok(());
        }
        let message = format!("`cairnd {}` failed: {}", command.join(" "), one_line(&output.stderr));
        let exit = output.status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1);
        Err(Report { exit, hint: None, ..Report::internal(message) })
    }

    /// Writes the flags for `cairnd start`. With `peers`, the members find each other even if all addresses are new.
    pub(super) fn write_flags(&self, peers: &[String]) -> Result<(), Report> {
        let peers = peers.iter().map(|peer| format!("--peer={peer}"));
        let flags: Vec<String> = self.flags.iter().cloned().chain(peers).collect();
        let file = &self.args.flags_file;
        std::fs::write(file, flags.join("\n")).map_err(Report::io(format!("cannot write {}", file.display())))
    }
}
