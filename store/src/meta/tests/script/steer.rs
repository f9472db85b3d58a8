//! The commands and output of scripts for rules, orders and rollbacks.

use std::time::Duration;

use super::super::ids::{self, short};
use super::parse::{Words, receipt, time, version};
use crate::meta::{Backup, RollBack, State, SteerCommand};
use crate::node::NodeName;
use crate::segment::Epoch;
use crate::steering::{OrderStep, Placement, Retention, Rule, Rules, Stage, Task};
use crate::time::LogTime;

pub(super) fn command(words: &mut Words<'_>, now: LogTime, backup: Option<&Backup>) -> SteerCommand {
    let verb = words.first();
    if let ("restore", Some(backup)) = (verb, backup) {
        return SteerCommand::Restore {
            source: backup.source().unwrap(),
            kept: backup.kept_batches().flatten().collect(),
        };
    }
    let segment = ids::segment(words.id("segment", 'S'));
    let order = words.optional("order").map(|id| ids::request(ids::number('r', id)));
    let epoch = Epoch(words.or("epoch", "1").parse().unwrap());
    let advance = |step| SteerCommand::Advance { segment, order: order.unwrap(), step };
    match verb {
        "extend" => advance(OrderStep::Extend),
        "accept" => advance(OrderStep::Accept(epoch)),
        "fail" => advance(OrderStep::Fail(words.get("why").into())),
        "post" => {
            let (request, to) = (words.request(now), words.optional("to"));
            let task = to.map_or_else(|| Task::RollBack(version(words.get("version"))), |to| Task::Move(name(to)));
            SteerCommand::Post { request, segment, order: request.id, task }
        }
        "rollback" => {
            let copies = words.get("copies").split(',').filter(|copy| *copy != "none");
            let receipts = copies.map(|copy| receipt(copy, now)).collect();
            let (after, version) = (version(words.get("after")), version(words.get("version")));
            let rollback = RollBack { segment, epoch, after, version, receipts, order };
            let request = words.request(now);
            match words.optional("given").map(|id| ids::segment(ids::number('S', id))) {
                Some(given) => SteerCommand::TakeGiven { request, rollback, given },
                None => SteerCommand::RollBack { request, rollback },
            }
        }
        verb => SteerCommand::Set { request: words.request(now), segment, rule: rule(verb, words) },
    }
}

fn rule(verb: &str, words: &mut Words<'_>) -> Rule {
    match verb {
        "place" => Rule::Placement(Placement {
            prefer: words.optional("prefer").map(name),
            never: words.optional("never").into_iter().flat_map(|names| names.split(',')).map(name).collect(),
        }),
        "maintenance" => Rule::Maintenance(words.first() == "on"),
        "keep" => Rule::Keep(words.first().parse().unwrap()),
        "retain" => Rule::Retention(Retention {
            within: words.optional("within").map(|span| Duration::from_millis(time(span).0)),
            hourly: words.or("hourly", "0").parse().unwrap(),
            daily: words.or("daily", "0").parse().unwrap(),
            every: words.or("every", "0").parse().unwrap(),
        }),
        other => panic!("no such command: steer {other}"),
    }
}

/// Returns the name of the node `n1`, `n2`…
fn name(node: &str) -> NodeName {
    format!("node-{}", ids::number('n', node)).parse().unwrap()
}

/// Prints the versions of every segment with their labels, then its rules and its order.
pub(super) fn show(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, segment) in &state.segments {
        let versions = segment.versions.keys().map(|version| {
            let labels = state.labels_of(*id, *version).into_iter().flatten();
            format!(" v{version}{}", labels.map(|(key, value)| format!("({key}:{value})")).collect::<String>())
        });
        lines.push(format!("{} epoch={}:{}", short(id.0), segment.epoch, versions.collect::<String>()));
        let Some(steering) = state.steering.get(id) else { continue };
        let Rules { placement, maintenance, retention } = &steering.rules;
        lines.extend(placement.prefer.iter().map(|node| format!("  prefers {node}")));
        lines.extend(placement.never.iter().map(|node| format!("  never {node}")));
        lines.extend(maintenance.then(|| "  maintenance".into()));
        lines.extend((*retention != Retention::default()).then(|| format!("  {retention:?}")));
        lines.extend(steering.order.iter().map(|order| {
            let stage = match &order.stage {
                Stage::Done { epoch, head } => format!("done with v{head} in epoch {epoch}"),
                Stage::Failed(why) => format!("failed: {why}"),
                _ if !order.is_pending(state.time) => "expired".into(),
                stage => format!("{stage:?}").to_lowercase(),
            };
            format!("  order {} {stage}", short(order.id.0))
        }));
    }
    lines
}
