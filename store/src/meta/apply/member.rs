//! Commands for cluster membership.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::id::{ClusterId, Incarnation, NodeId};
use crate::level::Level;
use crate::meta::command::{Outcome, Rejection, Reply};
use crate::meta::state::{NODES_MAX, REMOVED_MAX, State};
use crate::node::{Member, PROFILE_TEXT_BYTES_MAX, Profile};

impl State {
    pub(super) fn found(&mut self, cluster: ClusterId, incarnation: Incarnation, profile: &Profile) -> Reply {
        match self.cluster {
            None => {
                // Check first: a cluster that was created without its first member would never get one.
                self.check_profile(profile, None)?;
                self.cluster = Some(cluster);
                self.next_node = 1;
                self.join(incarnation, profile, self.level)
            }
            // The first node may crash and retry.
            Some(known) if known == cluster => self.join(incarnation, profile, self.level),
            Some(_) => Err(Rejection::AlreadyFounded),
        }
    }

    pub(super) fn join(&mut self, incarnation: Incarnation, profile: &Profile, supports: Level) -> Reply {
        let cluster = self.cluster.ok_or(Rejection::NotFounded)?;
        if let Some(member) = self.members.values().find(|m| m.incarnation == incarnation) {
            return Ok(Outcome::Joined { node: member.id, cluster });
        }
        // The data directory belongs to a node that was removed.
        if let Some((node, _)) = self.removed.iter().find(|(_, removed)| **removed == incarnation) {
            return Err(Rejection::NodeRemoved(*node));
        }
        if supports < self.level {
            return Err(Rejection::TooOld(self.level));
        }
        self.check_profile(profile, None)?;
        if self.members.len() >= NODES_MAX as usize {
            return Err(Rejection::TooManyNodes(NODES_MAX));
        }
        let id = NodeId(self.next_node);
        self.next_node += 1;
        // A new member is down until it responds to the leader, so a node that joined but never started gets no
        // copies.
        let first = id == NodeId(1);
        if !first {
            self.down.insert(id, self.time);
        }
        let member = Member { id, incarnation, profile: profile.clone(), up: first, draining: false };
        self.members.insert(id, Arc::new(member));
        Ok(Outcome::Joined { node: id, cluster })
    }

    pub(super) fn describe(&mut self, node: NodeId, incarnation: Incarnation, profile: &Profile) -> Reply {
        let member = self.member(node)?;
        if member.incarnation != incarnation {
            return Err(Rejection::NoSuchNode(node));
        }
        if member.profile.role != profile.role {
            return Err(Rejection::OutOfBounds("a change of a member's role".into()));
        }
        self.check_profile(profile, Some(node))?;
        self.change_member(node, |member| member.profile = profile.clone())
    }

    pub(super) fn record_measured(&mut self, node: NodeId, bytes: Option<u64>) -> Reply {
        self.member(node)?;
        match bytes {
            Some(bytes) => drop(self.measured.insert(node, bytes)),
            None => drop(self.measured.remove(&node)),
        }
        Ok(Outcome::Done)
    }

    pub(super) fn mark(&mut self, node: NodeId, up: bool) -> Reply {
        self.change_member(node, |member| member.up = up)?;
        if up {
            self.end_outage(node);
        } else if !self.down.contains_key(&node) {
            self.down.insert(node, self.time);
        }
        Ok(Outcome::Done)
    }

    /// Returns the state as it would be if `node` started draining.
    ///
    /// # Errors
    /// The rejection that the command would get.
    pub fn preview_drain(&self, node: NodeId) -> Result<Self, Rejection> {
        let mut state = self.clone();
        state.drain(node, true)?;
        Ok(state)
    }

    /// Returns the state as it would be if `nodes` were marked down.
    pub fn preview_down(&self, nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let mut state = self.clone();
        for node in nodes {
            // Nodes that are not members are ignored.
            let _ = state.mark(node, false);
        }
        state
    }

    pub(super) fn drain(&mut self, node: NodeId, draining: bool) -> Reply {
        self.member(node)?;
        // During recovery the node may hold copies that are not yet known, and nothing is re-replicated.
        if draining && self.is_recovering() {
            return Err(Rejection::Recovering);
        }
        // Another node must remain to take the copies.
        if draining && !self.members.values().any(|m| m.id != node && !m.draining) {
            return Err(Rejection::LastNode);
        }
        self.change_member(node, |member| member.draining = draining)
    }

    /// Removes a drained member. It holds and owns nothing, so the removal loses no data even if the request was
    /// based on a stale view. The last node is never drained, so one member always remains.
    pub(super) fn remove(&mut self, node: NodeId, incarnation: Incarnation) -> Reply {
        if self.removed.get(&node) == Some(&incarnation) {
            return Ok(Outcome::Done);
        }
        let member = self.member(node)?;
        if member.incarnation != incarnation {
            return Err(Rejection::NoSuchNode(node));
        }
        if !member.draining {
            return Err(Rejection::NotDraining(node));
        }
        let copies = self.usage_of(node).copies;
        let owned = u64::try_from(self.owned_by(node).count()).unwrap_or(u64::MAX);
        if (copies, owned) != (0, 0) {
            return Err(Rejection::NotEmptied { copies, owned });
        }
        self.members.remove(&node);
        self.down.remove(&node);
        self.outages.remove(&node);
        self.tiers.remove(&node);
        self.measured.remove(&node);
        self.removed.insert(node, incarnation);
        self.access.is_key_exposed |= self.access.cluster_key.is_some() && self.access.nodes.contains_key(&node);
        if self.removed.len() > REMOVED_MAX
            && let Some(first) = self.removed.keys().next().copied()
        {
            self.removed.remove(&first);
            self.access.nodes.remove(&first);
        }
        Ok(Outcome::Done)
    }

    /// Raises the level, unless the members have changed: a new member was not asked whether it supports the level.
    pub(super) fn raise(&mut self, level: Level, asked: &BTreeMap<NodeId, Incarnation>) -> Reply {
        if level <= self.level {
            return Ok(Outcome::Done);
        }
        let members = self.members.values().map(|member| (&member.id, &member.incarnation));
        if !members.eq(asked) {
            return Err(Rejection::MembersChanged);
        }
        if std::mem::replace(&mut self.level, level) < Level::METADATA_LIMIT {
            self.inherit_footprint();
        }
        Ok(Outcome::Done)
    }

    fn change_member(&mut self, node: NodeId, change: impl FnOnce(&mut Member)) -> Reply {
        let mut member = Member::clone(self.member(node)?);
        change(&mut member);
        self.members.insert(node, Arc::new(member));
        Ok(Outcome::Done)
    }

    pub(super) fn member(&self, node: NodeId) -> Result<&Arc<Member>, Rejection> {
        self.members.get(&node).ok_or(Rejection::NoSuchNode(node))
    }

    fn check_profile(&self, profile: &Profile, except: Option<NodeId>) -> Result<(), Rejection> {
        let texts = [&profile.zone, &profile.rpc, &profile.data, &profile.http];
        if texts.iter().any(|text| text.len() > PROFILE_TEXT_BYTES_MAX) {
            return Err(Rejection::OutOfBounds("the length of a zone or an address".into()));
        }
        let taken = |m: &&Arc<Member>| m.profile.name == profile.name && Some(m.id) != except;
        match self.members.values().find(taken) {
            Some(_) => Err(Rejection::NodeNameTaken(profile.name.to_string())),
            None => Ok(()),
        }
    }
}
