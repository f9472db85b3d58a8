//! Checks the store before this node's first write of a head, and reports its traits.

use std::sync::atomic::Ordering;
use std::time::Duration;

use cairn_client_protocol::api::history::StoreTraits;
use cairn_client_protocol::api::{Code, Error};
use cairn_store::id::TierId;
use cairn_store::name::Name;

use super::{Histories, HistoryRole, explain};
use crate::global::CheckResult;

impl Histories {
    /// Returns the id of the store. Without its mark, an unmounted directory would look like an empty history.
    pub(super) fn tier(&self) -> Result<TierId, Error> {
        self.global.readable().map(|(_, tier)| tier).map_err(|error| {
            // The mark is the first object that is written.
            if let Some(unfit) = self.setup.objects.observed().unfit {
                return Error::new(Code::Invalid, unfit.to_string()).hint(unfit.hint());
            }
            let message = match self.global.found() {
                _ if self.setup.role == HistoryRole::Member => error.to_string(),
                CheckResult::Failure(why) => format!("cannot reach the bucket: {why}"),
                _ => "the bucket has not replied yet".into(),
            };
            Error::unavailable(message).hint(match self.setup.objects.address().starts_with("file:") {
                true => "check that the directory is mounted, and that this user may write to it",
                false => "check the URL, the credentials and the network",
            })
        })
    }

    /// Returns a lower bound on the time for which a head has been unchanged, by the store's clock.
    pub(crate) async fn age_of_head(&self, name: &Name) -> Result<Duration, Error> {
        self.probe(name).await?;
        self.briefly(self.history(name).age_at_probe()).await.map_err(|error| explain(name, error))
    }

    /// Checks the store in the directory of `name`.
    pub(super) async fn probe(&self, name: &Name) -> Result<(), Error> {
        self.briefly(self.history(name).probe()).await.map_err(|error| explain(name, error))?;
        if !self.is_probed.swap(true, Ordering::Relaxed) && self.setup.objects.observed().skips_conditions {
            tracing::warn!("with conditional_put=disabled, nothing keeps two writers of a history apart");
        }
        Ok(())
    }

    /// Checks the store, unless it has passed a check.
    pub(crate) async fn probe_once(&self, name: &Name) -> Result<(), Error> {
        if self.is_probed.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.global.wait_for_first_check().await;
        self.tier()?;
        self.probe(name).await
    }

    /// Refuses an unfit store before a long download or wait. The take reports all other failures.
    pub(crate) async fn refuse_unfit(&self, name: &Name) -> Result<(), Error> {
        match self.probe_once(name).await {
            Err(error) if error.code == Code::Invalid => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns `None` until the store has passed a check.
    pub(crate) fn traits(&self) -> Option<StoreTraits> {
        let observed = self.setup.objects.observed();
        let traits = StoreTraits { is_versioned: observed.is_versioned, skips_conditions: observed.skips_conditions };
        self.is_probed.load(Ordering::Relaxed).then_some(traits)
    }

    /// Returns whether this node's agent relies on the head to fence other machines, although it cannot.
    pub(crate) fn is_unfenced(&self) -> bool {
        self.setup.is_fenced() && self.setup.objects.observed().skips_conditions
    }
}
