//! The local node, through which an agent owns the name and saves its state.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_guard::lock::Lock;
use cairn_client_protocol::api::{Code, Error, Hello};
use cairn_client_protocol::fault::FileFault;
use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_requests::connection::{Client, OnContact};
use cairn_client_requests::spool::Spool;
use cairn_client_terminal::report::Report;
use cairn_store::id::ClusterId;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use tokio::time::{Instant, sleep};

use super::staging::stand_in;
use super::state::{LOCK_SUFFIX, StatePath};

/// Longest wait for the processes of a previous agent to be killed.
const UNGUARDED_MAX: Duration = Duration::from_secs(20);
/// Interval between checks during that wait.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A node on this machine.
pub struct Home {
    /// The node's name.
    pub node: NodeName,
    /// The node's endpoint, followed by the other configured ones. Any of them can renew the lease.
    pub endpoints: Vec<String>,
    /// The node's spool.
    pub spool: Spool,
    /// A client of this node alone.
    pub(crate) local: Client,
    /// The key file of a node that has no links to it.
    key: Option<PathBuf>,
    pub(crate) cluster: ClusterId,
}

impl Home {
    /// Returns the first of `endpoints` that is on this machine. Nodes that do not reply within `limit`, or whose
    /// spool cannot be read, are skipped.
    pub async fn find(endpoints: &[String], limit: Duration, on_contact: Option<OnContact>) -> Result<Self, Report> {
        Self::find_with(&Client::new(endpoints.to_vec(), limit), on_contact).await
    }

    /// Returns an embedded node, from a client that uses this key file.
    pub(crate) async fn of_embedded(client: &Client, key: PathBuf) -> Result<Self, Report> {
        Ok(Self { key: Some(key), ..Self::find_with(client, None).await? })
    }

    async fn find_with(all: &Client, on_contact: Option<OnContact>) -> Result<Self, Report> {
        let endpoints = all.endpoints();
        let mut remote = None;
        let mut unreachable: Option<Error> = None;
        let mut unreadable = None;
        for endpoint in endpoints {
            let mut client = all.redirected(endpoint.clone(), all.timeout());
            if let Some(on_contact) = on_contact.clone() {
                client = client.telling(on_contact);
            }
            let hello = match client.hello().await {
                Ok(hello) => hello,
                // The local node is usually listed first, so an outage of a later one must not hide a lack of access.
                Err(_) if unreadable.is_some() => continue,
                // After a reboot, the key for other nodes is unavailable until the local node has started.
                Err(error) if error.code == Code::Denied && unreachable.is_some() => continue,
                Err(error) => {
                    unreachable = Some(error);
                    continue;
                }
            };
            let spool = match recognise(&hello, endpoint) {
                Ok(Some(spool)) => spool,
                Ok(None) => {
                    remote = Some(hello);
                    continue;
                }
                // A remote node may use the path of a local directory that this user cannot enter.
                Err(report) => {
                    unreadable.get_or_insert(report);
                    continue;
                }
            };
            if hello.role == Role::Storage {
                let message =
                    format!("{} is a storage-only node or a witness, and cannot run applications", hello.node);
                return Err(Error::new(Code::Conflict, message).hint("see `cairn node ls`").into());
            }
            let others = endpoints.iter().filter(|other| *other != endpoint).cloned();
            let endpoints = std::iter::once(endpoint.clone()).chain(others).collect();
            return Ok(Self {
                node: hello.node,
                endpoints,
                spool,
                local: client.with_timeout(all.timeout()),
                key: None,
                cluster: hello.cluster,
            });
        }
        // Prefer the retryable error: a node that did not reply may be the local one.
        Err(match (unreachable.map(Report::from).or(unreadable), remote) {
            (Some(report), _) => report,
            (None, Some(hello)) => {
                let message = format!("{} is not on this machine: its spool was not found", hello.node);
                Report::invalid(message, "point --endpoint or CAIRN_ENDPOINTS at the node on this machine")
            }
            (None, None) => Report::invalid("no endpoint is configured", "set --endpoint or CAIRN_ENDPOINTS"),
        })
    }

    /// Returns the environment variables with which a child process reaches the node.
    pub(crate) fn variables(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        let key = self.key.as_ref().map(|key| (KEY_VARIABLE, key.into()));
        [("CAIRN_ENDPOINTS", self.endpoints.join(",").into())].into_iter().chain(key)
    }

    /// Returns the client from which the agent makes all others. Fails if an endpoint belongs to another cluster.
    pub async fn client(&self, timeout: Duration) -> Result<Client, Error> {
        self.local
            .with_endpoints(self.endpoints.clone(), timeout)
            .resident_in(self.cluster, self.endpoints.first().cloned())
            .await
    }

    /// Takes the lock that allows only one agent per name on this node.
    pub fn lock(&self, name: &Name) -> Result<Lock, Report> {
        let path = Lock::path(self.spool.dir(), "run", name);
        let taken = Lock::take(&path)
            .map_err(|error| unusable("lock", &path, &error, "give this user write access to the node's spool"))?;
        taken.ok_or_else(|| {
            let message = format!("another agent is already running {name} on {}", self.node);
            Error::new(Code::Conflict, message)
                .hint("run only one agent per name on each node; find the other with `ps`")
                .into()
        })
    }

    /// Takes the lock that allows only one agent per state path, across all nodes. From then on, the path must stay in
    /// the directory of that lock.
    pub fn lock_state(&self, state: &StatePath) -> Result<Lock, Report> {
        let path = state.hidden(LOCK_SUFFIX);
        let hint = "give this user write access to the directory that contains the state";
        let taken = Lock::take(&path).map_err(|error| unusable("lock", &path, &error, hint))?;
        state.set_anchor();
        taken.ok_or_else(|| {
            let message = format!("another agent is already using the state at {}", state.path().display());
            Error::new(Code::Conflict, message).hint("use a separate path for each agent").into()
        })
    }

    /// Waits until the processes of a previous agent of `name` have exited. The state must not be touched before
    /// that.
    pub(super) async fn until_unguarded(&self, name: &Name, state: &StatePath) -> Result<(), Report> {
        let (path, start) = (guard_lock(&self.spool, name), Instant::now());
        let beside_state = guard_lock(&stand_in(&self.spool, state), name);
        loop {
            let taken = Lock::take(&path).map_err(|error| {
                unusable("lock", &path, &error, "give this user write access to the node's spool")
            })?;
            if taken.is_some() && !Lock::is_held(&beside_state) {
                return Ok(());
            }
            if start.elapsed() >= UNGUARDED_MAX {
                let message = format!("processes of a previous agent of {name} are still running on {}", self.node);
                return Err(Error::new(Code::Conflict, message)
                    .hint("check with `ps`, and retry once their guard has killed them")
                    .into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the path of the file that the guard of `name` locks.
pub(super) fn guard_lock(spool: &Spool, name: &Name) -> PathBuf {
    Lock::path(spool.dir(), "guard", name)
}

fn recognise(hello: &Hello, endpoint: &str) -> Result<Option<Spool>, Report> {
    Spool::of_node(&hello.spool, hello.incarnation, endpoint)
        .map_err(|error| unusable("use the spool", &hello.spool, &error, "give this user access to the spool"))
}

/// Returns the error for a local path that cannot be used.
fn unusable(doing: &str, path: &Path, error: &io::Error, hint: &str) -> Report {
    let code = if error.kind() == io::ErrorKind::PermissionDenied { Code::Denied } else { Code::Internal };
    Error::new(code, FileFault::new(doing, path, error).message).hint(hint).into()
}
