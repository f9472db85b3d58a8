//! The keys of a scenario's clients. The methods of `Client` that manage keys draw secrets from the kernel, so
//! the simulation sends the same requests with seeded ones.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, bail};
use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::access::{AddKey, Close, RemoveKey, RenewKey, Rotate};
use cairn_client_protocol::api::call::{CairnJsonClient, Call};
use cairn_client_protocol::codec;
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::key::{Key, Secret};
use cairn_client_protocol::tls::KeyPair;
use cairn_client_protocol::wire::{self, Welcome};
use cairn_client_requests::connection::dial::Connect;
use cairn_node::cluster::keyring::Purpose;
use cairn_store::access::{Right, Rights, Who};
use tokio::time::{Instant, sleep, timeout};

use super::{Cluster, POLL_INTERVAL, RECOVERY_MAX};
use crate::net::Keyed;

/// Time for which a node waits for a quorum during one attempt.
const WAIT: Duration = Duration::from_secs(3);
/// Time-out of one attempt, including the connection and the members' reports.
const ATTEMPT_MAX: Duration = Duration::from_secs(6);

impl Cluster {
    /// Returns the key of this handle's clients.
    pub fn key(&self) -> Option<Key> {
        self.key.borrow().clone()
    }

    /// Returns the network for a new client.
    pub fn connector(&self) -> Keyed {
        Keyed::new(self.key(), self.rng.below(u64::MAX))
    }

    /// Returns the caller as which this handle's clients appear in the log.
    pub fn who(&self) -> Who {
        self.key().map_or(Who::Anonymous, |key| Who::Key(KeyPair::of(&key.secret).public()))
    }

    /// Returns a handle to the same cluster whose clients use `key`.
    #[must_use]
    pub fn with_key(&self, key: Option<Key>) -> Self {
        Self { key: Rc::new(RefCell::new(key)), ..self.clone() }
    }

    /// Gives this handle and its clones a key with all rights. The first machine's operator key issues it; that key
    /// itself would end with the node's removal.
    pub async fn become_operator(&self) -> anyhow::Result<()> {
        let first = self.machines.first().context("no machine")?;
        let local = self.until("the cluster's key", || {
            let keys = first.keys()?;
            let secret = keys.ring.secret(first.incarnation(), Purpose::Operator);
            Some(Key { secret, cluster: keys.served()?, endpoints: Vec::new() })
        });
        let local = self.with_key(Some(local.await?));
        let rights = Rights { may: [Right::Operate].into(), on: [].into() };
        let key = local.add_key("operator", rights, None).await?;
        self.key.replace(Some(key));
        Ok(())
    }

    /// Issues a key. Rights that allow only joining make it an invitation for one node.
    pub async fn add_key(&self, name: &str, rights: Rights, span: Option<Duration>) -> anyhow::Result<Key> {
        let (secret, request, name) = (self.new_secret(), self.new_request(), name.parse()?);
        let (key, is_invitation) = (KeyPair::of(&secret).public(), rights == Rights::to_join());
        let issued = self.manage(&AddKey { request, name, key, rights, span, is_invitation, wait: WAIT }).await?;
        Ok(Key { secret, cluster: issued.key.grant.pin, endpoints: issued.endpoints })
    }

    /// Replaces a key. The old one stays valid for `grace`.
    pub async fn renew_key(&self, name: &str, grace: Duration) -> anyhow::Result<Key> {
        let (secret, request, name) = (self.new_secret(), self.new_request(), name.parse()?);
        let key = KeyPair::of(&secret).public();
        let issued = self.manage(&RenewKey { request, name, key, span: None, grace, wait: WAIT }).await?;
        Ok(Key { secret, cluster: issued.key.grant.pin, endpoints: issued.endpoints })
    }

    /// Revokes a key.
    pub async fn remove_key(&self, name: &str) -> anyhow::Result<()> {
        self.manage(&RemoveKey { request: self.new_request(), name: name.parse()?, wait: WAIT }).await
    }

    /// Closes the cluster to callers without a key.
    pub async fn close(&self) -> anyhow::Result<()> {
        self.manage(&Close { wait: WAIT }).await.map(drop)
    }

    /// Gives the cluster a new key.
    pub async fn rotate(&self) -> anyhow::Result<()> {
        self.manage(&Rotate { request: self.new_request(), wait: WAIT }).await.map(drop)
    }

    fn new_secret(&self) -> Secret {
        Secret::derive(&self.rng.bytes(32), "client")
    }

    /// Sends a request to random running nodes until one gives a final reply.
    async fn manage<C: Call>(&self, request: &C) -> anyhow::Result<C::Reply> {
        let deadline = Instant::now() + RECOVERY_MAX;
        loop {
            let running: Vec<_> = self.machines.iter().filter(|machine| machine.is_on()).collect();
            let machine = running.get(self.rng.index(running.len())).context("no machine is on")?;
            let failure = match timeout(ATTEMPT_MAX, self.attempt(&machine.rpc(), request)).await {
                Ok(Ok(Ok(reply))) => return Ok(reply),
                Ok(Ok(Err(error))) if !error.retryable => bail!("{} on {} failed: {error}", C::NAME, machine.name),
                Ok(Ok(Err(error))) => error.to_string(),
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            if Instant::now() >= deadline {
                bail!("G: {} got no final reply within {RECOVERY_MAX:?}: {failure}", C::NAME);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sends a request over a new connection. The inner error is the node's reply.
    async fn attempt<C: Call>(&self, endpoint: &str, request: &C) -> anyhow::Result<Result<C::Reply, Error>> {
        let mut stream = self.connector().connect(endpoint).await?;
        First::Introduction(Introduction::client()).send(&mut stream).await?;
        let Welcome(welcome) = wire::receive(&mut stream).await?;
        welcome?;
        let rpc = CairnJsonClient::new(Default::default(), codec::json(stream)).spawn();
        Ok(match rpc.call(codec::context(), C::NAME.into(), serde_json::to_value(request)?).await? {
            Ok(reply) => Ok(serde_json::from_value(reply)?),
            Err(error) => Err(error),
        })
    }
}
