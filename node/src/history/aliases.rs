//! Reads and changes the aliases of histories.

use cairn_client_protocol::api::Error;
use cairn_node_history::Admission;
use cairn_store::name::Name;
use cairn_store::steering::Labels;

use super::{Histories, errors, explain};
use crate::global::{GlobalError, is_there};

impl Histories {
    /// Returns the history to which an alias leads, with its labels.
    pub(crate) async fn resolve_alias(&self, alias: &Name) -> Result<Option<(Name, Labels)>, Error> {
        self.read_links(alias, self.history(alias).resolve()).await
    }

    /// Returns the alias that a history has got last, with its labels.
    pub(crate) async fn alias_of(&self, name: &Name) -> Result<(Name, Labels), Error> {
        self.read_links(name, self.history(name).alias()).await
    }

    async fn read_links<T>(
        &self,
        name: &Name,
        read: impl Future<Output = Result<T, cairn_node_history::Error>>,
    ) -> Result<T, Error> {
        self.global.wait_for_first_check().await;
        let tier = self.tier()?;
        let found = self.briefly(read).await.map_err(|error| explain(name, error))?;
        // A store that has disappeared would have no aliases.
        if !is_there(&self.global, &*self.setup.objects, tier).await {
            return Err(Error::unavailable(GlobalError::Changed.to_string()));
        }
        Ok(found)
    }

    /// Gives a history its alias, unless another cluster holds that history.
    pub(crate) async fn set_alias(&self, name: &Name, alias: &Name, labels: Labels) -> Result<(), Error> {
        self.global.wait_for_first_check().await;
        self.tier()?;
        let history = self.history(name);
        let failed = |error| explain(name, error);
        let Some(change) = self.briefly(history.plan_alias(alias, labels)).await.map_err(failed)? else {
            return Ok(());
        };
        let (tip, state) = self.read_tip(name).await?;
        if tip.admission(&state, state.by_name(name).map(AsRef::as_ref)) != Admission::Free {
            return Err(errors::foreign(name));
        }
        self.briefly(history.change_alias(change)).await.map_err(failed)
    }
}
