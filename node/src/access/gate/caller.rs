//! An admitted peer. Its identity is fixed, but its rights are looked up for each request.

use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;

use cairn_client_protocol::api::Error;
use cairn_store::access::{Denial, KeyKind, KeyName, Names, Right, Who};
use cairn_store::id::{Incarnation, NodeId, RequestId};
use tokio::sync::OwnedSemaphorePermit;

use super::Gate;
use super::verdict::{Pass, Proof};
use crate::access::admit::Speaker;
use crate::access::quota::Quota;
use crate::cluster::propose::denied;

/// The log target of the audit log.
pub const AUDIT: &str = "audit";
/// The operations that an application may repeat every second. The audit log then only counts them.
const FREQUENT: [&str; 5] = ["save", "append", "upload", "load", "forward load"];

/// A permit within a caller's fair share. `None` for a caller whose share is not limited.
pub type Share = Option<OwnedSemaphorePermit>;

/// The holder of a fair share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QuotaHolder {
    /// All keys of this name: the current one, and those in their grace period.
    Key(KeyName),
    /// The local applications of a node.
    Applications(NodeId),
}

/// The peer of one connection.
pub struct Caller {
    gate: Arc<Gate>,
    /// The service that the peer uses.
    pub speaker: Speaker,
    pass: Pass,
    proof: Proof,
    /// The peer's address, or its user and process if it uses the Unix socket.
    address: String,
    /// The name of a client's key, which never changes.
    key: Option<KeyName>,
}

impl Caller {
    pub(super) fn new(gate: Arc<Gate>, speaker: Speaker, pass: Pass, proof: Proof, address: &str) -> Self {
        let key = match pass {
            Pass::Client(Who::Key(key)) => {
                gate.cluster.view.borrow().state.access.grants.get(&key).map(|grant| grant.name.clone())
            }
            _ => None,
        };
        Self { gate, speaker, pass, proof, address: address.to_owned(), key }
    }

    /// Returns the client `who`, whose request this member has checked and forwarded.
    #[must_use]
    pub fn forwarding(&self, who: Who) -> Self {
        Self::new(self.gate.clone(), Speaker::Client, Pass::Client(who), Proof::None, &self.address)
    }

    /// Returns the client's identity. A member is anonymous, because it proposes only its own commands.
    pub fn who(&self) -> Who {
        if let Pass::Client(who) = self.pass { who } else { Who::Anonymous }
    }

    /// Returns the member that has proved its own key on this connection.
    pub fn proven_member(&self) -> Option<NodeId> {
        if let Pass::Member(node) = self.pass { Some(node) } else { None }
    }

    /// Whether the connection may still be used. If not, it is closed, and the peer connects again with its current
    /// key.
    pub fn is_admitted(&self) -> bool {
        self.gate.at_door(|door| {
            // A lagging node of an open cluster admits a key before it knows the name that limits it.
            let is_named_since = matches!(self.who(), Who::Key(key) if self.key.is_none() && door.state.access.grants.contains_key(&key));
            door.is_valid(self.pass) && door.is_listed(self.pass, self.proof) && !is_named_since
        })
    }

    /// Checks a right against this node's applied state. A member has all rights while it is admitted.
    ///
    /// # Errors
    /// The reason why the caller lacks the right.
    pub fn may(&self, right: Right, names: Names<'_>) -> Result<(), Denial> {
        let Pass::Client(who) = self.pass else {
            return if self.is_admitted() { Ok(()) } else { Err(Denial::Unknown) };
        };
        match self.gate.at_door(|door| door.state.may(who, right, names)) {
            Err(Denial::Removed(node)) if who == Who::Operator(node) && node == self.gate.cluster.me() => Ok(()),
            checked => checked,
        }
    }

    /// Works like [`Caller::may`], with an error for the client.
    ///
    /// # Errors
    /// The caller lacks the right.
    pub fn check(&self, right: Right, names: Names<'_>) -> Result<(), Error> {
        self.may(right, names).map_err(|denial| denied(&denial))
    }

    /// Whether the caller holds the invitation with which `incarnation` has joined.
    pub fn has_invited(&self, incarnation: Incarnation) -> bool {
        let kind = self.gate.at_door(|door| door.state.admits(self.who()).ok().flatten().map(|grant| grant.kind));
        kind == Some(KeyKind::Used(incarnation))
    }

    /// Whether the caller has one of the keys that `cairn key ls` lists.
    pub fn has_named_key(&self) -> bool {
        self.key.is_some()
    }

    /// Whether the caller has no key that the cluster knows, and does not use the Unix socket.
    pub fn is_keyless(&self) -> bool {
        matches!(self.pass, Pass::Client(Who::Anonymous | Who::Key(_))) && self.key.is_none()
    }

    /// Records a request for `cairn access status`, if the caller has no key.
    pub fn note_request(&self) {
        if self.is_keyless() {
            self.gate.keyless.record(&host_of(&self.address), self.gate.env.clock.now());
        }
    }

    /// Returns the id under which the cluster knows a request of this caller. Each named key has its own ids, so it
    /// can neither read nor block the requests of another. The keys of nodes share theirs, because a retry may reach
    /// another node.
    pub fn scoped(&self, request: RequestId) -> RequestId {
        self.key.as_ref().map_or(request, |name| request.step(&format!("key {name}")))
    }

    /// Takes one of the caller's connections.
    ///
    /// # Errors
    /// The caller uses its whole share.
    pub fn connection_share(&self) -> Result<Share, Error> {
        self.try_share(&self.gate.connections, 1, "concurrent connections")
    }

    /// Takes one of the caller's concurrent requests.
    ///
    /// # Errors
    /// The caller uses its whole share.
    pub fn request_share(&self) -> Result<Share, Error> {
        self.try_share(&self.gate.requests, 1, "concurrent requests")
    }

    /// Takes one of the caller's requests whose reply has not been sent yet.
    ///
    /// # Errors
    /// The caller uses its whole share, because it does not read its replies.
    pub fn reply_share(&self) -> Result<Share, Error> {
        self.try_share(&self.gate.replies, 1, "concurrent unsent replies")
    }

    /// Waits until the caller's share of memory has room for a request of `bytes`.
    pub async fn request_memory(&self, bytes: usize) -> Share {
        self.gate.request_bytes.acquire(self.limited()?, bytes).await
    }

    /// Takes the memory for a reply of `bytes`.
    ///
    /// # Errors
    /// The caller uses its whole share, because it does not read its replies.
    pub fn reply_memory(&self, bytes: usize) -> Result<Share, Error> {
        self.try_share(&self.gate.reply_bytes, bytes, "bytes of unsent replies")
    }

    /// Takes one of the caller's uploads, if the connection is one.
    ///
    /// # Errors
    /// The caller uses its whole share.
    pub fn upload_share(&self) -> Result<Share, Error> {
        if self.speaker == Speaker::Uploader {
            self.try_share(&self.gate.uploads, 1, "concurrent uploads")
        } else {
            Ok(None)
        }
    }

    /// Takes one of the caller's running or queued saves and loads.
    ///
    /// # Errors
    /// The caller uses its whole share.
    pub fn job_share(&self) -> Result<Share, Error> {
        self.try_share(&self.gate.jobs, 1, "concurrent saves and loads")
    }

    /// Waits for one of the caller's concurrent transfers.
    pub async fn transfer_share(&self) -> Share {
        self.gate.transfers.acquire(self.limited()?, 1).await
    }

    fn try_share(&self, shares: &Quota<QuotaHolder>, count: usize, what: &str) -> Result<Share, Error> {
        let Some(holder) = self.limited() else { return Ok(None) };
        shares.try_acquire(holder, count).map(Some).ok_or_else(|| {
            let limit = shares.each();
            let error = Error::unavailable(format!("this key has reached its limit of {limit} {what}"));
            self.audit("share", "", None, Some(&error));
            error
        })
    }

    /// Returns the caller if its share is limited. An operator's is not, nor is anyone's without a key in an open
    /// cluster.
    fn limited(&self) -> Option<QuotaHolder> {
        match self.who() {
            Who::Key(_) => self.key.clone().map(QuotaHolder::Key),
            Who::Application(node) if self.gate.cluster.links.is_closed() => Some(QuotaHolder::Applications(node)),
            _ => None,
        }
    }

    /// Writes a line to the audit log. `name` is the segment, node or key that the request is about.
    pub fn audit(&self, what: &str, name: &str, request: Option<RequestId>, failure: Option<&impl Display>) {
        if !tracing::enabled!(target: AUDIT, tracing::Level::INFO) {
            return;
        }
        let cluster = &self.gate.cluster;
        let key = match (self.who(), &self.key) {
            (_, Some(name)) => name.to_string(),
            (Who::Operator(node), _) => format!("operator@{}", cluster.name_of(node)),
            (Who::Application(node), _) => format!("application@{}", cluster.name_of(node)),
            (Who::Anonymous | Who::Key(_), _) => "-".into(),
        };
        let request = request.map(tracing::field::display);
        let result = failure.map_or_else(|| "done".into(), |error| format!("failed: {error}"));
        let event = || format!("{key} from {}: {what} {name}: {result}", host_of(&self.address));
        if FREQUENT.contains(&what) && !cluster.audit_repeats.admit(event()) {
            return;
        }
        tracing::info!(target: AUDIT, key, address = self.address, what, name, request, result, "audit");
    }
}

/// Returns the IP address in `HOST:PORT`. Any other text is returned unchanged.
pub fn host_of(address: &str) -> String {
    address.parse::<SocketAddr>().map_or_else(|_| address.to_owned(), |socket| socket.ip().to_canonical().to_string())
}
