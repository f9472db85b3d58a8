//! G: after faults end, every version has exactly its target number of copies on the surviving nodes, in as many
//! zones as possible.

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

/// Works like [`violations`], and also reports each version that has two copies in one zone, although a node in a zone
/// without a copy is half empty.
pub fn violations_with_zones(state: &State, here: &BTreeSet<NodeId>) -> Vec<String> {
    let mut wrong = violations(state, here);
    let members = || state.members.values().filter(|member| here.contains(&member.id));
    for segment in state.segments.values() {
        for (version, record) in &segment.versions {
            let holders = || members().filter(|member| record.durable().any(|copy| copy.node == member.id));
            let zones: BTreeSet<&String> = holders().map(|member| &member.profile.zone).collect();
            let mut elsewhere = members().filter(|member| !zones.contains(&member.profile.zone));
            if zones.len() < holders().count()
                && elsewhere.any(|member| state.used_bytes(member.id) + record.size <= member.profile.capacity / 2)
            {
                wrong.push(format!("G: version {version} of {} has copies only in {zones:?}", segment.name));
            }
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
