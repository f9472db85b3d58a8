//! The two requests of rtnetlink(7) that an address needs.
//!
//! The address has the longest prefix, because the kernel would delete the machine's own address together with an expiring
//! primary one of the same network. It is never preferred, so that outgoing connections do not use it.

use std::io;
use std::net::IpAddr;

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

/// Size of `nlmsghdr`, in bytes.
const HEADER_BYTES: usize = 16;

/// Adds the address to the interface with this index, or sets its lifetime.
pub(super) fn add(index: u32, ip: IpAddr, seconds: u32) -> io::Result<()> {
    // `ifa_cacheinfo` has the preferred and the valid lifetime, and two times that the kernel sets.
    let lifetimes = attribute(libc::IFA_CACHEINFO, [0, seconds, 0, 0].map(u32::to_ne_bytes).as_flattened());
    request(libc::RTM_NEWADDR, libc::NLM_F_CREATE | libc::NLM_F_REPLACE, &[describe(index, ip), lifetimes].concat())
}

/// Removes the address, if it is there.
pub(super) fn remove(index: u32, ip: IpAddr) -> io::Result<()> {
    match request(libc::RTM_DELADDR, 0, &describe(index, ip)) {
        Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => Ok(()),
        removed => removed,
    }
}

/// Returns an `ifaddrmsg` with the address.
fn describe(index: u32, ip: IpAddr) -> Vec<u8> {
    let (family, prefix, flags, octets) = match ip {
        IpAddr::V4(ip) => (libc::AF_INET, 32, 0, ip.octets().to_vec()),
        IpAddr::V6(ip) => (libc::AF_INET6, 128, libc::IFA_F_NODAD, ip.octets().to_vec()),
    };
    let head = [family as u8, prefix, flags as u8, libc::RT_SCOPE_UNIVERSE];
    let [local, peer] = [libc::IFA_LOCAL, libc::IFA_ADDRESS].map(|kind| attribute(kind, &octets));
    [&head[..], &index.to_ne_bytes(), &local, &peer].concat()
}

/// Returns an `rtattr`. The size of `value` must be a multiple of 4 bytes.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    [&(4 + value.len() as u16).to_ne_bytes(), &kind.to_ne_bytes(), value].concat()
}

fn request(kind: u16, flags: i32, body: &[u8]) -> io::Result<()> {
    let length = (HEADER_BYTES + body.len()) as u32;
    let flags = (libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags) as u16;
    let message = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], body].concat();
    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    send(&socket, &message, SendFlags::empty())?;
    // The kernel has replied during `send`, with a header and a negated error number.
    let mut reply = [0; HEADER_BYTES + 4];
    recv(&socket, &mut reply, RecvFlags::DONTWAIT)?;
    let [.., a, b, c, d] = reply;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
