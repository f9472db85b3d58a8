//! The options and the result of a claim.

use std::time::Duration;

use cairn_client_protocol::api;
use cairn_client_requests::claim;
use cairn_store::name::Name;

use super::value::{Epoch, Kind, Version};

/// Options of [`Client::claim_with`](super::Client::claim_with).
///
/// By default a claim takes an existing name in any epoch, without a lease.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct ClaimOptions {
    lease: Option<Duration>,
    if_epoch: Option<Epoch>,
    create: Option<Kind>,
}

impl ClaimOptions {
    /// Creates the default options.
    pub fn new() -> Self {
        Self::default()
    }

    /// Takes a lease of 1 second to 1 hour. Other nodes cannot claim the name until the lease expires. See
    /// [`Client::renew`](super::Client::renew).
    pub fn lease(self, duration: Duration) -> Self {
        Self { lease: Some(duration), ..self }
    }

    /// Claims only if `epoch` is the current epoch. Of several claims with the same epoch, only the first succeeds.
    pub fn if_epoch(self, epoch: Epoch) -> Self {
        Self { if_epoch: Some(epoch), ..self }
    }

    /// Registers the name for this kind of content if it does not exist.
    pub fn create(self, kind: Kind) -> Self {
        Self { create: Some(kind), ..self }
    }

    pub(super) fn into_inner(self, name: Name) -> claim::ClaimOptions {
        claim::ClaimOptions {
            lease: self.lease,
            if_epoch: self.if_epoch.map(|epoch| epoch.0),
            create: self.create.map(Kind::into_inner),
            ..claim::ClaimOptions::new(name)
        }
    }
}

/// The result of a claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claimed(pub(super) api::Claimed);

impl Claimed {
    /// Returns the name of the node that now owns the segment.
    pub fn owner(&self) -> &str {
        self.0.owner.as_str()
    }

    /// Returns the new epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.0.epoch)
    }

    /// Returns the newest version at the time of the claim. `None` before the first save.
    pub fn head(&self) -> Option<Version> {
        self.0.head.map(Version)
    }

    /// Returns the duration of the lease. `None` if there is no lease.
    pub fn lease(&self) -> Option<Duration> {
        self.0.lease
    }
}
