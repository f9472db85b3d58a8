//! Announces that an address has moved. Neighbours would otherwise send to the former machine for about 40 s.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::AsRawFd;

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, SockaddrIn6, bind, sendto, setsockopt,
    socket, sockopt,
};

const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// Sends one announcement. Only Ethernet needs it.
pub(super) fn send(interface: &str, ip: IpAddr) -> io::Result<()> {
    let Some((link, mac)) = ethernet_of(interface)? else { return Ok(()) };
    match ip {
        IpAddr::V4(ip) => send_arp(&link, mac, ip),
        IpAddr::V6(ip) => send_advertisement(&link, mac, ip),
    }
}

/// Returns the link and the MAC address of an interface, unless it is of another kind than Ethernet.
pub(super) fn ethernet_of(interface: &str) -> io::Result<Option<(LinkAddr, [u8; 6])>> {
    let mut own = getifaddrs()?.filter(|found| found.interface_name == interface);
    let link = own.find_map(|found| found.address?.as_link_addr().copied());
    Ok(link.filter(|link| link.hatype() == libc::ARPHRD_ETHER).and_then(|link| Some((link, link.addr()?))))
}

/// Returns a frame that asks all neighbours for `target`.
pub(super) fn arp_request(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr) -> Vec<u8> {
    let ethernet = [&[0xff; 6][..], &mac, &(libc::ETH_P_ARP as u16).to_be_bytes()].concat();
    // Ethernet, IPv4, the sizes of their addresses, and a request.
    let arp = [0, 1, 8, 0, 6, 4, 0, 1];
    [&ethernet[..], &arp, &mac, &sender.octets(), &[0; 6], &target.octets()].concat()
}

/// Sends a gratuitous ARP request (RFC 5227, section 2.3).
fn send_arp(link: &LinkAddr, mac: [u8; 6], ip: Ipv4Addr) -> io::Result<()> {
    let frame = arp_request(mac, ip, ip);
    let socket = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, None)?;
    sendto(socket.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}

/// Sends an unsolicited neighbour advertisement (RFC 4861, section 7.2.6).
fn send_advertisement(link: &LinkAddr, mac: [u8; 6], ip: Ipv6Addr) -> io::Result<()> {
    // The type, the code, a checksum that the kernel fills in, and the flag "override".
    let head = [136, 0, 0, 0, 0x20, 0, 0, 0];
    let target_link_address = [2, 1];
    let message = [&head[..], &ip.octets(), &target_link_address, &mac].concat();
    let on_link = |ip| SockaddrIn6::from(SocketAddrV6::new(ip, 0, 0, link.ifindex() as u32));
    let socket = socket(AddressFamily::Inet6, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::IcmpV6)?;
    setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
    // The kernel may still be setting the address up.
    rustix::net::sockopt::set_ipv6_freebind(&socket, true)?;
    bind(socket.as_raw_fd(), &on_link(ip))?;
    sendto(socket.as_raw_fd(), &message, &on_link(ALL_NODES), MsgFlags::MSG_DONTWAIT)?;
    Ok(())
}
