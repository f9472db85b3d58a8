//! Snapshots: a state encoded as a stream of records.
//!
//! Each record has its own checksum, so a state of any size can be written, sent and read in bounded memory. The last
//! record holds the count of the others, so a truncated stream is always detected.

use std::io::Read;
use std::sync::Arc;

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
use crate::meta::outages::Outages;
use crate::meta::state::{Access, Answer, Origin, State};
use crate::name::Name;
use crate::node::Member;
use crate::record::{self, RecordError};
use crate::safety::SafetyPin;
use crate::segment::{Epoch, Segment, Version};
use crate::steering::{Labels, Steering};
use crate::time::LogTime;

/// The kind of a snapshot's records.
pub const SNAPSHOT_KIND: record::Kind = record::Kind { tag: *b"SNAP", version: 8 };

/// The kind that a cluster at the first level writes, which every release can read.
const FIRST_KIND: record::Kind = record::Kind { version: 7, ..SNAPSHOT_KIND };

/// Older versions that can be read. Version 1 has no [`Item::Down`], version 2 no [`Item::Removed`], version 3 no
/// [`Item::Origin`], version 4 no [`Item::Lease`], version 5 neither [`Item::Archive`] nor [`Item::Tier`], version 6
/// no [`Item::Floor`], and version 7 no [`Item::Level`], keys, attributes, labels or steering.
const OLDER: std::ops::RangeInclusive<u16> = 1..=7;

/// One record. New variants must be added at the end.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Item {
    Head {
        cluster: Option<ClusterId>,
        time: LogTime,
        revision: u64,
        next_node: u64,
    },
    Member(Member),
    Segment(Arc<Segment>),
    Epoch(Name, Epoch),
    Gone(SegmentId, LogTime),
    Answer(RequestId, Answer),
    End {
        items: u64,
    },
    /// Since version 2.
    Down(NodeId, LogTime),
    /// Since version 3.
    Removed(NodeId, Incarnation),
    /// Since version 4.
    Origin(Origin),
    /// Since version 5.
    Lease(SegmentId, Lease),
    /// Since version 6.
    Archive(SegmentId, Arc<Archive>),
    /// Since version 6.
    Tier(NodeId, Reach),
    /// Since version 7.
    Floor(Epoch),
    /// Since version 8.
    Level(Level),
    /// Since version 8.
    Access {
        is_closed: bool,
        cluster_key: PublicKey,
    },
    /// Since version 8.
    NodeKeys(NodeId, NodeKeys),
    /// Since version 8.
    Grant(PublicKey, Arc<Grant>),
    /// Since version 8.
    KeyExposed,
    /// Since version 8.
    Attributes(SegmentId, Version, Arc<Attributes>),
    /// Since version 8.
    Labels(SegmentId, Version, Arc<Labels>),
    /// Since version 8.
    Steering(SegmentId, Arc<Steering>),
    /// Since level 4.
    Measured(NodeId, u64),
    /// Since level 4.
    Upload(SegmentId, Upload),
    /// Since level 4.
    Application(SegmentId, Arc<Application>),
    /// Since level 4.
    Inherited(u64),
    /// Since level 5.
    Log(SegmentId, Arc<CommitLog>),
    /// Since level 5.
    Cursor(SegmentId, Cursor),
    /// Since level 5.
    Outages(NodeId, Outages),
    /// Since level 6.
    SafetyPin(SegmentId, Version, SafetyPin),
    /// Since level 6.
    FirstFiles(SegmentId, NodeId),
}

/// Reason why a snapshot cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Reading failed.
    #[error("the snapshot cannot be read: {0}")]
    Io(#[from] std::io::Error),
    /// A record is damaged or has an unknown version.
    #[error("the snapshot is damaged: {0}")]
    Record(#[from] RecordError),
    /// The stream is truncated or has extra records.
    #[error("the snapshot is incomplete or has extra records")]
    NotWhole,
    /// The cluster's level is higher than this build supports.
    #[error("the cluster is at level {0}, this build supports up to {newest}: install a newer release", newest = Level::NEWEST)]
    Level(Level),
    /// Two records describe the same item, so it is unknown which one is valid.
    #[error("the snapshot has a duplicate record")]
    Twice,
}

impl State {
    /// Returns the state as encoded records.
    pub fn records(&self) -> impl Iterator<Item = Result<Vec<u8>, RecordError>> + Send + use<> {
        let Self { cluster, time, revision, next_node, floor, level, .. } = *self;
        let Self { members, down, removed, origin, segments, leases, archives, tiers, epochs, gone, answers, .. } =
            self.clone();
        let Self { attributes, labels, steering, measured, uploads, applications, logs, cursors, outages, .. } =
            self.clone();
        let head = Item::Head { cluster, time, revision, next_node };
        let nodes = members.len() + down.len() + outages.len() + removed.len() + tiers.len() + measured.len();
        let names = segments.len() + epochs.len() + gone.len() + applications.len() + logs.len() + cursors.len();
        let beside = leases.len() + archives.len() + attributes.len() + labels.len() + steering.len() + uploads.len();
        let floor = (floor != Epoch::default()).then_some(floor);
        let (kind, level) = if level > Level::FIRST { (SNAPSHOT_KIND, Some(level)) } else { (FIRST_KIND, None) };
        let Access { is_closed, cluster_key, is_key_exposed, nodes: node_keys, grants } = self.access.clone();
        let inherited = Some(self.inherited_mib).filter(|mib| *mib > 0);
        let single = [inherited.is_some(), origin.is_some(), floor.is_some(), level.is_some(), cluster_key.is_some()]
            .map(usize::from);
        let keys = node_keys.len() + grants.len() + usize::from(is_key_exposed);
        let items = 1 + single.iter().sum::<usize>() + nodes + keys + names + beside + answers.len();
        let safety_pins = self.safety_pins.clone();
        let first_files = self.first_files.clone();
        let items = items + safety_pins.len() + first_files.len();
        let end = Item::End { items: items as u64 };
        std::iter::once(head)
            .chain(level.map(Item::Level))
            .chain(cluster_key.map(|cluster_key| Item::Access { is_closed, cluster_key }))
            .chain(is_key_exposed.then_some(Item::KeyExposed))
            .chain(node_keys.into_iter().map(|(id, keys)| Item::NodeKeys(id, keys)))
            .chain(grants.into_iter().map(|(key, grant)| Item::Grant(key, grant)))
            .chain(origin.into_iter().map(|origin| Item::Origin(Origin::clone(&origin))))
            .chain(floor.map(Item::Floor))
            .chain(members.into_iter().map(|(_, member)| Item::Member(Member::clone(&member))))
            .chain(down.into_iter().map(|(id, since)| Item::Down(id, since)))
            .chain(removed.into_iter().map(|(id, incarnation)| Item::Removed(id, incarnation)))
            .chain(segments.into_iter().map(|(_, segment)| Item::Segment(segment)))
            .chain(leases.into_iter().map(|(id, lease)| Item::Lease(id, lease)))
            .chain(archives.into_iter().map(|(id, archive)| Item::Archive(id, archive)))
            .chain(attributes.into_iter().map(|((id, version), file)| Item::Attributes(id, version, file)))
            .chain(labels.into_iter().map(|((id, version), labels)| Item::Labels(id, version, labels)))
            .chain(steering.into_iter().map(|(id, steering)| Item::Steering(id, steering)))
            .chain(tiers.into_iter().map(|(id, reach)| Item::Tier(id, reach)))
            .chain(measured.into_iter().map(|(id, bytes)| Item::Measured(id, bytes)))
            .chain(uploads.into_iter().map(|(id, upload)| Item::Upload(id, upload)))
            .chain(applications.into_iter().map(|(id, application)| Item::Application(id, application)))
            .chain(inherited.map(Item::Inherited))
            .chain(logs.into_iter().map(|(id, log)| Item::Log(id, log)))
            .chain(cursors.into_iter().map(|(id, cursor)| Item::Cursor(id, cursor)))
            .chain(outages.into_iter().map(|(id, outages)| Item::Outages(id, outages)))
            .chain(safety_pins.into_iter().map(|((id, version), pin)| Item::SafetyPin(id, version, pin)))
            .chain(first_files.into_iter().map(|(id, node)| Item::FirstFiles(id, node)))
            .chain(epochs.into_iter().map(|(name, epoch)| Item::Epoch(name, epoch)))
            .chain(gone.into_iter().map(|(id, until)| Item::Gone(id, until)))
            .chain(answers.into_iter().map(|(id, answer)| Item::Answer(id, Answer::clone(&answer))))
            .chain(std::iter::once(end))
            .map(move |item| record::encode(kind, &item))
    }

    /// Reads a whole state, to the end of `source`.
    pub fn read(source: &mut dyn Read) -> Result<Self, SnapshotError> {
        let mut loader = Loader::default();
        let mut buffer = vec![0; READ_BYTES];
        loop {
            match source.read(&mut buffer)? {
                0 => return loader.finish(),
                count => loader.add(buffer.get(..count).unwrap_or_default())?,
            }
        }
    }
}

/// Size of the read buffer, in bytes.
const READ_BYTES: usize = 256 << 10;

fn decode(bytes: &[u8]) -> Result<(Item, &[u8]), RecordError> {
    match record::decode(SNAPSHOT_KIND, bytes) {
        Err(RecordError::Version { found, .. }) if OLDER.contains(&found) => {
            record::decode(record::Kind { version: found, ..SNAPSHOT_KIND }, bytes)
        }
        decoded => decoded,
    }
}

/// Builds a state from a stream of records that arrives in chunks of any length.
#[derive(Debug, Default)]
pub struct Loader {
    state: State,
    items: u64,
    whole: bool,
    /// The bytes of an incomplete record at the end of the input so far.
    partial: Vec<u8>,
}

impl Loader {
    /// Adds the next bytes.
    pub fn add(&mut self, bytes: &[u8]) -> Result<(), SnapshotError> {
        let mut held = std::mem::take(&mut self.partial);
        held.extend_from_slice(bytes);
        let mut rest = held.as_slice();
        while !rest.is_empty() {
            match decode(rest) {
                Ok((item, after)) => {
                    self.put(item)?;
                    rest = after;
                }
                Err(RecordError::Short) => break,
                Err(e) => return Err(e.into()),
            }
        }
        self.partial = rest.to_vec();
        Ok(())
    }

    /// Returns the state. Fails if records are missing or bytes are left over.
    pub fn finish(self) -> Result<State, SnapshotError> {
        if self.whole && self.partial.is_empty() { Ok(self.state) } else { Err(SnapshotError::NotWhole) }
    }

    fn put(&mut self, item: Item) -> Result<(), SnapshotError> {
        let first = self.items == 0;
        if self.whole || first != matches!(item, Item::Head { .. }) {
            return Err(SnapshotError::NotWhole);
        }
        if self.is_known(&item) {
            return Err(SnapshotError::Twice);
        }
        match item {
            Item::Head { cluster, time, revision, next_node } => {
                self.state = State { cluster, time, revision, next_node, ..State::default() };
            }
            Item::Member(member) => drop(self.state.members.insert(member.id, Arc::new(member))),
            Item::Down(id, since) => drop(self.state.down.insert(id, since)),
            Item::Outages(id, outages) => drop(self.state.outages.insert(id, outages)),
            Item::Removed(id, incarnation) => drop(self.state.removed.insert(id, incarnation)),
            Item::Measured(id, bytes) => drop(self.state.measured.insert(id, bytes)),
            Item::Upload(id, upload) => drop(self.state.uploads.insert(id, upload)),
            Item::Application(id, application) => drop(self.state.applications.insert(id, application)),
            Item::Log(id, log) => drop(self.state.logs.insert(id, log)),
            Item::SafetyPin(id, version, pin) => drop(self.state.safety_pins.insert((id, version), pin)),
            Item::FirstFiles(id, node) => drop(self.state.first_files.insert(id, node)),
            Item::Inherited(mib) => self.state.inherited_mib = mib,
            Item::Origin(origin) => self.state.origin = Some(Arc::new(origin)),
            Item::Floor(floor) => self.state.floor = floor,
            Item::Level(level) if level > Level::NEWEST => return Err(SnapshotError::Level(level)),
            Item::Level(level) => self.state.level = level,
            Item::Access { is_closed, cluster_key } => {
                self.state.access.is_closed = is_closed;
                self.state.access.cluster_key = Some(cluster_key);
            }
            Item::KeyExposed => self.state.access.is_key_exposed = true,
            Item::NodeKeys(id, keys) => drop(self.state.access.nodes.insert(id, keys)),
            Item::Grant(key, grant) => drop(self.state.access.grants.insert(key, grant)),
            Item::Segment(segment) => self.state.put(Arc::unwrap_or_clone(segment)),
            Item::Lease(id, lease) => drop(self.state.leases.insert(id, lease)),
            Item::Archive(id, archive) => drop(self.state.archives.insert(id, archive)),
            Item::Attributes(id, version, file) => drop(self.state.attributes.insert((id, version), file)),
            Item::Labels(id, version, labels) => drop(self.state.labels.insert((id, version), labels)),
            Item::Steering(id, steering) => drop(self.state.steering.insert(id, steering)),
            Item::Tier(id, reach) => drop(self.state.tiers.insert(id, reach)),
            Item::Epoch(name, epoch) => drop(self.state.epochs.insert(name, epoch)),
            Item::Cursor(id, cursor) => drop(self.state.cursors.insert(id, cursor)),
            Item::Gone(id, until) => self.state.remember_gone(id, until),
            Item::Answer(id, answer) => self.state.remember_answer(id, answer),
            Item::End { items } if items == self.items => {
                self.whole = true;
                self.state.count_down_from_now();
            }
            Item::End { .. } => return Err(SnapshotError::NotWhole),
        }
        self.items += 1;
        Ok(())
    }

    /// Returns whether an earlier record described the same item.
    fn is_known(&self, item: &Item) -> bool {
        let State { members, down, removed, origin, segments, leases, archives, tiers, names, epochs, gone, .. } =
            &self.state;
        match item {
            Item::Outages(id, _) => self.state.outages.contains_key(id),
            Item::Cursor(id, _) => self.state.cursors.contains_key(id),
            Item::Log(id, _) => self.state.logs.contains_key(id),
            Item::SafetyPin(id, version, _) => self.state.safety_pins.contains_key(&(*id, *version)),
            Item::FirstFiles(id, _) => self.state.first_files.contains_key(id),
            Item::Inherited(_) => self.state.inherited_mib > 0,
            Item::Origin(_) => origin.is_some(),
            Item::Floor(_) => self.state.floor != Epoch::default(),
            Item::Level(_) => self.state.level != Level::FIRST,
            Item::Access { .. } => self.state.access.cluster_key.is_some(),
            Item::KeyExposed => self.state.access.is_key_exposed,
            Item::NodeKeys(id, _) => self.state.access.nodes.contains_key(id),
            Item::Grant(key, _) => self.state.access.grants.contains_key(key),
            Item::Member(member) => members.contains_key(&member.id),
            Item::Down(id, _) => down.contains_key(id),
            Item::Removed(id, _) => removed.contains_key(id),
            Item::Segment(segment) => segments.contains_key(&segment.id) || names.contains_key(&segment.name),
            Item::Lease(id, _) => leases.contains_key(id),
            Item::Epoch(name, _) => epochs.contains_key(name),
            Item::Gone(id, _) => gone.contains_key(id),
            Item::Archive(id, _) => archives.contains_key(id),
            Item::Attributes(id, version, _) => self.state.attributes_of(*id, *version).is_some(),
            Item::Labels(id, version, _) => self.state.labels_of(*id, *version).is_some(),
            Item::Steering(id, _) => self.state.steering.contains_key(id),
            Item::Measured(id, _) => self.state.measured.contains_key(id),
            Item::Upload(id, _) => self.state.uploads.contains_key(id),
            Item::Application(id, _) => self.state.applications.contains_key(id),
            Item::Tier(id, _) => tiers.contains_key(id),
            Item::Answer(id, _) => self.state.answers.contains_key(id),
            Item::Head { .. } | Item::End { .. } => false,
        }
    }
}
