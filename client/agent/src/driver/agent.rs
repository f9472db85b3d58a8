//! An agent's configuration, and the values that its pending operations share.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::agent::{
    FormerOwner, ONLY_IN_RESERVE, SendReport, ShowFormerOwner, ShowSituation, Situation,
};
use cairn_client_protocol::fault::FileFault;
use cairn_client_requests::connection::{Client, is_unknown_request};
use cairn_store::application::Report;
use cairn_store::archive::Policy;
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::RetentionChange;

use super::branch::{self, Branch};
use crate::host::{Hook, Host};
use crate::machine::{Mark, Note, Print, Settings, Topic};

/// Longest time-out of one request. When it expires, the user is informed that the cluster does not reply.
pub const REQUEST_MAX: Duration = Duration::from_secs(10);

/// The configuration of one agent.
#[derive(Clone, Debug)]
pub struct AgentConfig {
    /// The name that it runs under.
    pub name: Name,
    /// The settings of its machine.
    pub settings: Settings,
    /// Lease duration, or `None` to claim the name without a lease.
    pub lease: Option<Duration>,
    /// The copies and versions of its saves.
    pub terms: SaveTerms,
}

/// The options that all saves of an agent have.
#[derive(Clone, Debug)]
pub struct SaveTerms {
    /// Number of other nodes that must hold a durable copy.
    pub replicas: u8,
    /// Whether fewer copies are enough while a node is down.
    pub may_degrade: bool,
    /// Number of versions to keep.
    pub keep: u32,
    /// Whether `keep` applies only to a new name.
    pub keep_as_before: bool,
    /// Policy for uploads to global storage.
    pub archive: Option<Policy>,
    /// The rules that each ownership gives the name.
    pub retention: RetentionChange,
}

/// The consecutive saves for which the local node has had no room.
#[derive(Clone, Copy, Default)]
pub(super) struct Refusals {
    pub(super) count: u32,
    /// The size of the last one, in bytes.
    pub(super) size: u64,
}

/// The values that an agent's operations share.
pub(super) struct Agent<'a, H> {
    pub(super) host: &'a H,
    pub(super) config: AgentConfig,
    /// Client of the local node.
    pub(super) client: Client,
    /// Client of any node.
    pub(super) anywhere: Client,
    /// Client of the node that commits the saves of a hand-over, while the local node cannot.
    pub(super) deputy: RefCell<Option<Client>>,
    pub(super) refusals: Cell<Refusals>,
    /// The last epoch in which an operator has ordered a move to this standby.
    pub(super) move_ordered_in: Cell<Option<Epoch>>,
    mark: RefCell<Option<Mark>>,
    /// Whether the last write of the mark has failed.
    is_mark_stale: Cell<bool>,
    pub(super) branch: Branch,
    /// The digest of the state that was last hashed or loaded, with its fingerprint.
    hashed: Cell<Option<(Print, Digest)>>,
    /// The fingerprint of the content that the last load has left at the path.
    pub(super) delivered: Cell<Option<u64>>,
}

impl<'a, H: Host> Agent<'a, H> {
    pub(super) fn new(host: &'a H, config: AgentConfig) -> Self {
        let client = host.local_client(config.settings.timeout.unwrap_or(REQUEST_MAX).min(REQUEST_MAX));
        let mut mark = host.read_mark();
        let ancestry = mark.as_mut().and_then(|mark| mark.ancestry.take());
        Self {
            host,
            config,
            anywhere: host.any_client(client.timeout()),
            deputy: RefCell::default(),
            refusals: Cell::default(),
            move_ordered_in: Cell::default(),
            client,
            mark: RefCell::new(mark),
            branch: Branch::new(ancestry.map(|ancestry| *ancestry)),
            is_mark_stale: Cell::default(),
            hashed: Cell::default(),
            delivered: Cell::default(),
        }
    }

    pub(super) fn name(&self) -> &Name {
        &self.config.name
    }

    /// Returns a client of the node that commits the saves.
    pub(super) fn committer(&self) -> Client {
        self.deputy.borrow().as_ref().unwrap_or(&self.client).clone()
    }

    /// Records an event in the cluster. Returns false if the cluster is too old for that.
    pub(super) async fn report(&self, client: &Client, report: Report) -> Result<bool, Error> {
        let (name, node) = (self.name().clone(), self.host.node().clone());
        let request = SendReport { request: client.new_request(), name, node, report, wait: client.wait_in_all() };
        client.send(&request).await.or_else(default_if_unknown)
    }

    pub(super) async fn situation(&self, is_node_sick: bool) -> Result<Situation, Error> {
        let request = ShowSituation {
            name: self.name().clone(),
            is_node_sick,
            refused_size: self.refusals.get().size,
            wait: self.anywhere.wait(),
        };
        self.anywhere.send(&request).await.or_else(default_if_unknown)
    }

    /// Counts a copy that only the reserve has prevented as a refusal of the node. A hand-over can save it.
    pub(super) fn note_lack_of_room(&self, fault: &FileFault) {
        if fault.message.contains(ONLY_IN_RESERVE) {
            self.refusals.update(|before| Refusals { count: before.count.saturating_add(1), ..before });
        }
    }

    pub(super) async fn former_owner(&self) -> Result<FormerOwner, Error> {
        let request = ShowFormerOwner { name: self.name().clone(), wait: self.client.wait() };
        self.client.send(&request).await.or_else(default_if_unknown)
    }

    /// Returns the machine's part of the mark.
    pub(super) fn mark(&self) -> Option<Mark> {
        self.mark.borrow().clone()
    }

    /// Returns the mark with its ancestry.
    pub(super) fn whole_mark(&self) -> Option<Mark> {
        Some(Mark { ancestry: branch::for_mark(self).map(Box::new), ..self.mark()? })
    }

    pub(super) async fn write_mark(&self, mark: Mark) {
        self.mark.replace(Some(mark));
        self.rewrite_mark().await;
    }

    /// Writes the current mark, if the state has one. Returns false after a failure.
    pub(super) async fn rewrite_mark(&self) -> bool {
        let Some(mark) = self.whole_mark() else { return true };
        let written = self.host.write_mark(&mark).await;
        // Without the mark, the next agent moves the state aside, so nothing is lost.
        if let (Err(fault), false) = (&written, self.is_mark_stale.replace(written.is_err())) {
            tracing::warn!("{fault}");
        }
        written.is_ok()
    }

    /// Returns the digest of the state with this fingerprint. Reads the state unless the digest is known.
    pub(super) async fn digest(&self, print: Print) -> Option<Digest> {
        let known = self.hashed.get().filter(|(known, _)| known.content == print.content && print.content != 0);
        if let Some((_, digest)) = known {
            return Some(digest);
        }
        let digest = self.host.digest().await?;
        self.set_digest(Some(print), Some(digest));
        Some(digest)
    }

    pub(super) fn set_digest(&self, print: Option<Print>, digest: Option<Digest>) {
        self.hashed.set(print.zip(digest));
    }

    /// Makes the host forget the loaded version, unless the state with this fingerprint is still exactly that.
    pub(super) async fn check_delivered(&self, print: Option<Print>) {
        if print.map(|print| print.content) != self.delivered.get() {
            self.host.forget_delivered().await;
        }
    }

    /// Runs a hook whose failure changes nothing.
    pub(super) async fn run_hook_or_warn(&self, hook: Hook) {
        if let Err(why) = self.host.run_hook(hook).await {
            tracing::warn!("{why}");
        }
    }

    pub(super) fn say(&self, topic: Topic, epoch: Option<Epoch>, version: Option<Version>, text: String) {
        self.host.say(Note { topic, epoch, version, text, once: false });
    }
}

/// Supplies the reply of a node whose release does not know the request.
fn default_if_unknown<T: Default>(error: Error) -> Result<T, Error> {
    if is_unknown_request(&error) { Ok(T::default()) } else { Err(error) }
}
