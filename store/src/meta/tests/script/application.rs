//! The commands and output of scripts for the reports of agents.

use super::super::ids::{self, short};
use super::parse::{Words, version};
use crate::application::{OwnerReport, Report};
use crate::meta::{Command, SafetyCommand, State};
use crate::safety::Cause;
use crate::segment::Epoch;
use crate::time::LogTime;

pub(super) fn command(words: &mut Words<'_>, now: LogTime) -> Command {
    let verb = words.first();
    let epoch = Epoch(words.or("epoch", "1").parse().unwrap());
    let meant = words.optional("version").map(version);
    let owner = |report| Report::Owner(epoch, report);
    let report = match verb {
        "joined" => Report::Joined,
        "left" => Report::Left,
        "pin" => Report::Pin(meant.unwrap()),
        "unpin" => Report::Unpin(meant.unwrap()),
        "safeguard" => Report::Safeguard(meant.unwrap(), cause(words)),
        "has-files" => Report::HasFiles,
        "no-room" => Report::NoRoom,
        "started" => owner(OwnerReport::Started(meant)),
        "steady" => owner(OwnerReport::Steady(meant.unwrap_or_default())),
        "failed" => owner(OwnerReport::Failed),
        "stopped" => owner(OwnerReport::Stopped),
        "fell-back" => owner(OwnerReport::FellBack(meant.unwrap())),
        "deputy" => owner(OwnerReport::Deputy(ids::node(words.id("to", 'n')))),
        other => panic!("no such command: report {other}"),
    };
    let segment = ids::segment(words.id("segment", 'S'));
    let node = ids::node(ids::number('n', words.or("node", "n1")));
    Command::Report { request: words.request(now), segment, node, report }
}

pub(super) fn show(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, application) in &state.applications {
        let agents: String = application.agents.iter().map(|node| format!(" n{}", node.0)).collect();
        let stopped = if application.is_stopped { ", stopped" } else { "" };
        lines.push(format!("{} agents:{agents}{stopped}", short(id.0)));
        for (version, _) in state.segments[id].versions.iter().filter(|(_, record)| record.pinned) {
            let by = match (application.pins.contains(version), application.earlier_pins.contains(version)) {
                (true, _) => "by an agent",
                (_, true) => "earlier",
                _ => "by a person",
            };
            lines.push(format!("  v{version} pinned {by}"));
        }
        lines.extend(application.failing.iter().map(|failing| {
            format!("  failing since v{} for {:?} on {} nodes", failing.head, failing.span, failing.nodes.len())
        }));
        let worked_until = application.failing.as_ref().and(application.worked_until);
        lines.extend(worked_until.map(|until| format!("  worked until {} ms", until.0)));
        lines.extend(application.fell_back.map(|step| format!("  went back from v{} to v{}", step.from, step.to)));
        lines.extend(application.maintenance_since.map(|since| format!("  maintenance since {} ms", since.0)));
    }
    lines
}

pub(super) fn safety_command(words: &mut Words<'_>) -> Command {
    let verb = words.first();
    let (segment, version) = (ids::segment(words.id("segment", 'S')), version(words.get("version")));
    Command::Safety(match verb {
        "shrinking" => SafetyCommand::Shrinking { segment, version },
        "end" => SafetyCommand::End { segment, version, cause: cause(words) },
        other => panic!("no such command: safety {other}"),
    })
}

fn cause(words: &mut Words<'_>) -> Cause {
    let word = words.get("cause");
    Cause::ALL.into_iter().find(|cause| cause.as_str() == word).unwrap()
}

/// Prints the versions of every segment, and their safety pins.
pub(super) fn show_safety(state: &State) -> Vec<String> {
    let mut lines = Vec::new();
    for (id, segment) in &state.segments {
        let barred = state.barred_versions(segment);
        for version in segment.versions.keys() {
            let pin = state.safety_pins.get(&(*id, *version));
            let notes = [
                pin.map(|pin| pin.cause.as_str()),
                pin.filter(|_| *version == segment.head).map(|_| "pending"),
                pin.and_then(|pin| pin.held_for).map(|_| "held"),
                pin.filter(|pin| pin.has_expired(state.time)).map(|_| "expired"),
                barred.contains(version).then_some("barred"),
            ];
            let notes: String = notes.into_iter().flatten().map(|note| format!(" {note}")).collect();
            lines.push(format!("{} v{version}{notes}", short(id.0)));
        }
    }
    lines
}
