//! A machine's start-up: the equivalent of `cairnd init`, `cairnd join` and `cairnd start`.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use cairn_client_protocol::api::upgrade::{Admitted, Join};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::connection::Client;
use cairn_node::cluster::identity::Identity;
use cairn_node::cluster::keyring::Keyring;
use cairn_node::env::{Env, Objects};
use cairn_node::history::{HistoryRole, HistorySetup};
use cairn_node::node::{Node, Settings};
use cairn_node::support::stop::Fault;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::access::NodeKeys;
use cairn_store::id::NodeId;
use cairn_store::level::Level;

use super::{Machine, Spec};
use crate::catalogue::MemCatalogue;
use crate::clock::SimClock;
use crate::log::MemLog;
use crate::net::{Keyed, SimNet};
use crate::objects::Store;
use crate::rng::SplitMix;
use crate::spawn::SimSpawn;

/// Time-out of one join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Most join attempts. Together they outlast any fault.
const JOINS_MAX: u32 = 60;
/// Lease of an embedded node on its heads.
pub const HEAD_LEASE: Duration = Duration::from_secs(3);

/// Runs the node until the machine loses power. `seeds` are the addresses through which it can join. If the node
/// stops on its own, this only records the reason, and the world decides what happens next.
pub(super) async fn boot(
    machine: Rc<Machine>,
    spec: Rc<Spec>,
    seed: u64,
    seeds: Rc<[String]>,
    objects: Store,
) -> anyhow::Result<()> {
    if machine.is_on() {
        let ended = run(&machine, &spec, seed, &seeds, &objects).await;
        machine.note_stop(&ended.err().unwrap_or_else(|| anyhow!("shutdown was requested")));
    }
    std::future::pending().await
}

async fn run(machine: &Rc<Machine>, spec: &Spec, seed: u64, seeds: &[String], objects: &Store) -> anyhow::Result<()> {
    let boot = machine.next_boot();
    let name = machine.name.as_str();
    let identity = match machine.disk.read_identity()? {
        Some(text) => Identity::from_toml(&text)?,
        None => {
            let (identity, ring) = first_identity(machine, spec, seeds).await?;
            // 0.1.0 has no keyring.
            if machine.supports() >= Level::KEYS {
                ring.write(&machine.disk)?;
            }
            machine.disk.write_identity(&identity.to_toml()?)?;
            identity
        }
    };
    // A node is marked as removed only once its vote is no longer needed.
    if machine.disk.was_removed(identity.incarnation)? {
        return Err(Fault::Removed.into());
    }
    tracing::info!(boot, node = %identity.node, "starting the node");
    let env = Env {
        clock: Arc::new(SimClock::new(machine.skew.clone())),
        rng: Arc::new(SplitMix::of(seed, name, boot)),
        spawn: Arc::new(SimSpawn::new(SplitMix::of(seed, &format!("disk of {name}"), boot), machine.disk.slowness())),
        net: Arc::new(SimNet::recording(machine.sent.clone())),
        disk: machine.disk.boot(),
        catalogue: Arc::new(MemCatalogue::default()),
        objects: machine.has_tier().then(|| Arc::new(objects.open(name)) as Arc<dyn Objects>),
        boot_id: machine.is_embedded.then(|| machine.boot_id()),
    };
    let log = MemLog::open(machine.log.clone(), &env, SplitMix::of(seed, &format!("log of {name}"), boot));
    let profile = machine.profile()?;
    let settings = Settings {
        rpc: vec![profile.rpc.clone()],
        data: profile.data.clone(),
        http: None,
        history: env
            .objects
            .clone()
            .filter(|_| spec.limits.layout.has_histories())
            .map(|it| history_setup(machine, spec, it)),
        profile,
        limits: spec.limits,
        raft: spec.raft,
        supports: machine.supports(),
    };
    let node = Node::start(settings, identity, env, log).await.with_context(|| format!("{name} failed to start"))?;
    let (core, mut inbox) = (node.core.clone(), machine.keep_node(node.core.clone()));
    tokio::task::spawn_local(async move {
        while let Some(task) = inbox.recv().await {
            tokio::task::spawn_local(task(core.clone()));
        }
    });
    Ok(node.run().await?)
}

fn history_setup(machine: &Machine, spec: &Spec, objects: Arc<dyn Objects>) -> HistorySetup {
    let every = Duration::from_millis(500);
    HistorySetup {
        objects,
        secrets: Secrets::UNENCRYPTED,
        role: if machine.is_embedded {
            HistoryRole::Embedded { lease: HEAD_LEASE, is_fenced: spec.are_rivals_fenced }
        } else {
            HistoryRole::Member
        },
        directory_id: 0,
        every,
        retain_within: None,
        retain_daily: None,
    }
}

/// The cluster refused the node because its program is too old.
#[derive(Debug, thiserror::Error)]
#[error("too old to join: {0}")]
pub(super) struct TooOld(Error);

/// Sends the join request that the machine's program would send.
async fn join(client: &Client, machine: &Machine, keys: NodeKeys) -> Result<Admitted, Error> {
    let profile = machine.profile().map_err(|error| Error::new(Code::Invalid, error.to_string()))?;
    let incarnation = machine.incarnation();
    let is_first_release = machine.supports() == Level::FIRST;
    let mut request = Join::new(incarnation, profile, (!is_first_release).then_some(keys), client.wait_in_all());
    if is_first_release {
        request.supports = Level::FIRST;
    }
    client.send(&request).await
}

/// Creates or joins a cluster, and returns the node's identity and keyring.
async fn first_identity(machine: &Machine, spec: &Spec, seeds: &[String]) -> anyhow::Result<(Identity, Keyring)> {
    let incarnation = machine.incarnation();
    if let Some(cluster) = machine.founded() {
        let identity = Identity { cluster, node: NodeId(1), incarnation, founder: true };
        return Ok((identity, machine.first_keyring(spec.closed)));
    }
    let others = seeds.iter().filter(|seed| **seed != machine.rpc()).cloned().collect();
    // A join has no request id.
    let client = Client::with_connect(Arc::new(Keyed::new(machine.invitation(), 0)), others, JOIN_TIMEOUT);
    let mut ring = machine.first_keyring(false);
    for _ in 0..JOINS_MAX {
        match join(&client, machine, ring.node_keys(incarnation)).await {
            Ok(Admitted { joined, cluster_key, revision, .. }) => {
                (ring.is_closed, ring.pin, ring.pin_revision) = (cluster_key.is_some(), cluster_key, revision);
                let identity = Identity { cluster: joined.cluster, node: joined.id, incarnation, founder: false };
                return Ok((identity, ring));
            }
            Err(e) if e.code == Code::Unavailable => tracing::info!(error = %e, "not joined yet"),
            Err(e) if machine.supports() < Level::NEWEST => return Err(TooOld(e).into()),
            Err(e) => return Err(e).with_context(|| format!("{} cannot join", machine.name)),
        }
    }
    bail!("G: {} could not join in {JOINS_MAX} attempts", machine.name)
}
