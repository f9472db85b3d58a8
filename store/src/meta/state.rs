//! The replicated state and its limits.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use crate::access::{Grant, NodeKeys, PublicKey};
use crate::application::Application;
use crate::archive::history::Cursor;
use crate::archive::{Archive, Reach, Upload};
use crate::attributes::Attributes;
use crate::commit_log::CommitLog;
use crate::id::{ClusterId, Incarnation, NodeId, RequestId, SegmentId};
use crate::lease::Lease;
use crate::level::Level;
use crate::meta::command::{Reply, Source};
use crate::meta::outages::Outages;
use crate::name::Name;
use crate::node::Member;
use crate::safety::SafetyPin;
use crate::segment::{Epoch, KEEP_MAX, PINS_MAX, Segment, Version};
use crate::steering::{Labels, Steering};
use crate::time::LogTime;

/// Time after its receipt during which a copy can still become referenced, in log time (R1).
pub const COMMIT_WINDOW: Duration = Duration::from_secs(3600);
/// Time for which a name can stay registered without a version, in log time (R2).
pub const REGISTRATION_TTL: Duration = Duration::from_secs(3600);
/// Maximum time by which a request's deadline may be ahead of log time (R6).
pub const REQUEST_WINDOW_MAX: Duration = Duration::from_secs(3600);
/// Maximum number of stored replies (R6): enough for 30 s at 17,000 requests per second.
pub const REQUESTS_MAX: usize = 1 << 19;
/// Part of the request table that is reserved for claims, renewals and releases, so that a flood of other requests
/// cannot make leases expire.
pub const REQUESTS_RESERVED: usize = REQUESTS_MAX / 4;
/// Maximum number of members.
pub const NODES_MAX: u32 = 1024;
/// Maximum number of removed members that are remembered. The lowest ids are dropped first.
pub const REMOVED_MAX: usize = 1 << 16;
/// Maximum number of copies of a version.
pub const COPIES_MAX: usize = 64;
/// Maximum number of ended copies that a version remembers. The oldest is dropped first: no receipt stays in flight
/// while this many other copies are created and ended.
pub const ENDED_MAX: usize = 1024;
/// Maximum number of versions of a segment: the newest K, the pins, and the four others that retention protects.
pub const VERSIONS_MAX: usize = KEEP_MAX as usize + PINS_MAX + 4;
/// Maximum number of free names whose last epoch is remembered individually.
pub const EPOCHS_MAX: usize = 1 << 16;
/// Maximum number of removed segments that are remembered. The copies of an older one are deleted once their receipts
/// have expired (R1).
pub const GONE_MAX: usize = 1 << 17;
/// Maximum number of a cluster's ancestors.
pub const ANCESTORS_MAX: usize = 256;
/// Maximum number of clients' keys, including invitations. A restore may add as many again.
pub const KEYS_MAX: usize = 4096;
/// Name of the key with which nodes join that have the cluster's `cluster.secret_file`.
pub const SECRET_FILE_KEY: &str = "secret-file";

/// The replicated state. Cheap to clone: the maps share their structure.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// The cluster's id. `None` until the cluster is created.
    pub cluster: Option<ClusterId>,
    /// Log time (R4).
    pub time: LogTime,
    /// The index of the last applied entry.
    pub revision: u64,
    /// The commands, rules and formats that all members support.
    pub level: Level,
    /// The id that the next member gets. Ids are never reused.
    pub next_node: u64,
    /// The members.
    pub members: OrdMap<NodeId, Arc<Member>>,
    /// For each member that is down, the log time at which it was marked down.
    pub down: OrdMap<NodeId, LogTime>,
    /// The earlier outages of each member that has had one.
    pub outages: OrdMap<NodeId, Outages>,
    /// The origin of a restored cluster (R12). `None` if the cluster was not restored.
    pub origin: Option<Arc<Origin>>,
    /// Removed members. These incarnations can never rejoin (R14).
    pub removed: OrdMap<NodeId, Incarnation>,
    /// The keys of the cluster, its members and its clients.
    pub access: Access,
    /// The registered segments.
    pub segments: OrdMap<SegmentId, Arc<Segment>>,
    /// The owners' leases. An expired lease has no effect, and stays until [`Command::Lapse`](super::Command::Lapse)
    /// removes it (R5).
    pub leases: OrdMap<SegmentId, Lease>,
    /// The archive of each segment. A segment that never had a policy or an object has no entry.
    pub archives: OrdMap<SegmentId, Arc<Archive>>,
    /// The attributes of each version that was saved from a single file.
    pub attributes: OrdMap<(SegmentId, Version), Arc<Attributes>>,
    /// The labels of each version that was saved with some.
    pub labels: OrdMap<(SegmentId, Version), Arc<Labels>>,
    /// The rules and the order of each segment that ever had either.
    pub steering: OrdMap<SegmentId, Arc<Steering>>,
    /// The record of each segment that has had an agent.
    pub applications: OrdMap<SegmentId, Arc<Application>>,
    /// The node that has the files of each segment without a version, if an agent has reported one. It may have been
    /// removed since.
    pub first_files: OrdMap<SegmentId, NodeId>,
    /// The safety pins of versions, including pending ones.
    pub safety_pins: OrdMap<(SegmentId, Version), SafetyPin>,
    /// The commit log that each head belongs to, if any.
    pub logs: OrdMap<SegmentId, Arc<CommitLog>>,
    /// The reported access of each member that has global storage configured.
    pub tiers: OrdMap<NodeId, Reach>,
    /// The last recorded background upload of each segment. It may have expired.
    pub uploads: OrdMap<SegmentId, Upload>,
    /// The progress of each history in global storage.
    pub cursors: OrdMap<SegmentId, Cursor>,
    /// The bytes that the referenced copies take on each member with patched copies, as it last reported them.
    pub measured: OrdMap<NodeId, u64>,
    /// The [footprint](super::footprint) with which the cluster has finished its upgrade to level 4 or its restore,
    /// in MiB.
    pub inherited_mib: u64,
    /// The registered segments by name. Derived from `segments`.
    pub names: OrdMap<Name, SegmentId>,
    /// The last epochs of names that are free again.
    pub epochs: OrdMap<Name, Epoch>,
    /// Upper bound on the last epoch of every free name that is not in `epochs`.
    pub floor: Epoch,
    /// Unregistered segments, kept until all their receipts have expired. Their copies can be deleted immediately.
    pub gone: OrdMap<SegmentId, LogTime>,
    /// Replies to client requests, kept until each request's deadline.
    pub answers: OrdMap<RequestId, Arc<Answer>>,
    /// The referenced copies on each member. Derived from `segments`.
    pub usage: OrdMap<NodeId, Usage>,
    /// Registrations without a version, by time. Derived from `segments`.
    pub open: OrdSet<(LogTime, SegmentId)>,
    /// The entries of `answers` by expiry. Derived from it.
    pub(super) answers_by_expiry: OrdSet<(LogTime, RequestId)>,
    /// The entries of `gone` by expiry. Derived from it.
    pub(super) gone_by_expiry: OrdSet<(LogTime, SegmentId)>,
}

/// The public keys of a cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Access {
    /// Whether callers without a key are refused.
    pub is_closed: bool,
    /// The newest key with which nodes identify themselves to clients. `None` until the leader has created it.
    pub cluster_key: Option<PublicKey>,
    /// Whether a host that is not a member may hold `cluster_key`. The leader then replaces the key.
    pub is_key_exposed: bool,
    /// The keys of members, and of the nodes in [`State::removed`], whose vote may still be needed.
    pub nodes: OrdMap<NodeId, NodeKeys>,
    /// The keys of clients.
    pub grants: OrdMap<PublicKey, Arc<Grant>>,
}

/// The origin of a restored cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The state from which it was restored.
    pub source: Source,
    /// The source cluster and its ancestors, whose nodes may join with their copies. A copy from any cluster is
    /// adopted if its segment, version and digest match.
    pub ancestors: BTreeSet<ClusterId>,
    /// Lower bound on all epochs of this cluster.
    pub floor: Epoch,
    /// Log time at which the restore started.
    pub since: LogTime,
    /// The phase of the recovery.
    pub phase: Phase,
}

/// The phase of a restored cluster's recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// Segments are being restored. Client commands are rejected.
    Loading,
    /// Nodes are adopting the copies on their disks. Nothing is deleted or repaired.
    Adopting,
    /// The operator has ended the recovery.
    Over,
}

/// The stored reply to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// Log time until which the reply is kept.
    pub until: LogTime,
    /// Hash of the request's contents. A different request with the same id is rejected.
    pub fingerprint: u64,
    /// The reply, which may be a rejection.
    pub reply: Reply,
}

/// The referenced copies on a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Number of copies, in any state.
    pub copies: u64,
    /// Their total size, in bytes.
    pub bytes: u64,
}

impl State {
    /// Inserts or replaces a segment, and updates the derived maps.
    pub(super) fn put(&mut self, segment: Segment) {
        // A change of owner does not affect the derived maps. Skipping them avoids copying nodes that clones share.
        let derives_the_same = |before: &Arc<Segment>| {
            before.name == segment.name
                && before.registered.at == segment.registered.at
                && before.versions == segment.versions
        };
        if !self.segments.get(&segment.id).is_some_and(derives_the_same) {
            self.take(segment.id);
            self.derive(&segment);
            self.forget_objects(&segment);
            if segment.head != Version::NONE {
                self.first_files.remove(&segment.id);
            }
            self.forget_details(segment.id, |version| segment.versions.contains_key(&version));
        }
        self.segments.insert(segment.id, Arc::new(segment));
    }

    /// Drops the archive entries of versions that the segment no longer has, which leaves their objects unreferenced.
    fn forget_objects(&mut self, segment: &Segment) {
        let Some(archive) = self.archives.get(&segment.id) else { return };
        let is_kept = |version: &Version| segment.versions.contains_key(version);
        if !archive.objects.keys().chain(archive.ended.keys()).all(is_kept) {
            let mut archive = Archive::clone(archive);
            archive.retain(is_kept);
            self.archives.insert(segment.id, Arc::new(archive));
        }
    }

    /// Drops the attributes, labels and safety pins of a segment's versions, except of those that `is_kept` accepts.
    fn forget_details(&mut self, id: SegmentId, is_kept: impl Fn(Version) -> bool) {
        let all = (id, Version::NONE)..=(id, Version(u64::MAX));
        let known = self.attributes.range(all.clone()).map(|(key, _)| *key);
        let known = known.chain(self.safety_pins.range(all.clone()).map(|(key, _)| *key));
        let known = known.chain(self.labels.range(all).map(|(key, _)| *key));
        for key in known.filter(|(_, version)| !is_kept(*version)).collect::<Vec<_>>() {
            self.attributes.remove(&key);
            self.labels.remove(&key);
            self.safety_pins.remove(&key);
        }
    }

    /// Drops everything that is stored beside a segment that has been removed.
    pub(super) fn forget_beside(&mut self, id: SegmentId) {
        self.leases.remove(&id);
        self.archives.remove(&id);
        self.steering.remove(&id);
        self.applications.remove(&id);
        self.first_files.remove(&id);
        self.uploads.remove(&id);
        self.cursors.remove(&id);
        self.logs.remove(&id);
        self.forget_details(id, |_| false);
    }

    fn derive(&mut self, segment: &Segment) {
        self.names.insert(segment.name.clone(), segment.id);
        if segment.versions.is_empty() {
            self.open.insert((segment.registered.at, segment.id));
        }
        self.count(segment, |usage, bytes| {
            // Saturate: applied commands are within limits, but a snapshot can contain any value.
            usage.copies = usage.copies.saturating_add(1);
            usage.bytes = usage.bytes.saturating_add(bytes);
        });
    }

    /// Removes a segment and updates the derived maps.
    pub(super) fn take(&mut self, id: SegmentId) -> Option<Arc<Segment>> {
        let segment = self.segments.remove(&id)?;
        self.names.remove(&segment.name);
        self.open.remove(&(segment.registered.at, id));
        self.count(&segment, |usage, bytes| {
            usage.copies = usage.copies.saturating_sub(1);
            usage.bytes = usage.bytes.saturating_sub(bytes);
        });
        Some(segment)
    }

    pub(super) fn remember_answer(&mut self, id: RequestId, answer: Answer) {
        self.answers_by_expiry.insert((answer.until, id));
        self.answers.insert(id, Arc::new(answer));
    }

    pub(super) fn remember_gone(&mut self, id: SegmentId, until: LogTime) {
        self.gone_by_expiry.insert((until, id));
        self.gone.insert(id, until);
    }

    /// Sets missing down-since times to the current log time. Snapshots of version 1 do not record them.
    pub(super) fn count_down_from_now(&mut self) {
        let down = self.members.values().filter(|member| !member.up).map(|member| member.id);
        for id in down.filter(|id| !self.down.contains_key(id)).collect::<Vec<_>>() {
            self.down.insert(id, self.time);
        }
    }

    /// Drops the stored replies and removed segments that have expired, and the oldest of too many removed segments.
    pub(super) fn forget(&mut self) {
        while let Some((until, id)) = self.answers_by_expiry.get_min().copied()
            && until < self.time
        {
            self.answers_by_expiry.remove(&(until, id));
            self.answers.remove(&id);
        }
        // The entry that is being applied may add one.
        while let Some((until, id)) = self.gone_by_expiry.get_min().copied()
            && (until < self.time || self.level >= Level::TRIMMING && self.gone.len() >= GONE_MAX)
        {
            self.gone_by_expiry.remove(&(until, id));
            self.gone.remove(&id);
        }
    }

    fn count(&mut self, segment: &Segment, change: impl Fn(&mut Usage, u64)) {
        for version in segment.versions.values() {
            for copy in &version.copies {
                let mut usage = self.usage.get(&copy.node).copied().unwrap_or_default();
                change(&mut usage, version.size);
                if usage == Usage::default() {
                    self.usage.remove(&copy.node);
                } else {
                    self.usage.insert(copy.node, usage);
                }
            }
        }
    }
}
