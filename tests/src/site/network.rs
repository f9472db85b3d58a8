//! One network namespace per node. The caller's own namespace is the router between them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::process::Command;

use anyhow::Context;
use rustix::process::Pid;

use super::image::run;
use crate::Run;
use crate::agent::process;

/// Priority of the routing rules that drop packets. They precede the routing tables.
const PRIORITY: &str = "100";

/// The network between the nodes. It disappears with this process at the latest.
pub struct Network {
    dropped: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates one namespace per node. The caller must be in private network and mount namespaces.
    pub fn make(nodes: usize) -> anyhow::Result<Self> {
        // Named namespaces are mounts under /run/netns. A private tmpfs hides them from other processes.
        std::fs::create_dir_all("/run/netns")?;
        run(Command::new("mount").args(["-t", "tmpfs", "none", "/run/netns"]))?;
        ip(&["link", "set", "lo", "up"])?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot enable IP forwarding")?;
        for number in 0..nodes {
            let (name, port) = (name(number), format!("port{number}"));
            ip(&["netns", "add", &name])?;
            ip(&["link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns", &name])?;
            ip(&["addr", "add", &format!("{}/24", router(number)), "dev", &port])?;
            ip(&["link", "set", &port, "up"])?;
            ip(&["-n", &name, "addr", "add", &format!("{}/24", Self::address(number)), "dev", "eth0"])?;
            ip(&["-n", &name, "link", "set", "eth0", "up"])?;
            ip(&["-n", &name, "link", "set", "lo", "up"])?;
            ip(&["-n", &name, "route", "add", "default", "via", &router(number)])?;
        }
        Ok(Self { dropped: BTreeSet::new() })
    }

    /// Returns the IP address of a node.
    pub fn address(number: usize) -> String {
        format!("10.78.{number}.2")
    }

    /// Returns the command prefix that runs a program in a node's namespace.
    pub fn before(number: usize) -> Vec<OsString> {
        // `ip netns exec` would also copy the mounts, and so keep the disks of other nodes mounted.
        vec!["nsenter".into(), format!("--net=/run/netns/{}", name(number)).into()]
    }

    /// Returns the processes in a node's namespace.
    pub fn processes(number: usize) -> Vec<Pid> {
        let listed = Run::of(Command::new("ip").args(["netns", "pids", &name(number)])).expect(0);
        listed.text().lines().map(process).collect()
    }

    /// Drops all packets for each `(from, to)` pair.
    pub fn drop_packets(&mut self, pairs: &BTreeSet<(usize, usize)>) -> anyhow::Result<()> {
        for pair in pairs {
            rule("add", *pair)?;
            self.dropped.insert(*pair);
        }
        Ok(())
    }

    /// Stops dropping packets.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        std::mem::take(&mut self.dropped).into_iter().try_for_each(|pair| rule("del", pair))
    }
}

fn rule(verb: &str, (from, to): (usize, usize)) -> anyhow::Result<()> {
    let (from, to) = (Network::address(from), Network::address(to));
    ip(&["rule", verb, "from", &from, "to", &to, "priority", PRIORITY, "blackhole"])
}

fn name(number: usize) -> String {
    format!("cairn{number}")
}

fn router(number: usize) -> String {
    format!("10.78.{number}.1")
}

fn ip(words: &[&str]) -> anyhow::Result<()> {
    run(Command::new("ip").args(words))
}
