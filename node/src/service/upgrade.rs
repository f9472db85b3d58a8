//! Upgrades: reports which releases the members run, and raises the cluster's level.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::json::{Program, Upgrade};
use cairn_client::api::{Code, Error, Hello};
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::{Command, Rejection, State};
use cairn_store::node::Member;
use futures::{StreamExt, stream};

use super::Service;
use crate::core::Core;

/// Time-out for a member's reply. The client waits for all members.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// Time-out for the reply of a member that is marked down. Most of those never reply.
const DOWN_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Number of members that are queried concurrently.
const CONCURRENT_REQUESTS: usize = 64;

impl Service {
    pub(super) async fn show_upgrade(&self, wait: Duration) -> Result<Upgrade, Error> {
        let state = self.core.read(self.deadline(wait)).await?.state;
        Ok(self.core.upgrade(&state).await)
    }

    pub(super) async fn finish_upgrade(&self, wait: Duration) -> Result<Upgrade, Error> {
        let deadline = self.deadline(wait);
        let state = self.core.read(deadline).await?.state;
        let upgrade = self.core.upgrade(&state).await;
        if upgrade.is_finished() {
            return Ok(upgrade);
        }
        check_all(&upgrade)?;
        match self.core.propose_and_see(raise(&state), deadline).await? {
            Ok(_) => Ok(Upgrade::new(Level::NEWEST, upgrade.nodes)),
            Err(Rejection::MembersChanged) => {
                Err(Error::unavailable("a node joined or left meanwhile: nothing was changed"))
            }
            Err(rejection) => Err(Error::new(Code::Internal, rejection.to_string())),
        }
    }
}

/// Checks that every member runs a program that supports the newest level.
fn check_all(upgrade: &Upgrade) -> Result<(), Error> {
    let Some(Program { node, version, .. }) = upgrade.missing().next() else { return Ok(()) };
    let release = Level::NEWEST.release();
    Err(match version {
        Some(version) => Error::new(Code::Conflict, format!("node {node} still runs cairnd {version}"))
            .hint(format!("install {release} or newer on that node and restart it")),
        None => Error::new(Code::Conflict, format!("node {node} does not answer, so its release is unknown"))
            .hint(format!("start it, or remove it: `cairn node remove {node}`")),
    })
}

/// Returns the command that raises the cluster's level, valid only for the members in `state`.
pub fn raise(state: &State) -> Command {
    let members = state.members.values().map(|member| (member.id, member.incarnation));
    Command::Raise { level: Level::NEWEST, members: members.collect() }
}

impl Core {
    /// Asks every member which program it runs.
    pub async fn upgrade(&self, state: &State) -> Upgrade {
        let answers = self.hellos(members(state), REPLY_TIMEOUT).await;
        let names = state.members.values().map(|member| member.profile.name.clone());
        let programs = names.zip(answers).map(|(name, hello)| Program::new(name, hello.map(|hello| hello.version)));
        Upgrade::new(state.level, programs.collect())
    }

    /// Returns each member's `Hello`, in the order given. `None` if the member did not reply within `limit`.
    pub async fn hellos(&self, members: Vec<Arc<Member>>, limit: Duration) -> Vec<Option<Hello>> {
        let ask = |member: Arc<Member>| {
            let (env, links) = (self.env.clone(), self.links.clone());
            async move {
                let hello = env.timeout(limit, links.hello(&member.profile.rpc)).await.flatten();
                hello.filter(|hello| hello.incarnation == member.incarnation)
            }
        };
        let asked: Vec<_> = members.into_iter().map(ask).collect();
        stream::iter(asked).buffered(CONCURRENT_REQUESTS).collect().await
    }

    /// Returns the members that are down because their programs are too old for the cluster, with the reason.
    pub async fn too_old(&self, state: &State) -> BTreeMap<NodeId, String> {
        let (level, release) = (state.level, state.level.release());
        let down: Vec<_> = members(state).into_iter().filter(|member| !member.up && level > Level::FIRST).collect();
        let answers = self.hellos(down.clone(), DOWN_REPLY_TIMEOUT).await;
        let reason = |(member, hello): (Arc<Member>, Option<Hello>)| {
            let version = hello?.version;
            let is_old = Level::of_program(&version) < level;
            is_old
                .then(|| (member.id, format!("it runs cairnd {version}, and this cluster needs {release} or newer")))
        };
        down.into_iter().zip(answers).filter_map(reason).collect()
    }
}

/// Returns the members of a cluster, in the order of their ids.
pub fn members(state: &State) -> Vec<Arc<Member>> {
    state.members.values().cloned().collect()
}
