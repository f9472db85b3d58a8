//! The time for which each member has been down.
//!
//! A node that returns briefly, again and again, is never down for long. Its outages therefore add up until it is steady.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::level::Level;
use crate::meta::state::State;
use crate::time::LogTime;

/// Time without an outage after which a node's earlier outages no longer count.
const STEADY_AFTER: Duration = Duration::from_secs(3600);

/// The outages from which a member has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outages {
    total_ms: u64,
    last_return: LogTime,
}

impl State {
    /// Returns whether a node is down, and its recent outages have lasted for at least `after` in all.
    pub fn is_gone(&self, node: NodeId, after: Duration) -> bool {
        self.down.contains_key(&node) && self.downtime(node) >= after
    }

    /// Returns the log time for which a node has been down since it was last steady.
    pub fn downtime(&self, node: NodeId) -> Duration {
        Duration::from_millis(self.downtime_ms(node))
    }

    /// Returns the length of a node's current outage, in log time.
    pub fn down_for(&self, node: NodeId) -> Option<Duration> {
        self.down.get(&node).map(|since| Duration::from_millis(self.time.0.saturating_sub(since.0)))
    }

    pub(super) fn end_outage(&mut self, node: NodeId) {
        let outages = Outages { total_ms: self.downtime_ms(node), last_return: self.time };
        // A new member is down until its first start, but holds no copy.
        if self.down.remove(&node).is_some() && self.level >= Level::OUTAGES && self.usage_of(node).copies > 0 {
            self.outages.insert(node, outages);
        }
    }

    fn downtime_ms(&self, node: NodeId) -> u64 {
        let last_up = self.down.get(&node).copied().unwrap_or(self.time);
        let earlier = self.outages.get(&node).filter(|outages| last_up < outages.last_return.after(STEADY_AFTER));
        self.time.0.saturating_sub(last_up.0).saturating_add(earlier.map_or(0, |outages| outages.total_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::Usage;

    const NODE: NodeId = NodeId(2);

    /// Returns whether the node is gone at the end of each outage. Times are in minutes.
    fn gone<const N: usize>(level: Level, copies: u64, outages: [(u64, u64); N]) -> [bool; N] {
        let after = Duration::from_secs(600);
        let mut state = State { level, ..State::default() };
        state.usage.insert(NODE, Usage { copies, ..Usage::default() });
        outages.map(|(start, end)| {
            state.down.insert(NODE, LogTime(start * 60_000));
            state.time = LogTime(end * 60_000);
            let was_gone = state.is_gone(NODE, after);
            state.end_outage(NODE);
            assert!(!state.is_gone(NODE, after));
            let snapshot: Vec<u8> = state.records().flat_map(Result::unwrap).collect();
            assert_eq!(State::read(&mut &snapshot[..]).unwrap().outages, state.outages);
            was_gone
        })
    }

    #[test]
    fn outages_add_up_until_the_node_has_been_up_for_an_hour() {
        let outages = [(0, 4), (5, 9), (10, 12), (71, 72), (132, 141), (142, 143)];
        assert_eq!(gone(Level::OUTAGES, 1, outages), [false, false, true, true, false, true]);
    }

    #[test]
    fn outages_count_singly_before_the_upgrade_and_for_an_empty_node() {
        assert_eq!(gone(Level::THIRD, 1, [(0, 10), (11, 20)]), [true, false]);
        assert_eq!(gone(Level::OUTAGES, 0, [(0, 10), (11, 20)]), [true, false]);
    }
}
