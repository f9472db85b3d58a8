//! Upgrades: reports which releases the members run, and raises the cluster's level.

use std::time::Duration;

use cairn_client_protocol::api::upgrade::{Program, Upgrade};
use cairn_client_protocol::api::{Code, Error};
use cairn_store::level::Level;
use cairn_store::meta::Rejection;

use crate::cluster::members::raise;
use crate::service::Service;

impl Service {
    pub(crate) async fn show_upgrade(&self, wait: Duration) -> Result<Upgrade, Error> {
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        Ok(self.core.cluster.upgrade(&state).await)
    }

    pub(crate) async fn finish_upgrade(&self, wait: Duration) -> Result<Upgrade, Error> {
        let deadline = self.deadline(wait);
        let state = self.core.cluster.read(deadline).await?.state;
        let upgrade = self.core.cluster.upgrade(&state).await;
        if upgrade.is_finished() {
            return Ok(upgrade);
        }
        check_all(&upgrade)?;
        match self.core.cluster.propose_and_see(raise(&state), deadline).await? {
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
