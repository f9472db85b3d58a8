//! This machine's own addresses, as its routing table chooses them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};

use cairn_store::proc;

use crate::failure::{Failure, UNAVAILABLE};

/// Addresses that are reserved for documentation, so that only a default route matches them.
const ANYWHERE: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// Returns the address from which this machine would connect to `target`. Connecting a UDP socket sends no packet.
fn source(target: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((wildcard(target.is_ipv6()), 0)).ok()?;
    socket.connect(target).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

/// Returns the address that stands for all addresses of this machine.
pub(crate) fn wildcard(is_ipv6: bool) -> IpAddr {
    if is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// Returns this machine's address on the route to `HOST:PORT`.
pub(crate) fn address_towards(endpoint: &str) -> Option<IpAddr> {
    endpoint.to_socket_addrs().ok()?.find_map(source)
}

/// Returns this machine's address on the route to the first seed that has one.
pub(crate) fn address_towards_any(seeds: &[String]) -> Result<IpAddr, Failure> {
    seeds.iter().find_map(|seed| address_towards(seed)).ok_or_else(|| {
        Failure::new(format!("this machine has no route to {}", seeds.join(" or ")))
            .exit(UNAVAILABLE)
            .hint("check the network, or pass a member's address as --seed; nothing was changed")
    })
}

/// Returns this machine's address on the default route, or else in its first IPv4 network.
pub(crate) fn main_address() -> Option<IpAddr> {
    let table = proc::read("net/route").unwrap_or_default();
    let targets = ANYWHERE.into_iter().chain(table.lines().filter_map(first_host));
    let is_usable = |address: &IpAddr| match address {
        IpAddr::V4(address) => !address.is_loopback() && !address.is_unspecified(),
        IpAddr::V6(address) => !address.is_loopback() && !address.is_unicast_link_local(),
    };
    targets.filter_map(|target| source((target, 1).into())).find(is_usable)
}

/// Returns the first host of the network in a line of `/proc/net/route`.
fn first_host(line: &str) -> Option<IpAddr> {
    let network = u32::from_str_radix(line.split_whitespace().nth(1)?, 16).ok()?;
    Some(Ipv4Addr::from(u32::from_be(network) | 1).into())
}

/// Whether `HOST:PORT` is known to be on another machine.
pub(crate) fn is_remote(endpoint: &str) -> bool {
    let is_own = |target: SocketAddr| target.ip().is_loopback() || source(target) == Some(target.ip());
    endpoint.to_socket_addrs().is_ok_and(|mut targets| !targets.any(is_own))
}
