//! The clients and caches that the control loops share.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::upgrade::ShowLevel;
use cairn_client_protocol::api::{Code, Error, NodeInfo, SegmentDetail};
use cairn_client_requests::connection::Client;
use cairn_store::level::Level;
use cairn_store::name::Name;

use crate::api::Api;
use crate::api::cache::Cache;
use crate::handle::Kubernetes;
use crate::names::DRIVER;
use crate::objects::{Claim, Class, Content, Host, Volume};

/// Pause between two passes of a loop. A pass that finds no work sends nothing to the API server.
pub(super) const PASS_INTERVAL: Duration = Duration::from_secs(1);
/// Time for which one attempt retries an unreachable bucket.
pub(super) const BUCKET_TIMEOUT: Duration = Duration::from_secs(15);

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
    /// Cairn's snapshots.
    pub(super) contents: Cache<Content>,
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
            contents: Cache::new(|content: &Content| content.spec.driver == DRIVER),
        }
    }

    /// Keeps the caches up to date.
    pub(super) async fn follow(&self) -> ! {
        tokio::select! {
            never = self.claims.follow(self.api) => never,
            never = self.classes.follow(self.api) => never,
            never = self.contents.follow(self.api) => never,
            never = self.hosts.follow(self.api) => never,
        }
    }

    /// Returns whether the local node is the leader. Only that host moves data, so that the work is done once.
    pub(super) async fn leads(&self) -> Result<bool, Error> {
        let own = self.cairn.hello().await?.id;
        Ok(self.cairn.nodes().await?.iter().any(|node| node.leader && node.id == own))
    }

    /// Returns whether the upgrade from release 0.3.0 is finished.
    pub(super) async fn is_upgraded(&self) -> Result<bool, Error> {
        Ok(self.cairn.send(&ShowLevel {}).await? >= Level::HISTORIES)
    }

    /// Returns a segment, or `None` if the name is not registered.
    pub(super) async fn find(&self, name: &Name) -> Result<Option<SegmentDetail>, Error> {
        match self.cairn.show(name).await {
            Err(error) if error.code == Code::NotFound => Ok(None),
            shown => shown.map(Some),
        }
    }

    /// Returns the current members. Fails without a quorum, so a partitioned host never judges the others.
    pub(super) async fn members(&self) -> Result<Members, Error> {
        Ok(self.cairn.nodes().await?.into_iter().map(|node| (node.name.to_string(), node)).collect())
    }
}
