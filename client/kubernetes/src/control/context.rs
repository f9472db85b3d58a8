//! The clients and caches that the control loops share.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use cairn_client_protocol::api::{Error, NodeInfo};
use cairn_client_requests::connection::Client;

use crate::api::Api;
use crate::api::cache::Cache;
use crate::handle::Kubernetes;
use crate::names::DRIVER;
use crate::objects::{Claim, Class, Host, Volume};

/// Pause between two passes of a loop. A pass that finds no work sends nothing to the API server.
pub(super) const PASS_INTERVAL: Duration = Duration::from_secs(1);

/// Cairn's members by name.
pub(super) type Members = BTreeMap<String, NodeInfo>;

pub(super) struct Context<'a> {
    pub(super) kube: &'a Kubernetes,
    pub(super) api: &'a Api,
    pub(super) cairn: &'a Client,
    /// The claims that are unbound, growing or being deleted.
    pub(super) claims: Cache<Claim>,
    /// Cairn's storage classes.
    pub(super) classes: Cache<Class>,
    /// Cairn's volumes.
    pub(super) volumes: &'a Cache<Volume>,
    pub(super) hosts: Cache<Host>,
}

impl<'a> Context<'a> {
    pub(super) fn new(kube: &'a Kubernetes, cairn: &'a Client) -> Self {
        Self {
            kube,
            api: kube.api(),
            cairn,
            claims: Cache::new(|claim: &Claim| {
                claim.spec.volume_name.is_empty() || claim.must_grow() || claim.metadata.is_terminating()
            }),
            classes: Cache::new(|class: &Class| class.provisioner == DRIVER),
            volumes: kube.volumes(),
            hosts: Cache::new(|_| true),
        }
    }

    /// Keeps the caches up to date.
    pub(super) async fn follow(&self) -> Infallible {
        tokio::select! {
            never = self.claims.follow(self.api) => never,
            never = self.classes.follow(self.api) => never,
            never = self.hosts.follow(self.api) => never,
        }
    }

    /// Returns the current members. Fails without a quorum, so a partitioned host never judges the others.
    pub(super) async fn members(&self) -> Result<Members, Error> {
        Ok(self.cairn.nodes().await?.into_iter().map(|node| (node.name.to_string(), node)).collect())
    }
}
