//! Requests that manage keys.

use std::time::Duration;

use cairn_client_protocol::api::access::{
    Access, AccessReport, AddKey, Issued, KeyInfo, NodeAccess, RemoveKey, RenewKey, RestoreKeys, Rotate,
};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::key::ENDPOINTS_MAX;
use cairn_store::access::{Grant, KeyKind, Names, PublicKey, Right};
use cairn_store::id::{NodeId, RequestId};
use cairn_store::level::Level;
use cairn_store::meta::{AccessCommand, Command, KeyRejection, NewKey, Rejection, Request, State};
use cairn_store::node::{NodeName, Role};
use futures::StreamExt;

use super::Service;
use super::step::until;
use crate::cluster::propose::needs_upgrade;
use crate::raft::rpc;

/// Time-out for a member's report.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Number of members that are queried concurrently.
const CONCURRENT_REQUESTS: usize = 64;
/// Time that a close or a rotation waits for the reports of the other members.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(5);
const SPREAD_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(20), Duration::from_millis(500));
/// Time before a key's expiry from which health checks warn.
const EXPIRY_WARNING: Duration = Duration::from_hours(14 * 24);

impl Service {
    pub(super) async fn add_key(&self, request: AddKey) -> Result<Issued, Error> {
        let AddKey { request, name, key: public, rights, span, is_invitation, wait } = request;
        let deadline = self.deadline(wait);
        let key = NewKey { name, public, pin: self.pin_to_hand_out(deadline).await?, span };
        let grant = |request| AccessCommand::Grant { request, key, rights, is_invitation };
        self.issued(&self.change_once(request, deadline, grant).await?, public)
    }

    pub(super) async fn renew_key(&self, request: RenewKey) -> Result<Issued, Error> {
        let RenewKey { request, name, key: public, span, grace, wait } = request;
        let deadline = self.deadline(wait);
        let key = NewKey { name, public, pin: self.pin_to_hand_out(deadline).await?, span };
        let renew = |request| AccessCommand::Renew { request, key, grace };
        self.issued(&self.change_once(request, deadline, renew).await?, public)
    }

    pub(super) async fn remove_key(&self, request: RemoveKey) -> Result<(), Error> {
        let RemoveKey { request, name, wait } = request;
        let deadline = self.deadline(wait);
        self.read_keys(deadline).await?;
        self.change_once(request, deadline, |request| AccessCommand::Revoke { request, name }).await.map(drop)
    }

    pub(super) async fn show_access(&self, wait: Duration) -> Result<Access, Error> {
        Ok(self.describe_access(&self.read_keys(self.deadline(wait)).await?).await)
    }

    /// Closes the cluster, and succeeds only when every member has stored that and the cluster's next key. A member that
    /// misses either admits a host that has the former key, which could then keep it from ever catching up.
    pub(super) async fn close(&self, wait: Duration) -> Result<Access, Error> {
        let deadline = self.deadline(wait);
        let state = self.read_keys(deadline).await?;
        let advice = |node| format!("start it and try again, or remove it: `cairn node remove {node}`");
        if !state.access.is_closed
            && let (_, Some(node)) = self.until_all(&state, deadline, |node| node.report.is_some()).await
        {
            let message = format!("the cluster was not closed: node {node} does not reply, and would stay open");
            return Err(Error::new(Code::Conflict, message).hint(advice(node)));
        }
        self.change_keys(AccessCommand::Close, deadline).await?;
        let state = self.until_key_replaced(deadline).await?;
        let is_closed = |node: &NodeAccess| {
            node.report
                .as_ref()
                .is_some_and(|report| report.is_closed && report.cluster_key == state.access.cluster_key)
        };
        match self.until_all(&state, deadline, is_closed).await {
            (access, None) => Ok(access),
            (_, Some(node)) => {
                let message =
                    format!("node {node} has not confirmed that the cluster is closed, and may still be open");
                Err(Error::unavailable(message).hint(advice(node)).unknown())
            }
        }
    }

    /// Returns the first state that is closed and has a key which no stranger knows.
    async fn until_key_replaced(&self, deadline: Duration) -> Result<State, Error> {
        let (env, mut view) = (&self.core.env, self.core.cluster.view.clone());
        let replaced = async {
            let found = view.wait_for(|view| view.state.access.is_closed && !view.state.access.is_key_exposed).await;
            found.ok().map(|view| view.state.clone())
        };
        env.timeout(deadline.saturating_sub(env.clock.now()), replaced).await.flatten().ok_or_else(|| {
            Error::unavailable("the cluster has not replaced its key after the close yet")
                .hint("run `cairn access close` again")
                .unknown()
        })
    }

    /// Stores a new secret, announces its public key, and waits for the other members to fetch the secret.
    pub(super) async fn rotate(&self, request: Rotate) -> Result<Access, Error> {
        let (core, deadline) = (&self.core, self.deadline(request.wait));
        let mut state = self.read_keys(deadline).await?;
        if state.answer(self.caller.scoped(request.request)).is_none() {
            // The read may have shown that the key was revoked.
            self.caller.check(Right::Operate, Names::All)?;
            let created = core.cluster.links.keys.create_cluster_key().await;
            let key = created.map_err(|error| core.storage.storage_failed(&error, "use another node"))?;
            state =
                self.change_once(request.request, deadline, |request| AccessCommand::Rotate { request, key }).await?;
        }
        let newest = state.access.cluster_key;
        let has_key = |node: &NodeAccess| node.report.as_ref().is_none_or(|report| report.cluster_key == newest);
        Ok(self.until_all(&state, deadline, has_key).await.0)
    }

    /// Polls the members until all are ready, for at most [`SPREAD_TIMEOUT`]. Also returns a member that is not.
    async fn until_all(
        &self,
        state: &State,
        deadline: Duration,
        is_ready: impl Fn(&NodeAccess) -> bool,
    ) -> (Access, Option<NodeName>) {
        let (until, mut backoff) = (deadline.min(self.deadline(SPREAD_TIMEOUT)), SPREAD_BACKOFF);
        loop {
            let access = self.describe_access(state).await;
            let late = access.nodes.iter().find(|node| !is_ready(node)).map(|node| node.node.clone());
            if late.is_none() || self.core.env.clock.now() >= until {
                return (access, late);
            }
            self.core.env.clock.sleep(backoff.next_delay()).await;
        }
    }

    pub(super) async fn restore_keys(&self, request: RestoreKeys) -> Result<(), Error> {
        let RestoreKeys { source, time, grants, wait } = request;
        self.change_keys(AccessCommand::Restore { source, time, grants }, self.deadline(wait)).await.map(drop)
    }

    /// Returns the current state, if the cluster's level allows keys.
    async fn read_keys(&self, deadline: Duration) -> Result<State, Error> {
        let state = self.core.cluster.read(deadline).await?.state;
        if state.level < Level::KEYS { Err(needs_upgrade(Level::KEYS)) } else { Ok(state) }
    }

    /// Returns the cluster key that a new key file trusts: the newest one, once this node has its secret.
    async fn pin_to_hand_out(&self, deadline: Duration) -> Result<PublicKey, Error> {
        let newest = self.read_keys(deadline).await?.access.cluster_key;
        self.core.cluster.links.keys.now().served().filter(|served| Some(*served) == newest).ok_or_else(|| {
            Error::unavailable("this node does not have the cluster's key yet")
                .hint("see `cairn access status`; if no node has the key, run `cairn access rotate`")
        })
    }

    async fn change_once(
        &self,
        id: RequestId,
        deadline: Duration,
        command: impl FnOnce(Request) -> AccessCommand,
    ) -> Result<State, Error> {
        self.change_keys(command(until(&self.core, self.caller.scoped(id), deadline)), deadline).await
    }

    /// Proposes a command, and returns a state that includes it.
    async fn change_keys(&self, command: AccessCommand, deadline: Duration) -> Result<State, Error> {
        let (cluster, command) = (&self.core.cluster, Command::Access(command).by(self.caller.who()));
        match cluster.propose_and_see(command, deadline).await? {
            Ok(_) => Ok(cluster.now().state),
            Err(rejection) => Err(self.explain_keys(&rejection)),
        }
    }

    fn explain_keys(&self, rejection: &Rejection) -> Error {
        let error = |code| Error::new(code, rejection.to_string());
        match rejection {
            Rejection::Key(KeyRejection::NoSuchKey(_)) => error(Code::NotFound).hint("see `cairn key ls`"),
            Rejection::Key(KeyRejection::NameTaken(name)) => error(Code::Conflict)
                .hint(format!("replace it with `cairn key renew {name}`, or choose another name")),
            Rejection::Key(KeyRejection::TooMany(_)) => error(Code::Conflict).hint("remove keys with `cairn key rm`"),
            Rejection::Key(KeyRejection::Rights(_)) => error(Code::Invalid).hint("see `cairn key new --help`"),
            Rejection::Key(KeyRejection::NotEnrolled(node)) => {
                let name = self.core.cluster.name_of(*node);
                Error::new(Code::Conflict, format!("node {name} has no key yet, so it would be locked out"))
                    .hint(format!("start it and try again, or remove it: `cairn node remove {name}`"))
            }
            Rejection::Key(KeyRejection::NoClusterKey)
            | Rejection::NotFounded
            | Rejection::Restoring
            | Rejection::RequestExpired
            | Rejection::RequestsFull => Error::unavailable(rejection.to_string()),
            _ => error(Code::Conflict),
        }
    }

    fn issued(&self, state: &State, public: PublicKey) -> Result<Issued, Error> {
        let grant = state.access.grants.get(&public);
        let grant = grant.ok_or_else(|| Error::unavailable("this node has not applied the new key yet").unknown())?;
        let mut members: Vec<_> = state.members.values().filter(|member| !member.draining).collect();
        members.sort_by_key(|member| (member.profile.role == Role::Storage, member.id != self.core.me(), !member.up));
        let endpoints = members.iter().take(ENDPOINTS_MAX).map(|member| member.profile.rpc.clone()).collect();
        Ok(Issued { key: describe_key(state, public, grant), endpoints })
    }

    async fn describe_access(&self, state: &State) -> Access {
        let members: Vec<NodeId> = state.members.keys().copied().collect();
        let asked = members.into_iter().map(|node| self.access_report(node));
        let reports: Vec<_> = futures::stream::iter(asked).buffered(CONCURRENT_REQUESTS).collect().await;
        let nodes = state.members.values().zip(reports).map(|(member, report)| NodeAccess {
            node: member.profile.name.clone(),
            key: state.access.nodes.get(&member.id).map(|keys| keys.member),
            report,
        });
        let mut keys: Vec<KeyInfo> =
            state.access.grants.iter().map(|(public, grant)| describe_key(state, *public, grant)).collect();
        keys.retain(|key| key.grant.kind == KeyKind::Regular || !key.grant.has_expired(state.time));
        keys.sort_by_key(|key| (key.grant.name.clone(), key.grant.kind == KeyKind::Replaced));
        Access {
            is_closed: state.access.is_closed,
            cluster_key: state.access.cluster_key,
            nodes: nodes.collect(),
            keys,
        }
    }

    async fn access_report(&self, node: NodeId) -> Option<AccessReport> {
        if node == self.core.me() {
            return Some(self.core.gate.report().await);
        }
        // A cached connection may date from before the close, and must not confirm it.
        let asked =
            async { self.core.cluster.links.open(node, None).await.ok()?.access_report(rpc::context()).await.ok() };
        self.core.env.timeout(REPLY_TIMEOUT, asked).await.flatten()
    }
}

fn describe_key(state: &State, public: PublicKey, grant: &Grant) -> KeyInfo {
    KeyInfo { public, grant: grant.clone(), remaining: grant.remaining(state.time) }
}

/// Returns the keys that expire soon, for health checks. A key that was issued for a short time is meant to expire.
pub(super) fn expiring(state: &State) -> impl Iterator<Item = String> {
    let lasting = state.access.grants.values().filter(|grant| grant.kind == KeyKind::Regular);
    lasting.filter(|grant| grant.span > Some(EXPIRY_WARNING)).filter_map(|grant| {
        let left = grant.remaining(state.time).filter(|left| !left.is_zero() && *left <= EXPIRY_WARNING)?;
        Some(format!("{} in {} hours", grant.name, left.as_secs() / 3600))
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_store::access::Rights;
    use cairn_store::time::LogTime;

    use super::*;

    #[test]
    fn only_a_long_lived_key_is_reported_and_only_in_its_last_two_weeks() {
        let days = |days: u64| Duration::from_secs(days * 24 * 3600);
        let mut state = State::default();
        for (number, name, span) in [(1, "web", days(90)), (2, "job", days(1))] {
            let (name, pin, expires) = (name.parse().unwrap(), PublicKey([0; 32]), Some(LogTime(0).after(span)));
            let grant =
                Grant { name, rights: Rights::to_join(), pin, span: Some(span), expires, kind: KeyKind::Regular };
            state.access.grants.insert(PublicKey([number; 32]), Arc::new(grant));
        }
        let mut reported = |day| {
            state.time = LogTime(0).after(days(day));
            expiring(&state).collect::<Vec<_>>()
        };
        assert!(reported(0).is_empty() && reported(75).is_empty() && reported(90).is_empty());
        assert_eq!(reported(89), ["web in 24 hours"]);
    }
}
