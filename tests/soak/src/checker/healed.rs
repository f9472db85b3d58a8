//! Checks that all nodes have the same state and that every version is fully replicated again.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use cairn_sim::invariants::healed::{self, Sight};
use cairn_sim::invariants::replicated;
use cairn_store::node::NodeName;
use cairn_tests::site::{SETTLE_TIMEOUT, Site};
use cairn_tests::wait::within;

use super::CALL_TIMEOUT;

/// Checks invariant G: waits until all nodes have the same state and every version has the requested number of intact
/// copies.
///
/// # Errors
/// The wait times out.
pub(super) fn wait(site: &Site) -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let mut wrong = Vec::new();
    let healed = within(SETTLE_TIMEOUT, "every version is fully replicated", || {
        wrong = match sights(site, &folder.path().join("metadata")) {
            Ok(sights) => violations(&sights),
            Err(error) => vec![format!("{error:#}")],
        };
        Ok(wrong.is_empty().then_some(()))
    });
    healed.with_context(|| wrong.join("; "))
}

fn violations(sights: &BTreeMap<NodeName, Sight>) -> Vec<String> {
    let mut wrong = healed::violations(sights, &[]);
    if let Some(Sight { state, .. }) = sights.values().next() {
        wrong.extend(replicated::violations(state, &state.members.keys().copied().collect()));
    }
    wrong
}

/// Returns each node's own view of the state, from a backup that it writes to `path`.
fn sights(site: &Site, path: &Path) -> anyhow::Result<BTreeMap<NodeName, Sight>> {
    let mut sights = BTreeMap::new();
    for host in &site.hosts {
        let client = host.client(CALL_TIMEOUT);
        let asked = async { anyhow::Ok((client.status().await?.leader, client.backup(path, true).await?.state)) };
        let (leader, state) = site.wait(asked).with_context(|| host.name.to_string())?;
        sights.insert(host.name.clone(), Sight { leader, state });
    }
    Ok(sights)
}
