//! A private network with rate-limited links.
//!
//! The process re-executes itself in a new network namespace ([`enter`]). The limit and rsync use the rate-limited
//! loopback interface of that namespace. Each node gets a further namespace, which a veth pair connects to a bridge
//! in the first one ([`Network`]):
//!
//! ```text
//! benchmark 10.77.0.254 ── bridge ─┬─ port0 ══ eth0  10.77.0.1
//!                                  └─ port1 ══ eth0  10.77.0.2
//! ```
//!
//! No namespace is mounted or named, so the kernel removes them with the last process, however the benchmark ends.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use cairn_client_terminal::programs::on_path;
use cairn_client_terminal::report::Report;
use cairn_store::proc::Process;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::program::tied;

/// Environment variable that holds the id of the original network namespace after the re-execution.
const APART: &str = "CAIRN_BENCH_APART";
/// Packet size of the links in bytes. It is about that of loopback, so headers cost the nodes and the limit the same.
const MTU_BYTES: &str = "65535";
/// Burst size of a link in bytes: a few packets.
const BURST_BYTES: u32 = 256 << 10;
/// How long a packet may be queued before it is dropped, as in a switch. The syntax is that of `tc`.
const QUEUE: &str = "50ms";
/// Address of the benchmark on the bridge, with the prefix length.
const BRIDGE_ADDRESS: &str = "10.77.0.254/24";

/// Re-executes this program in a new network namespace. In that namespace, limits loopback to `rate` bytes per second
/// and returns.
pub(crate) fn enter(rate: u64) -> Result<(), Report> {
    let Tools { unshare, ip, tc, .. } = Tools::find()?;
    let here = std::fs::read_link(Process::own().path("ns/net")).unwrap_or_default();
    if std::env::var_os(APART).is_some_and(|outside| outside != here.as_os_str()) {
        run(tied(&ip), "link set lo up")?;
        return run(tied(&tc), &rate_limit("lo", rate));
    }
    let apart = || {
        let mut command = Command::new(unshare.as_os_str());
        command.arg("--net");
        if !rustix::process::geteuid().is_root() {
            command.args(["--map-current-user", "--keep-caps"]);
        }
        command
    };
    run(apart(), "true")?;
    let own =
        std::env::current_exe().map_err(|error| Report::internal(format!("cannot find this executable: {error}")))?;
    // Use `exec`, so that signals and the exit code need no forwarding.
    let error = apart().arg("--").arg(own).args(std::env::args_os().skip(1)).env(APART, here).exec();
    Err(Report::internal(format!("cannot start {}: {error}", unshare.display())))
}

/// Hosts on a bridge, each behind a link that is rate-limited in each direction.
pub(crate) struct Network {
    hosts: Vec<Host>,
}

/// One network namespace of a [`Network`].
pub(crate) struct Host {
    pub(crate) address: Ipv4Addr,
    namespace: File,
    nsenter: Box<Path>,
}

impl Network {
    /// Creates `count` hosts with links of `rate` bytes per second. Must be called after [`enter`].
    pub(crate) fn create(count: u16, rate: u64) -> Result<Self, Report> {
        let Tools { unshare, nsenter, ip, tc } = Tools::find()?;
        run(tied(&ip), "link add bridge0 up type bridge")?;
        run(tied(&ip), &format!("address add {BRIDGE_ADDRESS} dev bridge0"))?;
        let mut hosts = Vec::new();
        for nth in (0..u8::MAX).take(count.into()) {
            let namespace = new_namespace(&unshare).map_err(|error| failed("unshare --net", error))?;
            let host = Host { address: Ipv4Addr::new(10, 77, 0, nth + 1), namespace, nsenter: nsenter.clone() };
            let port = format!("port{nth}");
            let peer = format!("name eth0 mtu {MTU_BYTES} netns {}", host.namespace_path());
            run(tied(&ip), &format!("link add {port} mtu {MTU_BYTES} type veth peer {peer}"))?;
            run(tied(&ip), &format!("link set {port} master bridge0 up"))?;
            run(host.command(&ip), "link set lo up")?;
            run(host.command(&ip), &format!("address add {}/24 dev eth0", host.address))?;
            run(host.command(&ip), "link set eth0 up")?;
            // A queue limits only outgoing packets, so each end of the pair needs one.
            run(tied(&tc), &rate_limit(&port, rate))?;
            run(host.command(&tc), &rate_limit("eth0", rate))?;
            hosts.push(host);
        }
        Ok(Self { hosts })
    }

    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Connects the first host to the second. Returns their ends of the connection, in that order.
    pub(crate) fn connect(&self) -> io::Result<(TcpStream, TcpStream)> {
        let [first, second, ..] = self.hosts.as_slice() else { return Err(io::ErrorKind::NotFound.into()) };
        let listener = second.inside(|| TcpListener::bind((second.address, 0)))?;
        let outgoing = first.inside(|| TcpStream::connect(listener.local_addr()?))?;
        Ok((outgoing, listener.accept()?.0))
    }
}

impl Host {
    /// Returns a command that runs `program` on this host, and dies with this process.
    pub(crate) fn command(&self, program: &Path) -> Command {
        let mut command = tied(&self.nsenter);
        command.arg(format!("--net={}", self.namespace_path())).arg("--").arg(program);
        command
    }

    /// Returns a path through which child processes can open the namespace.
    fn namespace_path(&self) -> String {
        Process::of(std::process::id()).path(format!("fd/{}", self.namespace.as_raw_fd())).display().to_string()
    }

    /// Runs `open` on a temporary thread in this host's namespace. A socket stays in the namespace that created it.
    fn inside<T: Send>(&self, open: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let moved = || {
            move_into_link_name_space(self.namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            open()
        };
        std::thread::scope(|scope| scope.spawn(moved).join()).map_err(|_| io::Error::other("a thread failed"))?
    }
}

/// Creates a network namespace, which lives as long as the returned file or a process in it.
fn new_namespace(unshare: &Path) -> io::Result<File> {
    let mut cat = tied(unshare);
    let mut cat = cat.args(["--net", "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn()?;
    let mut open = || {
        let (input, output) = cat.stdin.as_mut().zip(cat.stdout.as_mut()).ok_or(io::ErrorKind::BrokenPipe)?;
        // The echo shows that the process has entered its namespace.
        input.write_all(b"\n")?;
        output.read_exact(&mut [0])?;
        File::open(Process::of(cat.id()).path("ns/net"))
    };
    let namespace = open();
    // `wait` closes the input, which ends `cat`.
    cat.wait()?;
    namespace
}

/// Returns the arguments of `tc` that limit the outgoing packets of `device` to `rate` bytes per second.
fn rate_limit(device: &str, rate: u64) -> String {
    format!("qdisc add dev {device} root tbf rate {rate}bps burst {BURST_BYTES} latency {QUEUE}")
}

/// The programs that set up the network.
struct Tools {
    unshare: Box<Path>,
    nsenter: Box<Path>,
    ip: Box<Path>,
    tc: Box<Path>,
}

impl Tools {
    fn find() -> Result<Self, Report> {
        Ok(Self {
            unshare: tool("unshare", "util-linux")?,
            nsenter: tool("nsenter", "util-linux")?,
            ip: tool("ip", "iproute2")?,
            tc: tool("tc", "iproute2")?,
        })
    }
}

/// Finds a program on `PATH` or in `/usr/sbin`, which is often only on root's `PATH`.
fn tool(name: &str, package: &str) -> Result<Box<Path>, Report> {
    let of_root = || Some(Path::new("/usr/sbin").join(name)).filter(|file| file.is_file()).map(Into::into);
    on_path(name).or_else(of_root).ok_or_else(|| {
        let hint = format!("install it (Debian: apt-get install {package})");
        Report {
            hint: Some(hint),
            ..Report::internal(format!("cannot find {name}, which is needed to limit the link rate"))
        }
    })
}

/// Runs `command` with the space-separated `arguments`. Its own process group shields it from Ctrl-C.
fn run(mut command: Command, arguments: &str) -> Result<(), Report> {
    let done = command.args(arguments.split(' ')).process_group(0).output();
    let done = done.map_err(|error| failed(arguments, error))?;
    if done.status.success() { Ok(()) } else { Err(failed(arguments, String::from_utf8_lossy(&done.stderr).trim())) }
}

fn failed(step: &str, why: impl std::fmt::Display) -> Report {
    let hint = "run as root, on a kernel with veth, bridge and tc's tbf; in a container, allow network namespaces";
    let message = format!("cannot set up the rate-limited links: `{step}` failed: {why}");
    Report { hint: Some(hint.into()), ..Report::internal(message) }
}
