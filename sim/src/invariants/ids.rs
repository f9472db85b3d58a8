//! I: a node id is never reused.

use std::collections::BTreeMap;

use cairn_store::id::{Incarnation, NodeId};

/// Every member that has been observed.
#[derive(Clone, Debug, Default)]
pub struct Ids {
    seen: BTreeMap<NodeId, Incarnation>,
    wrong: Vec<String>,
}

impl Ids {
    /// Records a membership.
    pub fn see(&mut self, members: impl IntoIterator<Item = (NodeId, Incarnation)>) {
        for (node, incarnation) in members {
            let known = *self.seen.entry(node).or_insert(incarnation);
            if known != incarnation {
                self.wrong.push(format!("I: node id {node} of incarnation {known} was reused by {incarnation}"));
            }
        }
    }

    /// Returns a violation for each reuse of an id by another incarnation.
    pub fn violations(&self) -> &[String] {
        &self.wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use uuid::Uuid;

    #[test]
    fn id_with_two_incarnations_is_a_violation() {
        let incarnation = |number| Incarnation(Uuid::from_u128(number));
        let mut ids = Ids::default();
        ids.see([(NodeId(1), incarnation(1)), (NodeId(2), incarnation(2))]);
        ids.see([(NodeId(1), incarnation(1)), (NodeId(3), incarnation(3))]);
        assert!(ids.violations().is_empty());
        ids.see([(NodeId(2), incarnation(4))]);
        assert_eq!(ids.violations().len(), 1);
    }
}
