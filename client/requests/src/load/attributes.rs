//! Fetches the saved attributes of a version that is a single file.

use cairn_client_files::tree::Attributes;
use cairn_client_protocol::api::file::{Recorded, ShowAttributes};
use cairn_client_protocol::api::{Error, Loaded};

use crate::connection::Client;

impl Client {
    /// Returns the attributes for the loaded file, or `None` if the version was saved without any.
    pub(super) async fn attributes_of(&self, loaded: &Loaded) -> Result<Option<Attributes>, Error> {
        let Loaded { version, digest, stale, .. } = *loaded;
        let request = ShowAttributes {
            name: loaded.name.clone(),
            version,
            digest,
            epoch: Some(loaded.epoch),
            stale,
            wait: self.wait(),
        };
        let recorded = self.send(&request).await?;
        // If the saved mode cannot be known, no other user gets access.
        Ok(match recorded {
            Recorded::Attributes(stored) => Some(Attributes::decode(&stored).unwrap_or_else(Attributes::private)),
            Recorded::Removed => Some(Attributes::private()),
            Recorded::Nothing => None,
        })
    }
}
