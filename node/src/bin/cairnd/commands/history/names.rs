//! Lists the histories of a store for `cairn embed`.

use std::sync::Arc;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::history::StoredNames;
use cairn_node::global::history::HistoryHost;
use cairn_node::history::explain;
use cairn_node_history::format::secrets::Secrets;
use cairn_node_history::{History, Tip};
use cairn_store::segment::Version;
use futures::{StreamExt, TryStreamExt, stream};

/// Number of heads that are read concurrently. Each removed name leaves one.
const CONCURRENT_HEADS: usize = 32;

pub(super) async fn list(host: Arc<HistoryHost>, secrets: Secrets) -> Result<StoredNames, Error> {
    let listed = History::names(&*host).await;
    let names = listed.map_err(|error| Error::unavailable(format!("cannot list the histories: {error}")))?;
    let read = async |name| match Tip::read(&History::new(host.clone(), secrets.clone(), &name)).await {
        Ok(tip) => Ok((name, tip)),
        Err(error) => Err(explain(&name, error)),
    };
    let mut tips = stream::iter(names).map(&read).buffered(CONCURRENT_HEADS);
    let mut stored = StoredNames::default();
    while let Some((name, tip)) = tips.try_next().await? {
        if tip.version != Version::NONE {
            stored.saved.push(name);
        } else if tip.is_removed() {
            stored.removed.push(name);
        }
    }
    Ok(stored)
}
