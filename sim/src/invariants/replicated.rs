//! G: after faults end, every version has exactly its target number of copies on the surviving nodes.

use std::collections::BTreeSet;

use cairn_store::id::NodeId;
use cairn_store::meta::State;
use cairn_store::segment::{CopyState, VersionRecord};

/// Returns a violation for each version that has too few or too many copies on the nodes in `here`, or still lists a
/// lost copy. A version without a surviving copy cannot be repaired, and no version needs more copies than there are
/// nodes with space for one.
pub fn violations(state: &State, here: &BTreeSet<NodeId>) -> Vec<String> {
    let mut wrong = Vec::new();
    for segment in state.segments.values() {
        for (version, record) in &segment.versions {
            let good = record.durable().filter(|copy| here.contains(&copy.node)).count();
            let (least, most) = (record.copies_wanted().min(able(state, record, here)), record.copies_wanted());
            let mut must = |holds: bool, what: String| {
                if !holds {
                    wrong.push(format!("G: version {version} of {} {what}", segment.name));
                }
            };
            must(good == 0 || good >= least, format!("has {good} copies, but could have {least}"));
            must(good <= most, format!("has {good} copies, but the target is {most}"));
            let lost = record.copies.iter().any(|copy| copy.state != CopyState::Durable);
            must(!lost || good < most, "still lists a copy that was lost".into());
        }
    }
    wrong
}

/// Returns the number of nodes that have a copy or space for one.
fn able(state: &State, record: &VersionRecord, here: &BTreeSet<NodeId>) -> usize {
    let has = |node: NodeId| record.durable().any(|copy| copy.node == node);
    let room = |node: &NodeId| {
        let used = state.used_bytes(*node).saturating_add(record.size);
        state.members.get(node).is_some_and(|member| used <= member.profile.capacity)
    };
    here.iter().filter(|node| has(**node) || room(node)).count()
}
