//! The clients of a program that runs for months: an agent, a follower or a watcher.
//!
//! Such a program turns to another endpoint when no operator is watching, so all its endpoints must belong to one
//! cluster. It also outlives its key, so it waits for a new one before it gives up.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::id::ClusterId;
use tokio::time::Instant;

/// Time for which a refused key may still be replaced. `cairn key renew` ends the old key before the new file exists.
const NEW_KEY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Hint for endpoints of different clusters.
pub(super) const ONE_CLUSTER: &str = "list only the nodes of one cluster in --endpoint or CAIRN_ENDPOINTS";

/// The knowledge that all clients of the program share. Other programs have one for the attempts of each request.
#[derive(Debug)]
pub(super) struct Residence {
    cluster: ClusterId,
    /// The endpoint of an agent's own node.
    home: Option<String>,
    /// The endpoints that have belonged to the cluster.
    accepted: BTreeSet<String>,
    /// The first refusal of the key since the last connection.
    refused_since: Option<Instant>,
    /// Whether the key has ended with the local node. The node that replaces it will leave a new one.
    awaits_node: bool,
}

impl Residence {
    pub(super) fn new(cluster: ClusterId, home: Option<String>) -> Self {
        Self { cluster, home, accepted: BTreeSet::new(), refused_since: None, awaits_node: false }
    }

    /// Records a connection to a node of `cluster`, and returns whether to use it.
    ///
    /// A recovery changes the cluster's id. An agent takes the new id only from its own node, and a program that only
    /// reads takes it from any endpoint that it has accepted before.
    pub(super) fn accept(&mut self, endpoint: &str, cluster: ClusterId) -> bool {
        let may_change = self.home.as_ref().map_or_else(|| self.accepted.contains(endpoint), |home| home == endpoint);
        let is_known = cluster == self.cluster || may_change;
        if is_known {
            self.cluster = cluster;
            self.accepted.insert(endpoint.into());
            self.refused_since = None;
            self.awaits_node = false;
        }
        is_known
    }

    /// Records a refusal of the key, and returns whether to retry.
    pub(super) fn awaits_key(&mut self, is_node_removed: bool, now: Instant) -> bool {
        self.awaits_node |= is_node_removed;
        self.awaits_node || now < *self.refused_since.get_or_insert(now) + NEW_KEY_WAIT_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(number: u128) -> ClusterId {
        ClusterId(uuid::Uuid::from_u128(number))
    }

    #[test]
    fn new_id_is_taken_from_the_own_node_or_else_from_a_known_endpoint() {
        let accepted = |home| {
            let mut residence = Residence::new(cluster(1), home);
            let connections = [("a", 1), ("b", 1), ("c", 2), ("b", 2), ("a", 3), ("c", 3), ("d", 1)];
            connections.map(|(endpoint, number)| residence.accept(endpoint, cluster(number)))
        };
        assert_eq!(accepted(Some("a".into())), [true, true, false, false, true, true, false]);
        assert_eq!(accepted(None), [true, true, false, true, true, true, false]);
    }

    #[test]
    fn refused_key_is_final_after_the_wait_unless_its_node_was_removed() {
        let mut residence = Residence::new(cluster(1), None);
        let start = Instant::now();
        let late = start + NEW_KEY_WAIT_MAX;
        assert!(residence.awaits_key(false, start) && !residence.awaits_key(false, late));
        assert!(residence.awaits_key(true, late) && residence.awaits_key(false, late));
        residence.accept("a", cluster(1));
        assert!(residence.awaits_key(false, late) && !residence.awaits_key(false, late + NEW_KEY_WAIT_MAX));
    }
}
