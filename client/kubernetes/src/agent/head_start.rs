//! The head start of a volume's last owner.
//!
//! A lease also expires while the whole cluster is unavailable. The owner's host then has files that no version has,
//! and the new pod may be on another host. That host lets the owner claim first, so that it can save and release.

use std::cell::Cell;
use std::time::Duration;

use cairn_client_protocol::api::{Error, NodeState};
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Epoch;
use tokio::time::Instant;

/// Longest wait for an owner whose node is up, but whose driver does not claim the name.
const HEAD_START: Duration = Duration::from_secs(60);

pub(super) struct HeadStart<'a> {
    client: &'a Client,
    name: &'a Name,
    /// This host's node.
    node: &'a NodeName,
    /// The ownership that has a head start, and the end of that.
    until: Cell<Option<(Epoch, Instant)>>,
}

impl<'a> HeadStart<'a> {
    pub(super) fn new(client: &'a Client, name: &'a Name, node: &'a NodeName) -> Self {
        Self { client, name, node, until: Cell::default() }
    }

    /// Fails with a retryable error while this host must not claim the name.
    pub(super) async fn check(&self) -> Result<(), Error> {
        let Self { client, name, node, .. } = *self;
        let summary = client.show_lagging(name).await?.summary;
        let Some(owner) = summary.owner.filter(|owner| owner != node) else { return Ok(()) };
        let is_up = client.nodes().await?.iter().any(|node| node.name == owner && node.state != NodeState::Down);
        if !is_up || !is_application(client, name).await? {
            return Ok(());
        }
        let known = self.until.get().filter(|(epoch, _)| *epoch == summary.epoch);
        let until = known.map_or(Instant::now() + HEAD_START, |(_, until)| until);
        self.until.set(Some((summary.epoch, until)));
        if until <= Instant::now() {
            return Ok(());
        }
        Err(Error::unavailable(format!(
            "{owner} is up and may have unsaved changes; wait up to {HEAD_START:?} for its driver to save them"
        )))
    }
}

/// Returns whether an agent has run the name. The owner of a name that only `cairn save` has written has no files.
pub(crate) async fn is_application(client: &Client, name: &Name) -> Result<bool, Error> {
    Ok(client.apps(name.as_str()).await?.apps.iter().any(|app| app.name == *name))
}
