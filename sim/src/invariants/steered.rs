//! R20: claims obey a segment's rules, and a leased name is moved or rolled back only through a pending order.
//!
//! The rules are restated here. They must not call the functions of `apply`, or a bug in those would go unnoticed.

use cairn_store::meta::{Command, State, SteerCommand};
use cairn_store::name::Name;
use cairn_store::segment::Segment;
use cairn_store::steering::{Order, RESERVED_FOR, Stage, Task};
use cairn_store::time::LogTime;
use imbl::ordmap::DiffItem;

/// Returns the violations by one log entry.
pub fn violations(before: &State, command: &Command, after: &State) -> Vec<String> {
    let mut wrong = Vec::new();
    for item in before.segments.diff(&after.segments) {
        let DiffItem::Update { old: (_, old), new: (_, new) } = item else { continue };
        let Command::Steer(SteerCommand::RollBack { rollback, .. }) = command else {
            wrong.extend(against_rules(before, old, new));
            wrong.extend(against_move(before, after.time, old, new));
            continue;
        };
        if new.head != old.head {
            let is_ordered = order_of(before, old).is_some_and(|order| {
                let is_meant = Some(order.id) == rollback.order && order.task == Task::RollBack(rollback.version);
                is_meant && order.stage == Stage::Accepted && after.time < order.until
            });
            let is_leased = before.leases.get(&old.id).is_some_and(|lease| after.time < lease.until);
            if !is_ordered && (is_leased || rollback.order.is_some()) {
                wrong.push(format!(
                    "R20: {} was rolled back without a pending order that its agent accepted",
                    old.name
                ));
            }
        }
    }
    for item in before.steering.diff(&after.steering) {
        let DiffItem::Update { old: (_, old), new: (_, new) } = item else { continue };
        let Some((old, new)) = old.order.as_ref().zip(new.order.as_ref()) else { continue };
        let is_over = matches!(old.stage, Stage::Done { .. } | Stage::Failed(_)) || old.until <= after.time;
        if is_over && old.id == new.id && old != new {
            wrong.push(format!("R20: the order {old:?} had ended or expired, and became {new:?}"));
        }
    }
    wrong
}

fn order_of<'a>(state: &'a State, segment: &Segment) -> Option<&'a Order> {
    state.steering.get(&segment.id)?.order.as_ref()
}

/// Returns a violation if the segment was claimed by a node that its placement or its maintenance excludes.
fn against_rules(before: &State, old: &Segment, new: &Segment) -> Option<String> {
    let owner = new.owner.filter(|_| new.epoch != old.epoch)?;
    let (steering, node) = (before.steering.get(&old.id)?, &before.members.get(&owner)?.profile.name);
    if steering.rules.placement.never.contains(node) {
        return Some(format!("R20: {node} has claimed {}, whose placement excludes it", old.name));
    }
    let saver = old.versions.last_key_value().map(|(_, newest)| newest.owner);
    let last = old.owner.or(steering.left.map(|(node, _)| node)).or(saver);
    (steering.rules.maintenance && last != Some(owner))
        .then(|| format!("R20: {node} has taken over {} during its maintenance", old.name))
}

/// Returns a violation if another node has claimed the segment at time `now`, while it was reserved for the target of
/// a move.
fn against_move(before: &State, now: LogTime, old: &Segment, new: &Segment) -> Option<String> {
    let owner = new.owner.filter(|_| new.epoch != old.epoch && new.owner != old.owner)?;
    let order = order_of(before, old).filter(|order| order.stage == Stage::Accepted && now < order.until)?;
    let Task::Move(target) = &order.task else { return None };
    let target = before.node_named(target).filter(|target| before.stays(target.id) && target.id != owner)?;
    let (_, released) = before.steering.get(&old.id)?.left?;
    (now < released.after(RESERVED_FOR)).then(|| {
        format!("R20: node {owner} has claimed {}, which was reserved for {}", old.name, target.profile.name)
    })
}

/// Returns a violation if a command starts with a step that a rollback has discarded. A state is a list of steps.
/// `kept` is the state of the rollback, and `is_older` states whether a step is from a command that started before it.
pub fn discarded(
    name: &Name,
    node: &str,
    found: &[u64],
    kept: &[u64],
    is_older: impl Fn(u64) -> bool,
) -> Option<String> {
    let has_discarded = found.iter().any(|step| !kept.contains(step) && is_older(*step));
    has_discarded.then(|| format!("R20: {name} starts on {node} with a state that a rollback has discarded"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use cairn_store::id::{RequestId, SegmentId};
    use cairn_store::steering::Steering;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn only_a_pending_order_may_change() {
        let state = |stage, now| {
            let (id, task) = (RequestId(Uuid::nil()), Task::Move("n1".parse().unwrap()));
            let order = Some(Order { id, task, stage, until: LogTime(100) });
            let mut state = State::default();
            state.time = LogTime(now);
            state.steering.insert(SegmentId(Uuid::nil()), Arc::new(Steering { order, ..Steering::default() }));
            state
        };
        let accept = |stage, now| violations(&state(stage, 0), &Command::Tick, &state(Stage::Accepted, now)).len();
        assert_eq!(accept(Stage::Posted, 99), 0);
        assert_eq!(accept(Stage::Posted, 100), 1);
        assert_eq!(accept(Stage::Failed("given up".into()), 99), 1);
    }

    #[test]
    fn steps_from_before_a_rollback_must_be_in_its_state() {
        let check = |found| discarded(&"app".parse().unwrap(), "n1", found, &[1, 2], |step| step < 5).is_some();
        assert!(!check(&[1, 2, 7]));
        assert!(check(&[1, 2, 3]));
    }
}
