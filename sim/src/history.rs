//! The requests that clients sent and the replies they received: the input of [`crate::invariants`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, Outcome};
use cairn_store::digest::Digest;
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Ack, Epoch, Version};

/// Returns the machine on which a node runs or ran. Clients only know addresses. After a machine's disks are
/// replaced, its new node keeps the address, and its name starts with that of the first node.
pub fn machine_of(node: &NodeName) -> &str {
    node.as_str().split('-').next().unwrap_or_default()
}

/// A point in time during a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    /// Time since the start of the run.
    pub at: Duration,
    /// The newest revision that any node had applied. 0 if the observer cannot inspect the nodes.
    pub revision: u64,
    /// Sum of the clock jumps on all machines so far. A clock jumps when its machine wakes from sleep.
    pub jumped: Duration,
}

/// Minimum log time for which a reply is remembered: the margin that `node` adds to the time its client waits.
const REPLY_REMEMBERED: Duration = Duration::from_secs(30);

impl Moment {
    /// Whether the reply to a request sent at this moment is certainly still remembered at `then`. Once it is
    /// forgotten, a retry counts as a new request.
    pub fn is_remembered_at(self, then: Self) -> bool {
        (then.at + then.jumped).saturating_sub(self.at + self.jumped) <= REPLY_REMEMBERED
    }
}

/// A client's request about one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Saves a new version. Every save has unique bytes, so the digest identifies the save.
    Save {
        /// Digest of the bytes.
        digest: Digest,
        /// Number of copies on other nodes.
        replicas: u8,
        /// The copies to wait for.
        ack: Ack,
        /// Number of versions to keep.
        keep: u32,
        /// Required head version, if any.
        if_version: Option<Version>,
        /// Required epoch, if any.
        epoch: Option<Epoch>,
    },
    /// Loads a version.
    Load {
        /// The version to load. `None` means the newest.
        version: Option<Version>,
        /// Whether to claim the name too.
        claim: bool,
        /// Whether the node may reply from its possibly stale local state.
        stale: bool,
    },
    /// Claims the name.
    Claim,
    /// Releases the name.
    Release {
        /// The epoch of the ownership.
        epoch: Epoch,
    },
    /// Removes the segment or one version.
    Remove {
        /// The version to remove. `None` means the whole segment.
        version: Option<Version>,
    },
    /// Pins a version.
    Pin {
        /// The version to pin.
        version: Version,
    },
    /// Removes pins.
    Unpin {
        /// The version to unpin. `None` means all versions.
        version: Option<Version>,
    },
}

/// The result of a call, as the client saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The version was saved.
    Saved {
        /// Id of the registration.
        segment: SegmentId,
        /// The new version.
        version: Version,
        /// The epoch of the commit.
        epoch: Epoch,
        /// The digest that the cluster reported.
        digest: Digest,
        /// The owner. `None` if its node has been removed since.
        owner: Option<NodeName>,
    },
    /// The version was loaded.
    Loaded {
        /// The loaded version.
        version: Version,
        /// The epoch, after the claim if there was one.
        epoch: Epoch,
        /// The digest that the cluster reported.
        digest: Digest,
        /// Digest of the bytes that the client read.
        read: Digest,
        /// The segment's owner, if any.
        owner: Option<NodeName>,
        /// Whether this load claimed the name.
        claimed: bool,
    },
    /// The name was claimed.
    Claimed {
        /// The new epoch.
        epoch: Epoch,
        /// The newest version, if any.
        head: Option<Version>,
        /// The new owner.
        owner: NodeName,
    },
    /// The request succeeded.
    Done,
    /// The name or version does not exist.
    Absent,
    /// The request was refused and had no effect.
    Refused(Code),
    /// The request may have taken effect, or still may.
    Unknown,
}

impl Reply {
    /// Converts an error from the cluster.
    pub fn error(error: &Error) -> Self {
        match (error.outcome, error.code) {
            (Outcome::Unknown, _) => Self::Unknown,
            (Outcome::None, Code::NotFound) => Self::Absent,
            (Outcome::None, code) => Self::Refused(code),
        }
    }

    /// Whether the request succeeded.
    pub fn is_success(&self) -> bool {
        match self {
            Self::Saved { .. } | Self::Loaded { .. } | Self::Claimed { .. } | Self::Done => true,
            Self::Absent | Self::Refused(_) | Self::Unknown => false,
        }
    }

    /// Whether the request may have changed the state.
    pub fn may_have_happened(&self) -> bool {
        self.is_success() || *self == Self::Unknown
    }
}

/// One attempt at a request.
#[derive(Clone, Debug)]
pub struct Call {
    /// The node to which the request was sent.
    pub node: NodeName,
    /// The request id, which all attempts share.
    pub request: RequestId,
    /// The name that the request concerns.
    pub name: Name,
    /// The request.
    pub ask: Ask,
    /// When the request was sent.
    pub asked: Moment,
    /// The result and when it arrived. `None` if there was no reply.
    pub reply: Option<(Moment, Reply)>,
}

impl Ask {
    /// Whether a refusal with this code is final, so that the same request can never take effect later.
    pub fn is_final(&self, refused: Code) -> bool {
        refused == Code::Conflict || (matches!(self, Self::Save { .. }) && refused == Code::Durability)
    }
}

impl Call {
    /// Returns the result, which is unknown if there was no reply.
    pub fn result(&self) -> &Reply {
        self.reply.as_ref().map_or(&Reply::Unknown, |(_, reply)| reply)
    }

    /// Whether the reply arrived so long after the first attempt at `asked`, in log time, that the cluster may have
    /// forgotten that attempt. The reply may then describe a second execution.
    pub fn is_late(&self, asked: Moment) -> bool {
        self.reply.as_ref().is_some_and(|(at, _)| !asked.is_remembered_at(*at))
    }

    /// Returns the node that replied. It differs from the addressed node if the machine's disks were replaced in the
    /// meantime. The new node treats the request as a new one.
    pub fn replied_by(&self) -> &NodeName {
        match self.result() {
            Reply::Saved { owner: Some(owner), .. } | Reply::Claimed { owner, .. } => owner,
            Reply::Loaded { owner: Some(owner), claimed: true, .. } => owner,
            _ => &self.node,
        }
    }
}

/// All calls, in the order in which they were made.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// The calls, oldest first.
    pub calls: Vec<Call>,
    /// Requests that may have reached two successive nodes at the same address. Each node treats it as a new request.
    pub doubled: Vec<RequestId>,
    /// Nodes for which a drain was requested. Their segments may lose their owner without a call that releases them.
    pub drained: BTreeSet<NodeName>,
    /// The `keep` of each save that has applied it for lack of space, and may have been refused nevertheless.
    pub lowered: Vec<(Name, u32)>,
    /// The names that agents run under. Their calls are not recorded here.
    pub of_agents: BTreeSet<Name>,
}

impl History {
    /// Returns the `keep` of a save, if it was applied without a commit.
    pub fn lowered_by(&self, call: &Call) -> Option<u32> {
        let Ask::Save { keep, .. } = call.ask else { return None };
        self.lowered.iter().any(|(name, lowered)| *name == call.name && *lowered == keep).then_some(keep)
    }

    /// Records a call and returns its index.
    pub fn ask(&mut self, call: Call) -> usize {
        self.calls.push(call);
        self.calls.len() - 1
    }

    /// Records the result of the call at index `place`.
    pub fn record_reply(&mut self, index: usize, at: Moment, reply: Reply) {
        if let Some(call) = self.calls.get_mut(index) {
            call.reply = Some((at, reply));
        }
    }

    /// Returns the calls about each name, in order.
    pub fn by_name(&self) -> BTreeMap<&Name, Vec<&Call>> {
        let mut names: BTreeMap<&Name, Vec<&Call>> = BTreeMap::new();
        for call in &self.calls {
            names.entry(&call.name).or_default().push(call);
        }
        names
    }

    /// Returns when each request was first sent. It cannot have taken effect earlier.
    pub fn first_asked(&self) -> FirstAsked {
        let mut first = BTreeMap::new();
        for call in &self.calls {
            first.entry(call.request).or_insert(call.asked);
        }
        FirstAsked(first)
    }
}

/// The moment at which each request of a history was first sent.
pub struct FirstAsked(BTreeMap<RequestId, Moment>);

impl FirstAsked {
    /// Returns the moment of the first attempt of the request that `call` sends.
    pub fn of(&self, call: &Call) -> Moment {
        self.0.get(&call.request).copied().unwrap_or(call.asked)
    }
}
