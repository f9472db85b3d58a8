//! Ports that no other test uses, in this process or in another one.
//!
//! The ports of a stopped node are unbound, but the node needs them again when it restarts. A process therefore
//! locks whole blocks of ports until it exits, and hands out each port once.

use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::sync::{Mutex, PoisonError};

use cairn_client_protocol::key::local;

/// Ports for tests. They exclude the default ports of `cairnd`, the range from which `cairnd dev --base-port 0` draws,
/// and the kernel's ephemeral ports.
const RANGES: [Range<u16>; 3] = [2_048..7_168, 7_680..9_984, 61_056..65_408];

/// Number of ports that are locked together, and the most that one call can reserve.
const BLOCK_PORTS: u16 = 128;

static POOL: Mutex<Pool> = Mutex::new(Pool::new());

/// Reserves `count` consecutive ports that are currently free.
pub fn reserve(count: u16) -> Range<u16> {
    POOL.lock().unwrap_or_else(PoisonError::into_inner).reserve(count)
}

/// A stopped node whose directory was kept still has a key for its port, and clients trust no other server there.
fn is_free(port: u16) -> bool {
    let addresses = ["127.0.0.1", "0.0.0.0"].map(|host| format!("{host}:{port}"));
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok() && matches!(local::find(&addresses), Ok(None))
}

struct Pool {
    /// One abstract socket for each locked block. Like a port, its name belongs to the network namespace, and the
    /// kernel releases it when the process exits.
    locks: Vec<UnixListener>,
    /// The ports of the newest block that have not been handed out.
    unused: Range<u16>,
}

impl Pool {
    const fn new() -> Self {
        Self { locks: Vec::new(), unused: 0..0 }
    }

    fn reserve(&mut self, count: u16) -> Range<u16> {
        assert!(count <= BLOCK_PORTS, "{count} ports do not fit into a block");
        loop {
            if self.unused.len() < usize::from(count) {
                self.lock_block();
            }
            let ports = self.unused.start..self.unused.start + count;
            self.unused.start = ports.end;
            if ports.clone().all(is_free) {
                return ports;
            }
        }
    }

    fn lock_block(&mut self) {
        let lock = |first: u16| {
            let name = SocketAddr::from_abstract_name(format!("cairn-test-ports-{first}")).ok()?;
            Some((first, UnixListener::bind_addr(&name).ok()?))
        };
        let mut blocks = RANGES.into_iter().flat_map(|range| range.step_by(usize::from(BLOCK_PORTS)));
        let (first, lock) = blocks.find_map(lock).expect("a block of ports is left");
        self.locks.push(lock);
        self.unused = first..first + BLOCK_PORTS;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Two pools share nothing but the kernel, like two processes.
    #[test]
    fn two_pools_never_hand_out_the_same_unbound_port() {
        let mut pools = [Pool::new(), Pool::new()];
        let mut given = BTreeSet::new();
        for _ in 0..40 {
            for pool in &mut pools {
                assert!(pool.reserve(9).all(|port| given.insert(port)));
            }
        }
    }
}
