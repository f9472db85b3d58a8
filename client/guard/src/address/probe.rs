//! Asks the neighbours whether one of them has an address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6};
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{LinkAddr, MsgFlags, sendto};
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_ipv6_multicast_hops, set_socket_timeout};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, eth, ipproto, recv, socket_with};

use super::announce::{arp_request, ethernet_of};

/// Number of requests, and the time for which each one waits for a reply.
const REQUESTS: u32 = 3;
const REPLY_TIMEOUT: Duration = Duration::from_millis(300);
/// Number of bytes of a packet that are read.
const PACKET_BYTES: usize = 64;
/// The types of a neighbour solicitation and of an advertisement.
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The bits in which two further addresses differ. A router that also replies for both replies for any.
const CONTROL_BITS: [u8; 2] = [0b0100, 0b1010];

/// The sender of a reply: its MAC address, or nothing under IPv6.
type Sender = Vec<u8>;

/// Returns whether another machine has the address. Only Ethernet can tell.
pub(super) fn is_answered(interface: &str, ip: IpAddr) -> io::Result<bool> {
    let Some((link, mac)) = ethernet_of(interface)? else { return Ok(false) };
    let ask_for = |bits: u8| match ip {
        IpAddr::V4(ip) => probe_arp(&link, mac, (ip.to_bits() ^ u32::from(bits)).into()),
        // Nobody numbers machines in these bits.
        IpAddr::V6(ip) => solicit(&link, mac, (ip.to_bits() ^ (u128::from(bits) << 56)).into()),
    };
    let Some(sender) = ask_for(0)? else { return Ok(false) };
    for bits in CONTROL_BITS {
        if ask_for(bits)?.as_ref() != Some(&sender) {
            return Ok(true);
        }
    }
    Err(io::Error::other("a router replies for every address"))
}

/// Sends ARP probes, which change no neighbour's cache (RFC 5227, section 2.1).
fn probe_arp(link: &LinkAddr, mac: [u8; 6], ip: Ipv4Addr) -> io::Result<Option<Sender>> {
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, Some(eth::ARP))?;
    let frame = arp_request(mac, Ipv4Addr::UNSPECIFIED, ip);
    let send = || Ok(sendto(socket.as_raw_fd(), &frame, link, MsgFlags::MSG_DONTWAIT).map(drop)?);
    // The sender's two addresses follow the headers of Ethernet and ARP.
    ask(&socket, send, |packet| Some(packet.get(22..32)?.strip_suffix(&ip.octets())?.into()))
}

/// Sends neighbour solicitations (RFC 4861, section 7.2.2).
fn solicit(link: &LinkAddr, mac: [u8; 6], ip: Ipv6Addr) -> io::Result<Option<Sender>> {
    let socket = socket_with(AddressFamily::INET6, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::ICMPV6))?;
    set_ipv6_multicast_hops(&socket, 255)?;
    let [.., high, low] = ip.segments();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | high, low);
    let to = SocketAddrV6::new(group, 0, 0, link.ifindex() as u32);
    let source_link_address = [1, 1];
    let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &ip.octets(), &source_link_address, &mac].concat();
    let send = || Ok(rustix::net::sendto(&socket, &message, SendFlags::DONTWAIT, &to).map(drop)?);
    let is_reply = |packet: &[u8]| packet.first() == Some(&ADVERTISEMENT) && packet.get(8..24) == Some(&ip.octets());
    ask(&socket, send, |packet| is_reply(packet).then(Sender::new))
}

fn ask(
    socket: &OwnedFd,
    send: impl Fn() -> io::Result<()>,
    sender_of: impl Fn(&[u8]) -> Option<Sender>,
) -> io::Result<Option<Sender>> {
    set_socket_timeout(socket, Timeout::Recv, Some(REPLY_TIMEOUT))?;
    let mut packet = [0; PACKET_BYTES];
    for _ in 0..REQUESTS {
        send()?;
        let sent = Instant::now();
        while sent.elapsed() < REPLY_TIMEOUT {
            match recv(socket, &mut packet, RecvFlags::empty()) {
                Ok((length, _)) => {
                    if let Some(sender) = packet.get(..length).and_then(&sender_of) {
                        return Ok(Some(sender));
                    }
                }
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(None)
}
