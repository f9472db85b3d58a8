//! The public contract: the requests that a node accepts, and its replies.
//!
//! [`call`] has the table of all requests. They carry control messages only: payloads go through the spool or the data
//! plane. Any node accepts any request, and forwards those that the leader must decide. Replies identify nodes by name,
//! not by id.
//!
//! A save or a load can take a long time, so the client polls it with the same request id. Each call starts the work or
//! joins the work in progress, and replies within [`POLL`] with either its progress or its result. The work survives a
//! lost connection.

pub mod access;
pub mod agent;
pub mod apps;
pub mod call;
mod cluster;
mod error;
pub mod file;
mod global;
pub mod history;
mod member;
mod recovery;
mod segment;
pub mod short;
pub mod steer;
mod transfer;
pub mod upgrade;
mod v0_1;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use cairn_store::id::{ClusterId, Incarnation, NodeId};
use cairn_store::level::Level;
use cairn_store::node::{NodeName, Role};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use cluster::{
    ClusterStatus, Health, HealthReport, JoinRequest, Joined, NodeInfo, NodeState, PeerInfo, Repair, RepairKind,
    RepairState, Repairs,
};
pub use error::{Code, Error, Outcome};
pub use global::{GlobalOverview, GlobalStatus, TierNode};
pub use member::{Block, Drain, Loss, Removal, RemoveNodeRequest};
pub use recovery::{Adopted, Adoption, Leftover, Recovery, RestoreRequest};
pub use segment::{
    ClaimRequest, Claimed, ListRequest, ObjectDetail, PinRequest, ReleaseRequest, RemoveRequest, RenewRequest,
    SegmentDetail, SegmentSummary, UnpinRequest, VersionDetail,
};
pub use transfer::{LoadRequest, Loaded, Replica, SaveRequest, Saved, Source};
pub use v0_1::{Cairn, CairnClient, CairnRequest, CairnResponse, CairnStub, HEALTH_DENIED, ServeCairn};
pub use watch::{Event, WatchRequest, Watched};

/// Maximum time that a save or load call waits before it replies with [`Progress::Running`].
pub const POLL: Duration = Duration::from_millis(500);

/// Maximum time that a node waits to complete a request. The cluster remembers replies slightly longer than this. A
/// client that has received no reply by then must not retry the same change.
pub const WAIT_MAX: Duration = Duration::from_secs(600);

/// Maximum size of a message, in bytes.
pub const FRAME_BYTES_MAX: usize = 8 << 20;

/// Maximum number of segments in one page of [`Cairn::list`].
pub const PAGE_MAX: u32 = 1000;

/// Maximum number of events in one reply of [`Cairn::watch`]. The events of its last log entry may exceed the limit.
pub const EVENTS_MAX: usize = 1000;

/// Maximum number of repairs that [`Cairn::repairs`] lists.
pub const REPAIRS_MAX: usize = 1000;

/// Maximum number of segments that [`Cairn::drained`] and [`Cairn::removal`] list.
pub const BLOCKS_MAX: usize = 1000;

/// Maximum number of versions, and of copies across all members, that [`Cairn::recovery`] lists.
pub const LEFTOVERS_MAX: usize = 1000;

/// The progress of a long-running request, or its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Progress<T> {
    /// The work is in progress. Poll again with the same request.
    Running {
        /// Bytes transferred so far, summed over all targets.
        done: u64,
        /// Total bytes to transfer; 0 while unknown.
        total: u64,
        /// Counter that increases with any progress: transferred bytes, or other work such as an fsync or a
        /// verification.
        steps: u64,
    },
    /// The work has finished with this result.
    Done(T),
}

/// The identity of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The node's name.
    pub node: NodeName,
    /// The node's id in the cluster.
    pub id: NodeId,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The incarnation of the node's data directory. The spool's `.node` file holds the same value.
    pub incarnation: Incarnation,
    /// Random id of the node's process, which changes at every start.
    pub process: Uuid,
    /// Whether the node serves applications or only stores copies.
    pub role: Role,
    /// The directory into which local applications write.
    pub spool: PathBuf,
    /// `HOST:PORT` of the node's data plane.
    pub data: String,
    /// The version of the node's program.
    pub version: String,
}

impl Hello {
    /// Returns whether the node runs release 0.2.0 or a newer one, and so serves [`call::CairnJson`].
    pub fn has_json_service(&self) -> bool {
        Level::of_program(&self.version) > Level::FIRST
    }

    /// Returns whether the node knows patches. An older one would save a patch as if it were the content.
    pub fn knows_patches(&self) -> bool {
        Level::of_program(&self.version) >= Level::PATCHES
    }
}
