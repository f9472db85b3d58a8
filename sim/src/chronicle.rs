//! The sequence of committed changes, assembled from the events that the nodes report to their watchers.
//!
//! All nodes apply the same entries in the same order, so each change has exactly one revision. Two nodes that report
//! different changes for a revision have diverged. A change is recorded in the step in which the first node applies
//! it.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_node::raft::View;
use cairn_store::digest::Digest;
use cairn_store::id::NodeId;
use cairn_store::meta::{Change, Command, Event, State, SteerCommand};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version, VersionRecord};
use cairn_store::steering::{Rule, Stage, Task};
use imbl::ordmap::DiffItem;

/// Identifies a version across registrations, because a name never reuses an epoch.
type Key = (Name, Epoch, Version);

/// The record of all committed changes.
#[derive(Clone, Debug, Default)]
pub struct Chronicle {
    events: BTreeMap<u64, Arc<[Event]>>,
    /// The newest revision that any node has applied.
    newest: u64,
    versions: BTreeMap<Key, Arc<VersionRecord>>,
    nodes: BTreeMap<NodeId, NodeName>,
    drains: Vec<Drain>,
    /// The task of each order that was accepted, with the segment's name and epoch.
    accepted: Vec<(Name, Epoch, Task)>,
    /// The version, revision and digest of each rollback.
    rollbacks: Vec<(Key, u64, Digest)>,
    /// Each number of versions to keep that was set without a commit.
    keeps: Vec<(Name, u32)>,
}

/// The range of revisions during which a node was draining.
#[derive(Clone, Debug)]
struct Drain {
    node: NodeName,
    begun: u64,
    ended: Option<u64>,
}

impl Chronicle {
    /// Records the changes that a node has applied since revision `seen`, and returns the new versions.
    ///
    /// # Errors
    /// Another node reported a different change for a revision, or no node reported some revisions.
    pub fn take(&mut self, node: &NodeName, view: &View, seen: u64) -> anyhow::Result<Vec<Key>> {
        let state = &view.state;
        for (id, member) in &state.members {
            self.nodes.entry(*id).or_insert_with(|| member.profile.name.clone());
        }
        let mut new = Vec::new();
        // A node that installed a snapshot reports no changes. The nodes that applied them have reported them.
        for entry in view.history.since(seen + 1).into_iter().flatten() {
            let Some(revision) = entry.first().map(|event| event.revision) else { continue };
            match self.events.get(&revision) {
                Some(known) if known == entry => {}
                Some(known) => anyhow::bail!(
                    "at revision {revision}, {node} reports {entry:?} but other nodes reported {known:?}"
                ),
                None => {
                    let versions = entry.iter().filter(|event| event.change == Change::Version);
                    new.extend(versions.filter_map(|event| Some((event.name.clone(), event.epoch, event.version?))));
                    self.events.insert(revision, entry.clone());
                }
            }
        }
        if view.history.since(seen + 1).is_none() && state.revision > self.newest {
            anyhow::bail!(
                "{node} is at revision {}, but no node reported the changes after {}",
                state.revision,
                self.newest
            );
        }
        self.newest = self.newest.max(state.revision);
        // A version is rarely deleted in the same step in which it is committed.
        for key in &new {
            let (name, epoch, version) = key;
            let record = state.by_name(name).and_then(|segment| segment.versions.get(version));
            // A rollback without an agent raises the epoch with its version.
            if let Some(record) = record.filter(|record| record.epoch <= *epoch) {
                self.versions.insert(key.clone(), record.clone());
            }
        }
        Ok(new)
    }

    /// Records the drains that one log entry starts or ends.
    pub fn follow(&mut self, before: &State, after: &State) {
        let is_draining = |state: &State, id: &NodeId| state.members.get(id).is_some_and(|member| member.draining);
        for item in before.members.diff(&after.members) {
            let (DiffItem::Add(id, member)
            | DiffItem::Remove(id, member)
            | DiffItem::Update { new: (id, member), .. }) = item;
            let node = &member.profile.name;
            match (is_draining(before, id), is_draining(after, id)) {
                (false, true) => self.drains.push(Drain { node: node.clone(), begun: after.revision, ended: None }),
                (true, false) => {
                    let open = self.drains.iter_mut().find(|drain| drain.node == *node && drain.ended.is_none());
                    if let Some(drain) = open {
                        drain.ended = Some(after.revision);
                    }
                }
                _ => {}
            }
        }
    }

    /// Records the order that one log entry accepts, the rollback that it commits, or the `keep` that it sets.
    pub fn follow_steering(&mut self, before: &State, command: &Command, after: &State) {
        let Command::Steer(command) = command else { return };
        match command {
            SteerCommand::Advance { segment, .. } => {
                let order = after.pending_order(*segment).filter(|order| order.stage == Stage::Accepted);
                if let Some((segment, order)) = after.segments.get(segment).zip(order) {
                    self.accepted.push((segment.name.clone(), segment.epoch, order.task.clone()));
                }
            }
            SteerCommand::Set { segment, rule: Rule::Keep(keep), .. } => {
                self.keeps.extend(after.segments.get(segment).map(|segment| (segment.name.clone(), *keep)));
            }
            SteerCommand::RollBack { rollback, .. } => {
                let head = before.segments.get(&rollback.segment).map(|segment| segment.head);
                if let Some(segment) = after.segments.get(&rollback.segment).filter(|new| Some(new.head) != head)
                    && let Some(record) = segment.versions.get(&segment.head)
                {
                    self.rollbacks.push((
                        (segment.name.clone(), segment.epoch, segment.head),
                        after.revision,
                        record.digest,
                    ));
                }
            }
            _ => {}
        }
    }

    /// Returns the tasks that the agent of `name` has accepted in this epoch.
    pub fn accepted(&self, name: &Name, epoch: Epoch) -> impl Iterator<Item = &Task> {
        self.accepted.iter().filter(move |one| one.0 == *name && one.1 == epoch).map(|(_, _, task)| task)
    }

    /// Returns each number of versions to keep that was set without a commit.
    pub fn keeps(&self) -> &[(Name, u32)] {
        &self.keeps
    }

    /// Whether a rollback has committed this version.
    pub fn is_rollback(&self, version: &Key) -> bool {
        self.rollbacks.iter().any(|(key, ..)| key == version)
    }

    /// Returns the revision and the digest of each rollback of `name`.
    pub fn rollbacks(&self, name: &Name) -> impl Iterator<Item = (u64, Digest)> {
        self.rollbacks
            .iter()
            .filter(move |((of, ..), ..)| of == name)
            .map(|(_, revision, digest)| (*revision, *digest))
    }

    /// Whether `node` was draining at any revision in `from..=upto`.
    pub fn was_draining(&self, node: &NodeName, from: u64, upto: u64) -> bool {
        let meets = |drain: &Drain| drain.begun <= upto && drain.ended.is_none_or(|ended| ended >= from);
        self.drains.iter().any(|drain| drain.node == *node && meets(drain))
    }

    /// Returns every node that was ever draining.
    pub fn drained(&self) -> impl Iterator<Item = &NodeName> {
        self.drains.iter().map(|drain| &drain.node)
    }

    /// Returns the newest revision that any node has applied.
    pub fn newest(&self) -> u64 {
        self.newest
    }

    /// Returns every change, in order.
    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.events.values().flat_map(|entry| entry.iter())
    }

    /// Returns a version as it was committed, or `None` if it was deleted before it could be recorded.
    pub fn version(&self, name: &Name, epoch: Epoch, version: Version) -> Option<&Arc<VersionRecord>> {
        self.versions.get(&(name.clone(), epoch, version))
    }

    /// Returns the digest of every committed version, with the revision of its commit.
    pub fn committed(&self) -> BTreeMap<Digest, u64> {
        let versions = self.events().filter(|event| event.change == Change::Version);
        let digest = |event: &Event| {
            let record = self.version(&event.name, event.epoch, event.version?)?;
            Some((record.digest, event.revision))
        };
        versions.filter_map(digest).collect()
    }

    /// Returns the name of a node.
    pub fn name_of(&self, node: NodeId) -> Option<&NodeName> {
        self.nodes.get(&node)
    }
}
