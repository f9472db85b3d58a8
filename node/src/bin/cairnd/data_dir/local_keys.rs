//! The key files that a node leaves in its data directory for the users of its machine, and the links through which
//! clients find them (see [`cairn_client_protocol::key::local`]).

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown, lchown};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use cairn_client_protocol::key::Key;
use cairn_client_protocol::key::local::{APPLICATION_FILE, OPERATOR_FILE, RuntimeDir};
use cairn_node::cluster::keyring::{Keyring, Purpose};
use cairn_node::config::{Config, is_loopback};
use cairn_node::core::Core;
use cairn_node::core::pace::Pace;
use cairn_node::history::HistoryRole;
use cairn_store::disk::FORMER;
use cairn_store::id::Incarnation;
use rustix::fs::Mode;
use rustix::net::{AddressFamily, SocketType, sockopt};
use rustix::process::{geteuid, umask};

use crate::data_dir::durable;

/// Interval at which the files and links are checked. Members change, and programs clean up runtime directories.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The parts of a data directory that contain names or bytes of segments, besides the spool.
const PRIVATE: [&str; 6] = ["catalogue", FORMER, "log", "quarantine", "segments", "snapshots"];

/// Adds to the umask, so that only an explicit `chmod` can open a new spool to everyone.
pub(crate) fn forbid_public_writes() {
    umask(umask(Mode::WOTH) | Mode::WOTH);
}

/// Keeps users outside the spool's group away from the data and the socket. A spool that everyone may write to was
/// opened on purpose, and stays so.
pub(crate) fn protect(config: &Config) -> io::Result<()> {
    let Ok(spool) = fs::metadata(config.dir.join("spool")) else { return Ok(()) };
    // A user who may write here could move a key file into the spool, and have it saved.
    withdraw(&config.dir, |_| 0o022)?;
    // A user who may read the lock could hold it while the node restarts.
    withdraw(&config.dir.join("lock"), |_| 0o077)?;
    withdraw(&config.dir.join("spool"), |_| if is_public(&spool) { 0 } else { 0o007 })?;
    // The subdirectories of `segments` too, because another user may have opened them already.
    let shards = fs::read_dir(config.dir.join("segments")).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in PRIVATE.map(|name| config.dir.join(name)).into_iter().chain(shards.filter(|path| path.is_dir())) {
        withdraw(&path, |about| if about.gid() == spool.gid() { 0o027 } else { 0o077 })?;
    }
    protect_socket(config)
}

/// Works like [`protect`], for the socket alone.
pub(crate) fn protect_socket(config: &Config) -> io::Result<()> {
    let spool = fs::metadata(config.dir.join("spool"))?;
    let Some(socket) = config.listen.unix.as_ref().filter(|_| !is_public(&spool)) else { return Ok(()) };
    // The socket gives the rights of the applications' key, so it follows the same rule.
    let is_shared = spool.mode() & 0o020 != 0 && lchown(socket, None, Some(spool.gid())).is_ok();
    withdraw(socket, |_| if is_shared { 0o007 } else { 0o077 })
}

fn is_public(spool: &Metadata) -> bool {
    spool.mode() & 0o002 != 0
}

/// Removes these bits from the mode of `path`, unless it is missing or belongs to another user, like the root of a
/// Kubernetes volume.
fn withdraw(path: &Path, bits: impl FnOnce(&Metadata) -> u32) -> io::Result<()> {
    let is_ours = |about: &Metadata| geteuid().is_root() || about.uid() == geteuid().as_raw();
    let Some(about) = fs::metadata(path).ok().filter(is_ours) else { return Ok(()) };
    let (mode, bits) = (about.mode() & 0o7777, bits(&about));
    if mode & bits == 0 {
        Ok(())
    } else {
        fs::set_permissions(path, Permissions::from_mode(mode & !bits)).map_err(at(path))
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Writes the key files, or removes them if the cluster has no key.
///
/// The applications' key is readable by the group that may write to the spool, which can use the Unix socket as well.
pub(crate) fn write(config: &Config, ring: &Keyring, incarnation: Incarnation) -> io::Result<()> {
    let Some(cluster) = ring.pin else { return remove(&config.dir) };
    let spool = fs::metadata(config.dir.join("spool"))?;
    let group = (spool.mode() & 0o020 != 0).then_some(spool.gid());
    let [endpoint, ..] = &config.listen.advertised;
    for (file, purpose, group) in
        [(OPERATOR_FILE, Purpose::Operator, None), (APPLICATION_FILE, Purpose::Application, group)]
    {
        let key = Key { secret: ring.secret(incarnation, purpose), cluster, endpoints: vec![endpoint.clone()] };
        let path = config.dir.join(file);
        replace(&path, &format!("{}\n", key.to_line()), group).map_err(at(&path))?;
    }
    Ok(())
}

/// Removes the key files, which leaves their links without effect.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    [OPERATOR_FILE, APPLICATION_FILE].into_iter().try_for_each(|file| durable::remove(&dir.join(file)))
}

/// Gives a file this text, and makes it readable by its owner and `group` only.
fn replace(path: &Path, text: &str, group: Option<u32>) -> io::Result<()> {
    if durable::read(path).ok().flatten().as_deref() == Some(text) {
        return share(&File::open(path)?, group);
    }
    let draft = path.with_extension("tmp");
    durable::remove(&draft)?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(&draft)?;
    file.write_all(text.as_bytes())?;
    share(&file, group)?;
    file.sync_all()?;
    fs::rename(&draft, path)
}

fn share(file: &File, group: Option<u32>) -> io::Result<()> {
    let about = file.metadata()?;
    let is_shared = group.is_some_and(|group| about.gid() == group || fchown(file, None, Some(group)).is_ok());
    let mode = if is_shared { 0o640 } else { 0o600 };
    if about.mode() & 0o7777 == mode { Ok(()) } else { file.set_permissions(Permissions::from_mode(mode)) }
}

/// Publishes the keys of one node.
pub(crate) struct Publisher {
    config: Config,
    incarnation: Incarnation,
    /// The addresses on which the node listens, and those that it advertises.
    own: Vec<String>,
    /// An embedded node has no links. It has other ports in each run, and its links would outlive them.
    has_links: bool,
}

impl Publisher {
    pub(crate) fn new(config: &Config, incarnation: Incarnation, role: HistoryRole) -> Self {
        let bound =
            [&config.listen.rpc, &config.listen.data].into_iter().flat_map(|address| address.to_socket_addrs());
        let advertised = config.listen.advertised.iter().take(2).cloned();
        let own =
            bound.flatten().flat_map(with_loopback).map(|address| address.to_string()).chain(advertised).collect();
        Self { config: config.clone(), incarnation, own, has_links: role == HistoryRole::Member }
    }

    /// Publishes the keys before the node listens, so that its first client finds them. Errors are reported later, by
    /// [`Publisher::keep`].
    pub(crate) fn prepare(&self, ring: Option<&Keyring>) {
        // The links of a node that already uses the ports must stay.
        if is_free(&self.config.listen.rpc) && is_free(&self.config.listen.data) {
            let _ = self.publish(ring, &[]);
        }
        let _ = self.runtime_dirs().and_then(|dirs| dirs.iter().try_for_each(|dir| dir.prune(SystemTime::now())));
    }

    /// Keeps the files and links up to date until the process exits.
    pub(crate) async fn keep(self, core: Arc<Core>) {
        let (publisher, mut keys) = (Arc::new(self), core.cluster.links.keys.watch());
        let (mut logged, mut is_protected) = (None, false);
        let mut pace = Pace::new(&core);
        while !core.stop.is_set() {
            let (publisher, current) = (publisher.clone(), keys.borrow_and_update().clone());
            if current.ring.is_closed && !std::mem::replace(&mut is_protected, true) {
                let config = publisher.config.clone();
                if let Err(error) = core.env.blocking(move || protect(&config)).await.flatten() {
                    tracing::warn!(%error, "other users of this machine may be able to read the data directory");
                }
            }
            let members = core.now().state.members;
            let addresses = members.values().flat_map(|member| [&member.profile.rpc, &member.profile.data]);
            // A member on loopback publishes its own keys.
            let others: Vec<String> = addresses.filter(|address| !is_loopback(address)).cloned().collect();
            let has_key = current.ring.pin.is_some();
            let published = core.env.blocking(move || publisher.publish(Some(&current.ring), &others)).await;
            let failed = published.flatten().err().filter(|_| has_key).map(|error| error.to_string());
            if let Some(error) = failed.as_ref().filter(|_| failed != logged) {
                tracing::warn!(%error, "local clients cannot find this node's keys; set CAIRN_KEY to its {OPERATOR_FILE}");
            }
            logged = failed;
            tokio::select! {
                () = pace.rest(CHECK_INTERVAL.max(core.limits.upkeep)) => {}
                _ = keys.changed() => {}
            }
        }
    }

    fn runtime_dirs(&self) -> io::Result<Vec<RuntimeDir>> {
        if self.has_links { RuntimeDir::own() } else { Ok(Vec::new()) }
    }

    fn publish(&self, ring: Option<&Keyring>, others: &[String]) -> io::Result<()> {
        let Some(ring) = ring.filter(|ring| ring.pin.is_some()) else {
            // An earlier cluster may have left links for the same addresses.
            return self.runtime_dirs()?.iter().try_for_each(|dir| dir.publish(&self.own, None));
        };
        // On a full disk the old files may still work.
        let written = write(&self.config, ring, self.incarnation);
        let addresses = [&self.own, others].concat();
        self.runtime_dirs()?.iter().try_for_each(|dir| dir.publish(&addresses, Some(&self.config.dir)))?;
        written
    }
}

/// Adds 127.0.0.1 to a wildcard address. Clients would otherwise prefer the link of an earlier node on loopback.
fn with_loopback(bound: SocketAddr) -> impl Iterator<Item = SocketAddr> {
    let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, bound.port()));
    [bound].into_iter().chain(bound.ip().is_unspecified().then_some(loopback))
}

/// Whether no other process listens on `address`. The test socket never listens, so it takes no client's connection.
fn is_free(address: &str) -> bool {
    address.to_socket_addrs().into_iter().flatten().any(|address| {
        let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        let Ok(socket) = rustix::net::socket(family, SocketType::STREAM, None) else { return false };
        sockopt::set_socket_reuseaddr(&socket, true).and_then(|()| rustix::net::bind(&socket, &address)).is_ok()
    })
}
