//! Records the leader of each Raft term. Two leaders in one term reveal a vote that was lost or cast twice.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cairn_store::node::NodeName;
use cairn_tests::site::Site;

use crate::ground::Ground;

/// Time-out of a status request. It is short, so that a hung node does not block the soak.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// The leaders that nodes have reported during the soak.
#[derive(Default)]
pub(crate) struct Terms {
    leaders: BTreeMap<u64, NodeName>,
    pub(crate) wrong: Vec<String>,
}

impl Terms {
    /// Queries any reachable node and records the leader, which it returns.
    pub(crate) fn poll_leader(&mut self, site: &Site) -> anyhow::Result<Option<NodeName>> {
        let client = site.client(REQUEST_TIMEOUT);
        let Ok(status) = site.wait(client.status()) else { return Ok(None) };
        if let Some(leader) = &status.leader {
            let known = self.leaders.entry(status.term).or_insert_with(|| leader.clone());
            if known != leader {
                self.wrong.push(format!("B: {known} and {leader} both led in term {}", status.term));
            }
        }
        ensure!(self.wrong.is_empty(), "two leaders in a term");
        Ok(status.leader)
    }

    /// Polls the leader for the duration `span`.
    pub(crate) fn watch(&mut self, ground: &mut Ground, site: &Site, span: Duration) -> anyhow::Result<()> {
        let end = Instant::now() + span;
        while Instant::now() < end {
            self.poll_leader(site)?;
            ground.pause(10, 150)?;
        }
        Ok(())
    }
}
