//! Whether a directory that looks like a node's spool is that node's.
//!
//! The marker in a spool is no secret. If a remote node keeps its data below a directory such as /var/tmp, any user of
//! this machine can create a spool at that path, and would receive other users' files.

use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rustix::fs::Mode;
use rustix::process::geteuid;

/// Returns whether no stranger can have created `dir`, or else whether the node at `endpoint` is on this machine. Only
/// the second question may block, on the look-up of a host name.
pub(crate) fn is_genuine(dir: &Path, endpoint: &str) -> bool {
    (is_reserved_spool(dir) && dir.canonicalize().is_ok_and(|real| is_reserved_spool(&real)))
        || is_local_endpoint(endpoint)
}

fn is_reserved_spool(spool: &Path) -> bool {
    let Some(data) = spool.parent() else { return false };
    // The group may write to a data directory that is a Kubernetes volume. It is the spool's group.
    fs::metadata(data).is_ok_and(|about| about.mode() & 0o002 == 0) && data.ancestors().all(is_reserved_entry)
}

fn is_reserved_entry(path: &Path) -> bool {
    let Some(parent) = path.parent() else { return true };
    let (Ok(entry), Ok(parent)) = (fs::symlink_metadata(path), fs::metadata(parent)) else { return false };
    is_reserved(geteuid().as_raw(), entry.uid(), parent.mode())
}

/// Returns whether only root, `user` or the directory's owner can have put `owner`'s entry into a directory with this mode.
fn is_reserved(user: u32, owner: u32, mode: u32) -> bool {
    mode & 0o022 == 0 || (mode & Mode::SVTX.as_raw_mode() != 0 && [0, user].contains(&owner))
}

/// Returns whether an endpoint is a Unix socket, or has an address of this machine. This call blocks.
pub(crate) fn is_local_endpoint(endpoint: &str) -> bool {
    endpoint.starts_with("unix:") || endpoint.to_socket_addrs().is_ok_and(|mut all| all.any(is_local_address))
}

fn is_local_address(address: SocketAddr) -> bool {
    let any: IpAddr = if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // Connecting sends nothing. It selects the source address, which for a local destination is that destination.
    let source =
        UdpSocket::bind((any, 0)).and_then(|socket| socket.connect(address).and_then(|()| socket.local_addr()));
    address.ip().is_loopback() || source.is_ok_and(|source| source.ip() == address.ip() || source.ip().is_loopback())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{DirBuilderExt, PermissionsExt};

    use super::*;

    #[test]
    fn only_the_entry_of_a_stranger_in_a_shared_directory_is_suspect() {
        assert!(is_reserved(7, 8, 0o755) && is_reserved(7, 7, 0o1777) && is_reserved(7, 0, 0o1777));
        assert!(!is_reserved(7, 8, 0o1777) && !is_reserved(7, 8, 0o775) && !is_reserved(7, 0, 0o777));
    }

    #[test]
    fn spool_in_a_shared_directory_needs_a_local_endpoint() {
        let shared = tempfile::tempdir().unwrap();
        let spool = shared.path().join("data/spool");
        fs::DirBuilder::new().recursive(true).mode(0o750).create(&spool).unwrap();
        // This endpoint has no address, so it is not local.
        let remote = "remote";
        fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o700)).unwrap();
        assert!(is_genuine(&spool, remote));
        fs::set_permissions(shared.path(), fs::Permissions::from_mode(0o777)).unwrap();
        assert!(!is_genuine(&spool, remote));
        assert!(is_genuine(&spool, "127.0.0.1:7420") && is_genuine(&spool, "unix:/run/cairnd.sock"));
    }
}
