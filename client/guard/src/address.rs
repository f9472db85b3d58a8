//! An IP address that follows the application.
//!
//! The guard adds it with a lifetime that ends before the lease does, so the kernel removes it even if agent and guard are
//! killed. It is added again every second, because network managers delete foreign addresses when they reconfigure.
//!
//! `netlink` adds and removes it, `announce` updates the caches of the neighbours, and `probe` asks them for it.

mod announce;
mod netlink;
mod probe;

use std::net::IpAddr;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::lease::Moment;
use ipnet::IpNet;
use nix::ifaddrs::getifaddrs;
use nix::net::if_::{InterfaceFlags, if_nametoindex};
use nix::sys::socket::SockaddrStorage;
use rustix::thread::CapabilitySet;
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::print_error;

/// The shortest lease that leaves an address time to expire.
pub const LEASE_MIN: Duration = Duration::from_secs(5);
/// The capabilities for adding and announcing an address.
pub const CAPABILITIES: CapabilitySet = CapabilitySet::NET_ADMIN.union(CapabilitySet::NET_RAW);
/// Longest lifetime of an address.
pub const LIFETIME_MAX: Duration = Duration::from_secs(10);
/// Longest time for which the kernel keeps an expired address.
pub const EXPIRY_DELAY_MAX: Duration = Duration::from_secs(1);
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Longest time for which a frozen command waits for its addresses.
const RESTORE_WAIT_MAX: Duration = Duration::from_millis(100);
/// Number of announcements after an address has arrived, because one may be lost.
const ANNOUNCEMENTS: u32 = 5;

/// An address, and the network in which this machine has an address of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address(IpNet);

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parsed = text.parse().ok().or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
        let net = parsed.ok_or("expected an address such as 10.0.0.50/24 or fd00::50/64")?;
        let ip = net.addr();
        let is_edge = ip.is_ipv4() && net.prefix_len() < 31 && [net.network(), net.broadcast()].contains(&ip);
        if is_edge || ip.is_loopback() || ip.is_multicast() || ip.is_unspecified() {
            return Err("expected an unused address of the machines' network");
        }
        Ok(Self(net))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Address {
    /// Returns the address without its network.
    pub fn ip(self) -> IpAddr {
        self.0.addr()
    }

    /// Returns whether this machine has the address now.
    pub fn is_here(self) -> io::Result<bool> {
        Ok(own_networks()?.iter().any(|(_, own)| own.addr() == self.ip()))
    }

    /// Returns the name of the interface that gets the address.
    pub fn interface(self) -> io::Result<String> {
        self.choose(own_networks()?).map_err(io::Error::other)
    }

    /// Returns whether another machine replies for the address. Blocks for up to 3 s.
    pub fn is_elsewhere(self) -> io::Result<bool> {
        Ok(!self.is_here()? && probe::is_answered(&self.interface()?, self.ip())?)
    }

    /// Checks that the interface of the address is up and has a carrier. The error is a clause for messages.
    pub fn check_link(self) -> Result<(), String> {
        let ip = self.ip();
        // Network managers remove the machine's own address from a link that is down.
        let interface = self.interface().map_err(|_| format!("no interface is in the network of {ip}"))?;
        let mut own = getifaddrs().into_iter().flatten().filter(|found| found.interface_name == interface);
        match own.any(|found| found.flags.contains(InterfaceFlags::IFF_UP | InterfaceFlags::IFF_RUNNING)) {
            true => Ok(()),
            false => Err(format!("the link of {interface}, which is in the network of {ip}, is down")),
        }
    }

    fn choose(self, mut networks: Vec<(String, IpNet)>) -> Result<String, &'static str> {
        if networks.iter().any(|(_, own)| own.addr() == self.ip() && own.prefix_len() < own.max_prefix_len()) {
            return Err("it is this machine's own address");
        }
        networks
            .retain(|(_, own)| own.addr() != self.ip() && (own.contains(&self.ip()) || self.0.contains(&own.addr())));
        let nearest = networks.into_iter().max_by_key(|(_, own)| (own.contains(&self.ip()), own.prefix_len()));
        nearest.map(|(name, _)| name).ok_or("no interface of this machine is in its network")
    }
}

/// Returns this machine's addresses, each with the name of its interface.
fn own_networks() -> io::Result<Vec<(String, IpNet)>> {
    let ip = |any: SockaddrStorage| {
        any.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())).or_else(|| Some(any.as_sockaddr_in6()?.ip().into()))
    };
    let networks = getifaddrs()?.filter_map(|found| {
        let net = IpNet::with_netmask(ip(found.address?)?, ip(found.netmask?)?).ok()?;
        // A label such as `eth0:1` is no interface.
        Some((found.interface_name.split(':').next()?.to_owned(), net))
    });
    Ok(networks.collect())
}

/// Returns the whole seconds for which an address may be added if it must be gone after `left`.
fn lifetime(left: Duration) -> u32 {
    u32::try_from(left.saturating_sub(EXPIRY_DELAY_MAX).min(LIFETIME_MAX).as_secs()).unwrap_or(0)
}

/// An address on its interface.
#[derive(Clone)]
struct Assignment {
    ip: IpAddr,
    interface: String,
}

impl Assignment {
    /// Keeps the address at most until `deadline`, or removes it. The guard's timers must not wait for the kernel's lock.
    async fn apply(&self, deadline: Option<Moment>, announces: bool) -> io::Result<()> {
        let Self { ip, interface } = self.clone();
        let applied = spawn_blocking(move || {
            let index = if_nametoindex(interface.as_str())?;
            match deadline.map(|deadline| lifetime(deadline.left())) {
                None => netlink::remove(index, ip),
                Some(0) => Ok(()),
                Some(seconds) => netlink::add(index, ip, seconds)
                    .and_then(|()| if announces { announce::send(&interface, ip) } else { Ok(()) }),
            }
        });
        applied.await?.map_err(|error| failure(ip, &error))
    }

    /// Follows the deadlines until their sender is dropped.
    async fn keep(self, mut deadlines: watch::Receiver<Option<Moment>>, is_added: watch::Sender<bool>) {
        let (mut announced, mut has_failed) = (0_u32, false);
        while deadlines.has_changed().is_ok() {
            let deadline = *deadlines.borrow_and_update();
            let applied = self.apply(deadline, announced < ANNOUNCEMENTS).await;
            if let (Err(error), false) = (&applied, has_failed) {
                print_error(format_args!("cairn guard: {error}"));
            }
            has_failed = applied.is_err();
            announced = if has_failed || deadline.is_none() { 0 } else { announced.saturating_add(1) };
            is_added.send_replace(announced > 0);
            let _ = timeout(REFRESH_INTERVAL, deadlines.changed()).await;
        }
        // After a failure, the address still expires.
        let _ = self.apply(None, false).await;
    }
}

fn failure(ip: IpAddr, error: &io::Error) -> io::Error {
    io::Error::other(format!("cannot use the address {ip}: {}", Cause(error)))
}

/// The addresses of one run.
#[derive(Default)]
pub(crate) struct Addresses {
    deadline: watch::Sender<Option<Moment>>,
    /// The task of each address, and whether it has added that.
    keepers: Vec<(JoinHandle<()>, watch::Receiver<bool>)>,
}

impl Addresses {
    /// Adds an address, if there is a deadline.
    pub(crate) async fn add(&mut self, address: Address) -> io::Result<()> {
        let ip = address.ip();
        let assignment = Assignment { ip, interface: address.interface().map_err(|error| failure(ip, &error))? };
        let deadline = *self.deadline.borrow();
        assignment.apply(deadline, false).await?;
        let (report, is_added) = watch::channel(true);
        self.keepers.push((tokio::spawn(assignment.keep(self.deadline.subscribe(), report)), is_added));
        Ok(())
    }

    /// Sets the time by which the addresses must be gone. `None` withdraws them now.
    pub(crate) fn set_deadline(&self, deadline: Option<Moment>) {
        self.deadline.send_replace(deadline);
    }

    /// Adds withdrawn addresses again, and waits briefly until the command can send from them.
    pub(crate) async fn restore(&mut self, deadline: Moment) {
        self.set_deadline(Some(deadline));
        let added = async {
            for (_, is_added) in &mut self.keepers {
                let _ = is_added.wait_for(|is_added| *is_added).await;
            }
        };
        let _ = timeout(RESTORE_WAIT_MAX, added).await;
    }

    /// Removes the addresses, and waits until they are gone.
    pub(crate) async fn remove(self) {
        drop(self.deadline);
        for (keeper, _) in self.keepers {
            let _ = keeper.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_client_protocol::lease::Term;

    use super::*;

    #[test]
    fn address_goes_to_the_interface_of_its_network() {
        let own = [("vpn", "10.0.0.2/8"), ("lan", "10.1.0.2/24"), ("lan", "10.1.0.50/32"), ("six", "fd00::2/128")];
        let own = Vec::from(own.map(|(name, net)| (name.to_owned(), net.parse().unwrap())));
        let choose = |text: &str| text.parse::<Address>()?.choose(own.clone());
        assert_eq!(
            ["10.1.0.50/24", "10.1.0.50", "fd00::50/64"].map(|text| choose(text).unwrap()),
            ["lan", "lan", "six"]
        );
        for wrong in ["10.1.0.2/24", "10.1.0.0/24", "10.1.0.255/24", "192.0.2.1/24", "10.1.0.50/33", "::1", "host"] {
            assert!(choose(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn address_outlasts_a_refresh_under_the_shortest_lease() {
        let term = Term::new(Moment::at(Duration::ZERO), LEASE_MIN);
        let left = term.kill_at().since_boot() - term.renew_at().since_boot();
        let lasts = Duration::from_secs(lifetime(left).into());
        assert!(lasts > REFRESH_INTERVAL && lasts + EXPIRY_DELAY_MAX <= left);
    }
}
