//! Fetches the saved attributes of a version that is a single file.

use crate::connection::dial::Client;
use crate::connection::retry::{Failure, Retry};
use crate::files::tree::Attributes;
use crate::protocol::api::file::{Recorded, ShowAttributes};
use crate::protocol::api::{Error, Loaded};

impl Client {
    /// Returns the attributes for the loaded file, or `None` if the version was saved without any.
    pub(super) async fn attributes_of(&self, loaded: &Loaded) -> Result<Option<Attributes>, Error> {
        let Loaded { version, digest, stale, .. } = *loaded;
        let request = ShowAttributes { name: loaded.name.clone(), version, digest, stale, wait: self.wait() };
        let mut retry = Retry::new(self.timeout(), false);
        let recorded = loop {
            match self.ask_for_attributes(&request, &retry).await {
                Ok(recorded) => break recorded,
                Err(failure) => retry.again(failure).await?,
            }
        };
        // If the saved mode cannot be known, no other user gets access.
        Ok(match recorded {
            Recorded::Attributes(stored) => Some(Attributes::decode(&stored).unwrap_or_else(Attributes::private)),
            Recorded::Removed => Some(Attributes::private()),
            Recorded::Nothing => None,
        })
    }

    async fn ask_for_attributes(&self, request: &ShowAttributes, retry: &Retry) -> Result<Recorded, Failure> {
        let session = self.session(retry.left()).await?;
        if !self.greet(&session, retry).await?.has_json_service() {
            // A cluster with a node of 0.1.0 records no attributes.
            return Ok(Recorded::Nothing);
        }
        let limit = self.share().min(retry.left());
        self.ask(&session, limit, |_, context| self.send_json(&session, context, request)).await
    }
}
