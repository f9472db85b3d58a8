//! Keeps this node's keyring in step with the replicated state.
//!
//! After an upgrade from 0.1.0, each node registers its keys, and the leader creates the cluster's key. It replaces
//! that key after the close, each removal of a node and each recovery. A node that lacks its secret fetches it from
//! another member, over a connection on which both have proved their own.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::backoff::Backoff;
use cairn_store::access::PublicKey;
use cairn_store::level::Level;
use cairn_store::meta::{AccessCommand, Command, State};

use crate::cluster::keyring::{CLUSTER_KEYS_MAX, Keyring, Keys};
use crate::core::Core;
use crate::raft::rpc;

/// Time-out of a read or a proposal.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
/// Time-out for a member's reply with its secrets.
const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// Delays between rounds that leave something to do.
const BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(20), Duration::from_secs(2));

/// Runs until the node stops.
pub async fn keep_keys(core: Arc<Core>) {
    let (mut view, mut backoff, mut is_stored) = (core.cluster.view.clone(), BACKOFF, true);
    while !core.stop.is_set() {
        let keys = core.cluster.links.keys.now();
        if is_stored && is_in_step(&core, &keys, &core.now().state) {
            backoff.reset();
            if view.wait_for(|view| !is_in_step(&core, &keys, &view.state)).await.is_err() {
                return;
            }
        }
        let access = core.now().state.access;
        if access.is_closed && access.nodes.get(&core.me()).is_some_and(|known| *known != keys.public) {
            return core.stop.fault(LOST_KEYRING);
        }
        let round = bring_in_step(&core).await;
        if let Err(error) = &round {
            tracing::debug!(%error, "cannot update this node's keys; will retry");
        }
        is_stored = round.is_ok();
        core.env.clock.sleep(backoff.next_delay()).await;
    }
}

const LOST_KEYRING: &str = "its keyring was lost or replaced, so the other members refuse it: restore the file, or \
                            remove the node and join with an empty data directory";

fn is_in_step(core: &Core, keys: &Keys, state: &State) -> bool {
    let access = &state.access;
    state.level < Level::KEYS
        || !state.members.contains_key(&core.me())
        || (access.nodes.get(&core.me()) == Some(&keys.public)
            && access.cluster_key.is_some()
            && access.cluster_key == keys.served()
            && !access.is_key_exposed
            && access.is_closed == keys.ring.is_closed)
}

async fn bring_in_step(core: &Core) -> Result<(), Error> {
    let (cluster, store) = (&core.cluster, &core.cluster.links.keys);
    // This also stores a new keyring, before its keys are registered.
    let is_closed = core.now().state.access.is_closed;
    change(core, |ring| ring.is_closed |= is_closed).await?;
    // A node that is replaying the log would otherwise go back to an old cluster key.
    let state = cluster.read(core.env.clock.now() + STEP_TIMEOUT).await?.state;
    let keys = store.now();
    if state.access.nodes.get(&core.me()) != Some(&keys.public) {
        let (node, incarnation) = (core.me(), cluster.identity.incarnation);
        announce(core, AccessCommand::Enroll { node, incarnation, keys: keys.public }).await?;
    }
    let Some(newest) = state.access.cluster_key else {
        if cluster.leading().is_none() {
            return Ok(());
        }
        // A recovered node has the key of its former cluster, which clients trust.
        let key = match keys.served() {
            Some(key) => key,
            None => create_key(core).await?,
        };
        return announce(core, AccessCommand::FirstKey(key)).await;
    };
    if state.access.is_key_exposed && cluster.leading().is_some() {
        return announce(core, AccessCommand::NextKey { old: newest, new: create_key(core).await? }).await;
    }
    if !keys.ring.holds(newest) {
        fetch(core, &state, newest).await?;
    }
    // A restore may still add the clients that trust an older key.
    let awaits_keys = state.is_recovering() || core.storage.check_restored().await.is_err();
    // A member that is down may accept only an older key when it returns.
    let keeps_all = awaits_keys || state.members.values().any(|member| !member.up);
    let pin_newest = |ring: &mut Keyring| {
        if ring.holds(newest) && ring.pin != Some(newest) {
            (ring.pin, ring.pin_revision) = (Some(newest), state.revision);
        }
        ring.forget_unless(|key| keeps_all || state.access.grants.values().any(|grant| grant.pin == key));
    };
    change(core, pin_newest).await
}

async fn create_key(core: &Core) -> Result<PublicKey, Error> {
    core.cluster.links.keys.create_cluster_key().await.map_err(|error| core.storage.storage_failed(&error, ""))
}

/// Proposes a command that is rejected only if this node was removed or has lost its keyring. Both are handled
/// elsewhere.
async fn announce(core: &Core, command: AccessCommand) -> Result<(), Error> {
    core.cluster.propose_and_see(Command::Access(command), core.env.clock.now() + STEP_TIMEOUT).await.map(drop)
}

/// Asks one member after another for its secrets, until one has that of `wanted`.
async fn fetch(core: &Core, state: &State, wanted: PublicKey) -> Result<(), Error> {
    let is_other = |id| id != core.me() && state.access.nodes.contains_key(&id);
    let mut members: Vec<_> = state.members.values().filter(|member| is_other(member.id)).collect();
    members.sort_by_key(|member| (Some(member.id) != core.cluster.leader(), !member.up));
    for member in members {
        let asked = async {
            let peer = core.cluster.links.open_encrypted(member.id).await.ok()?;
            peer.cluster_secrets(rpc::context()).await.ok()
        };
        let secrets = core.env.timeout(FETCH_TIMEOUT, asked).await.flatten().unwrap_or_default();
        let take = |ring: &mut Keyring| {
            secrets
                .into_iter()
                .take(CLUSTER_KEYS_MAX)
                .map(|secret| ring.add(secret))
                .filter(|key| *key == wanted)
                .count()
        };
        if change(core, take).await? > 0 {
            break;
        }
    }
    Ok(())
}

async fn change<T>(core: &Core, change: impl FnOnce(&mut Keyring) -> T) -> Result<T, Error> {
    core.cluster.links.keys.change(change).await.map_err(|error| core.storage.storage_failed(&error, ""))
}
