//! The size and the digest under which the cluster lists a loaded version.
//!
//! A load describes the bytes that it delivers. Those differ from the version only if the node has derived the tar
//! stream of an image. The reply to a load is frozen, so the client then asks the same node for the image.

use std::time::Duration;

use cairn_client_protocol::api::file::LoadDetails;
use cairn_client_protocol::api::{LoadRequest, Loaded};
use cairn_store::digest::Digest;
use cairn_store::node::NodeName;
use cairn_store::segment::Kind;

use crate::connection::Client;

/// Longest time for which a finished load waits for the reply.
const TIMEOUT: Duration = Duration::from_secs(5);

impl Client {
    /// Returns the size and the digest that `show` reports for a version that was loaded `on` a node. `None` if they are
    /// unknown, for example because the version has been removed since.
    #[doc(hidden)]
    pub async fn stored_form(&self, loaded: &Loaded, on: Option<NodeName>) -> Option<(u64, Digest)> {
        // The link that a stale load leaves in the spool has no extension, and does not show what it refers to.
        if loaded.kind == Kind::File || loaded.path.extension()? != "tar" {
            return Some((loaded.size, loaded.digest));
        }
        let request = LoadRequest {
            request: self.new_request(),
            wait: self.wait(),
            name: loaded.name.clone(),
            version: Some(loaded.version),
            on,
            claim: false,
            lease: None,
            stale: loaded.stale,
            from_tier: false,
        };
        let details = LoadDetails { is_copied: true, takes_images: true, trusts_disk: true };
        let client = self.with_timeout(self.timeout().min(TIMEOUT));
        let image = client.bring(&request, details, false, None).await.ok()?;
        // A name that is registered again has a higher epoch (R2).
        (image.epoch == loaded.epoch).then_some((image.size, image.digest))
    }
}
