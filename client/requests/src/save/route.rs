//! The choice between the local node's spool and an upload.
//!
//! The node that a save uses must own the name, and that fences an application whose name was taken over. An upload
//! to the new owner would pass this fence. A machine with a node therefore waits for that node even while it is down,
//! and only a machine without one uploads by itself.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use cairn_client_files::blocking::blocking;
use cairn_client_protocol::api::{Code, Error, Hello};
use cairn_client_protocol::fault::Fault;
use cairn_store::disk::SPOOL_MARK;
use cairn_store::node::Role;
use futures::future::join_all;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use tokio::time::timeout;

use crate::connection::retry::{AttemptEnd, Failure, Retry};
use crate::connection::{Client, Contact, Session, too_old};
use crate::spool::{Spool, elsewhere, is_local_endpoint};

/// Time-out of the hello to each other endpoint, and of the look-up of its address.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

/// The cases in which a save uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Uploads {
    Never,
    WithoutLocalNode,
    Always,
}

/// The way by which the content reaches a node.
pub(super) enum Way {
    Spool(Spool),
    Upload,
}

/// The endpoints that one save has tried.
pub(super) struct Route {
    uploads: Uploads,
    /// Endpoints whose spool is on another machine or cannot be read.
    skipped: BTreeSet<String>,
    /// The error for the first spool that could not be read. It may belong to the local node.
    unreadable: Option<Fault>,
    /// Endpoints that have declined an upload, with the roles of their nodes.
    declined: BTreeMap<String, Role>,
    /// The indices of the endpoints at which the save was interrupted.
    interrupted: BTreeSet<usize>,
}

impl Route {
    pub(super) fn new(uploads: Uploads) -> Self {
        Self {
            uploads,
            skipped: BTreeSet::new(),
            unreadable: None,
            declined: BTreeMap::new(),
            interrupted: BTreeSet::new(),
        }
    }

    /// Returns the way to the session's node, or leaves that node.
    pub(super) async fn choose(
        &mut self,
        client: &Client,
        session: &Session,
        hello: &Hello,
    ) -> Result<Way, AttemptEnd> {
        if self.uploads == Uploads::WithoutLocalNode
            && hello.has_json_service()
            && !is_usable_spool(&hello.spool)
            && !has_other_local_node(client, session).await
        {
            self.uploads = Uploads::Always;
        }
        if self.uploads == Uploads::Always {
            return if hello.has_json_service() { Ok(Way::Upload) } else { Err(too_old(hello).into()) };
        }
        match Spool::of(hello, &session.endpoint) {
            Ok(Some(spool)) => {
                // This machine has a node, even if no later attempt can find it.
                self.uploads = Uploads::Never;
                return Ok(Way::Spool(spool));
            }
            Ok(None) => {}
            // A remote node may use the path of a local directory that this user cannot enter.
            Err(fault) => drop(self.unreadable.get_or_insert(fault)),
        }
        Err(self.skip(client, session, hello))
    }

    /// Returns whether the session's node has declined an earlier upload of this save.
    pub(super) fn has_declined(&self, session: &Session) -> bool {
        self.declined.contains_key(&*session.endpoint)
    }

    /// Leaves a node that does not own the name. Returns false, and stays, if no other one is worth waiting for.
    ///
    /// A save with an epoch may go to any endpoint. Without one, the owner is the only fence, so the save must not seek
    /// it out: it goes to the first executor in the list, and to a later one only while that is unreachable.
    pub(super) fn move_on(&mut self, client: &Client, session: &Session, role: Role, has_epoch: bool) -> bool {
        self.declined.insert(session.endpoint.to_string(), role);
        for (index, endpoint) in client.endpoints().iter().enumerate() {
            match self.declined.get(endpoint) {
                Some(Role::Executor) if !has_epoch => return false,
                Some(_) => {}
                None if has_epoch => {
                    client.leave(session);
                    return true;
                }
                None => {
                    // A storage node after an unreachable endpoint must not hide those that follow it.
                    client.leave_for(session, (role == Role::Executor).then_some(index));
                    return true;
                }
            }
        }
        false
    }

    /// Records that the session's node could not finish the save, and turns to the next node that has begun it, if any.
    ///
    /// A first save registers the name for its node. Other nodes take the save over only while that node is down, so
    /// the client must return to a node that has restarted.
    pub(super) fn return_to_earlier_node(&mut self, client: &Client, session: &Session) {
        let Some(current) = client.endpoints().iter().position(|endpoint| *endpoint == *session.endpoint) else {
            return;
        };
        self.interrupted.insert(current);
        if let Some(next) = self.interrupted.range(current + 1..).chain(self.interrupted.range(..current)).next() {
            client.leave_for(session, Some(*next));
        }
    }

    /// Leaves a node whose spool cannot be used. The save is retried if another endpoint may be local. After an
    /// unreadable spool, each other endpoint gets only one attempt, so that a lack of access is reported promptly.
    fn skip(&mut self, client: &Client, session: &Session, hello: &Hello) -> AttemptEnd {
        let error = elsewhere(hello);
        let is_repeated = !self.skipped.insert(session.endpoint.to_string());
        let is_last = client.endpoints().iter().all(|endpoint| self.skipped.contains(endpoint));
        if is_last || (is_repeated && self.unreadable.is_some()) {
            return AttemptEnd::Fault(self.unreadable.take().unwrap_or_else(|| error.into()));
        }
        client.leave(session);
        let others = client.endpoints().iter().filter(|endpoint| !self.skipped.contains(*endpoint));
        let others = others.map(String::as_str).collect::<Vec<_>>().join(", ");
        let message = format!("no node on this machine replies at {others}; {}", error.message);
        let error = Error { code: Code::Unavailable, retryable: true, message, ..error };
        if is_repeated {
            client.notify(Contact::Failed(&error));
        }
        Failure::unreached(error).into()
    }
}

/// Returns whether this user can write to a spool at `dir`, whichever node it belongs to. The machines of a cluster
/// usually have their spools at the same path, so this also finds a local node that is down or is no endpoint.
fn is_usable_spool(dir: &Path) -> bool {
    dir.join(SPOOL_MARK).symlink_metadata().is_ok()
        && accessat(CWD, dir, Access::WRITE_OK | Access::EXEC_OK, AtFlags::EACCESS).is_ok()
}

/// Returns whether another endpoint than the session's has a usable spool, or is silent at an address of this machine.
async fn has_other_local_node(client: &Client, session: &Session) -> bool {
    let others = client.endpoints().iter().filter(|endpoint| **endpoint != *session.endpoint);
    let is_local = others.map(async |endpoint| match hello_of(client, endpoint).await {
        Some(hello) => is_usable_spool(&hello.spool),
        None => is_local_address(endpoint).await,
    });
    join_all(is_local).await.contains(&true)
}

/// Greets the node at `endpoint` once.
async fn hello_of(client: &Client, endpoint: &str) -> Option<Hello> {
    let (client, retry) = (client.redirected(endpoint.into(), SURVEY_TIMEOUT), Retry::new(SURVEY_TIMEOUT, false));
    client.greet(&client.session(retry.left()).await.ok()?, &retry).await.ok()
}

async fn is_local_address(endpoint: &str) -> bool {
    let endpoint = endpoint.to_owned();
    matches!(timeout(SURVEY_TIMEOUT, blocking(move || is_local_endpoint(&endpoint))).await, Ok(Ok(true)))
}
