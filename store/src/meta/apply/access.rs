//! Commands for keys.

use std::sync::Arc;
use std::time::Duration;

use crate::access::{Grant, KeyKind, KeyName, NodeKeys, PublicKey, Rights, Who};
use crate::id::{Incarnation, NodeId};
use crate::level::Level;
use crate::meta::command::{AccessCommand, NewKey, Outcome, Rejection, Reply, Source};
use crate::meta::reply::KeyRejection;
use crate::meta::state::{KEYS_MAX, Phase, SECRET_FILE_KEY, State};
use crate::node::Profile;
use crate::time::LogTime;

impl State {
    pub(super) fn change_access(&mut self, command: &AccessCommand) -> Reply {
        match command {
            AccessCommand::Begin { keys, cluster_key, invitation } => self.begin(*keys, *cluster_key, *invitation),
            AccessCommand::Enroll { node, incarnation, keys } => self.enroll(*node, *incarnation, *keys),
            AccessCommand::FirstKey(key) => {
                self.access.cluster_key.get_or_insert(*key);
                Ok(Outcome::Done)
            }
            AccessCommand::NextKey { old, .. } if self.access.cluster_key != Some(*old) => Ok(Outcome::Done),
            AccessCommand::NextKey { new: key, .. } | AccessCommand::Rotate { key, .. } => {
                self.access.cluster_key = Some(*key);
                self.access.is_key_exposed = false;
                Ok(Outcome::Done)
            }
            AccessCommand::Grant { key, rights, is_invitation, .. } => {
                self.grant(key, rights, if *is_invitation { KeyKind::Invitation } else { KeyKind::Regular })
            }
            AccessCommand::Renew { key, grace, .. } => self.renew_key(key, *grace),
            AccessCommand::Revoke { name, .. } => self.revoke(name),
            AccessCommand::Close => self.close(),
            AccessCommand::Restore { source, time, grants } => self.restore_keys(*source, *time, grants),
        }
    }

    /// Returns the key with this name, without predecessors that are in their grace period.
    pub fn key_named(&self, name: &KeyName) -> Option<(PublicKey, &Grant)> {
        let mut all = self.access.grants.iter().map(|(key, grant)| (*key, grant.as_ref()));
        all.find(|(_, grant)| grant.name == *name && grant.kind != KeyKind::Replaced)
    }

    fn begin(&mut self, keys: NodeKeys, cluster_key: PublicKey, invitation: Option<PublicKey>) -> Reply {
        if self.access.is_closed {
            // The first node may crash and retry.
            return Ok(Outcome::Done);
        }
        if self.cluster.is_some() {
            return Err(Rejection::AlreadyFounded);
        }
        if let (Some(public), Ok(name)) = (invitation, SECRET_FILE_KEY.parse()) {
            self.grant(&NewKey { name, public, pin: cluster_key, span: None }, &Rights::to_join(), KeyKind::Regular)?;
        }
        self.access.nodes.insert(NodeId(1), keys);
        self.access.cluster_key = Some(cluster_key);
        self.access.is_closed = true;
        Ok(Outcome::Done)
    }

    fn enroll(&mut self, node: NodeId, incarnation: Incarnation, keys: NodeKeys) -> Reply {
        if self.member(node)?.incarnation != incarnation {
            return Err(Rejection::NoSuchNode(node));
        }
        if self.access.is_closed && self.access.nodes.get(&node).is_some_and(|known| *known != keys) {
            return Err(KeyRejection::OtherKeys(node).into());
        }
        self.access.nodes.insert(node, keys);
        Ok(Outcome::Done)
    }

    /// Adds a member together with its keys, which a closed cluster requires.
    pub(super) fn admit(
        &mut self,
        incarnation: Incarnation,
        profile: &Profile,
        supports: Level,
        keys: Option<NodeKeys>,
    ) -> Reply {
        if self.access.is_closed && keys.is_none() {
            return Err(Rejection::TooOld(self.level));
        }
        let joined = self.join(incarnation, profile, supports)?;
        if let (Outcome::Joined { node, .. }, Some(keys)) = (&joined, keys) {
            // This fails only for a node that was a member before, so nothing has changed yet.
            self.enroll(*node, incarnation, keys)?;
        }
        Ok(joined)
    }

    /// Records that `incarnation` has joined, if `who` holds an invitation for one node.
    pub(super) fn use_invitation(&mut self, who: Who, incarnation: Incarnation) {
        if let Who::Key(key) = who
            && let Some(grant) = self.access.grants.get(&key).filter(|grant| grant.kind == KeyKind::Invitation)
        {
            let used = Grant { kind: KeyKind::Used(incarnation), ..Grant::clone(grant) };
            self.access.grants.insert(key, Arc::new(used));
        }
    }

    fn grant(&mut self, key: &NewKey, rights: &Rights, kind: KeyKind) -> Reply {
        rights.check().map_err(KeyRejection::Rights)?;
        if self.key_named(&key.name).is_some() {
            return Err(KeyRejection::NameTaken(key.name.clone()).into());
        }
        self.check_room_for(key.public)?;
        self.insert_key(key, rights.clone(), kind);
        Ok(Outcome::Done)
    }

    fn renew_key(&mut self, key: &NewKey, grace: Duration) -> Reply {
        let regular = self.key_named(&key.name).filter(|(_, grant)| grant.kind == KeyKind::Regular);
        let (public, old) = regular.ok_or_else(|| KeyRejection::NoSuchKey(key.name.clone()))?;
        let old = old.clone();
        self.check_room_for(key.public)?;
        self.access.grants.insert(public, Arc::new(Grant { kind: KeyKind::Replaced, ..old.clone() }));
        // The grace period also limits the keys that earlier renewals have replaced. One of them may be the leaked one.
        let end = self.time.after(grace);
        let outlives = |grant: &Grant| grant.name == key.name && grant.expires.is_none_or(|expires| expires > end);
        for (public, grant) in self.access.grants.clone().into_iter().filter(|(_, grant)| outlives(grant)) {
            self.access.grants.insert(public, Arc::new(Grant { expires: Some(end), ..Grant::clone(&grant) }));
        }
        self.insert_key(&NewKey { span: key.span.or(old.span), ..key.clone() }, old.rights, KeyKind::Regular);
        Ok(Outcome::Done)
    }

    fn check_room_for(&self, key: PublicKey) -> Result<(), KeyRejection> {
        if self.access.grants.contains_key(&key) || self.identify(key) != Who::Key(key) {
            return Err(KeyRejection::Known);
        }
        let kept = self.access.grants.values().filter(|grant| !is_obsolete(grant, self.time)).count();
        if kept >= KEYS_MAX { Err(KeyRejection::TooMany(KEYS_MAX as u64)) } else { Ok(()) }
    }

    fn insert_key(&mut self, key: &NewKey, rights: Rights, kind: KeyKind) {
        let now = self.time;
        self.remove_keys(|grant| is_obsolete(grant, now));
        let NewKey { name, public, pin, span } = key.clone();
        let expires = span.map(|span| now.after(span));
        self.access.grants.insert(public, Arc::new(Grant { name, rights, pin, span, expires, kind }));
    }

    fn revoke(&mut self, name: &KeyName) -> Reply {
        match self.remove_keys(|grant| grant.name == *name) {
            0 => Err(KeyRejection::NoSuchKey(name.clone()).into()),
            _ => Ok(Outcome::Done),
        }
    }

    /// Removes the invitations of the former cluster's members. They are the only ones without a lifetime.
    pub(super) fn end_former_invitations(&mut self) {
        self.remove_keys(|grant| grant.kind != KeyKind::Regular && grant.expires.is_none());
    }

    fn remove_keys(&mut self, is_meant: impl Fn(&Grant) -> bool) -> usize {
        let meant = self.access.grants.iter().filter(|(_, grant)| is_meant(grant));
        let meant: Vec<PublicKey> = meant.map(|(key, _)| *key).collect();
        meant.iter().filter_map(|key| self.access.grants.remove(key)).count()
    }

    fn close(&mut self) -> Reply {
        self.can_close()?;
        // Any host may have posed as a member, and fetched the secret.
        self.access.is_key_exposed |= !self.access.is_closed;
        self.access.is_closed = true;
        Ok(Outcome::Done)
    }

    /// Checks that closing the cluster would lock out no member.
    ///
    /// # Errors
    /// The cluster or one of its members has no key yet.
    pub fn can_close(&self) -> Result<(), KeyRejection> {
        match self.members.keys().find(|node| !self.access.nodes.contains_key(*node)) {
            Some(node) => Err(KeyRejection::NotEnrolled(*node)),
            None => self.access.cluster_key.map(drop).ok_or(KeyRejection::NoClusterKey),
        }
    }

    fn restore_keys(&mut self, source: Source, time: LogTime, grants: &[(PublicKey, Grant)]) -> Reply {
        if self.origin_of(source)?.phase != Phase::Loading {
            // The step is a duplicate.
            return Ok(Outcome::Done);
        }
        grants.iter().try_for_each(|(_, grant)| grant.rights.check()).map_err(KeyRejection::Rights)?;
        if self.access.grants.len() + grants.len() > 2 * KEYS_MAX {
            return Err(KeyRejection::TooMany(KEYS_MAX as u64).into());
        }
        for (key, grant) in grants {
            if self.key_named(&grant.name).is_none() && !self.access.grants.contains_key(key) {
                let expires = grant.remaining(time).map(|left| self.time.after(left));
                self.access.grants.insert(*key, Arc::new(Grant { expires, ..grant.clone() }));
            }
        }
        Ok(Outcome::Done)
    }
}

/// Whether a key can be forgotten. An expired regular key stays, so that it can be renewed.
fn is_obsolete(grant: &Grant, now: LogTime) -> bool {
    grant.kind != KeyKind::Regular && grant.has_expired(now)
}
