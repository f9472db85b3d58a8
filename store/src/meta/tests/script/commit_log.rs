//! The commands of scripts for commit logs.

use uuid::Uuid;

use super::parse::{Words, commit, version};
use super::print::Printer;
use crate::id::CommitLogId;
use crate::meta::command::{Command, Commit};
use crate::meta::tests::ids;
use crate::meta::{Fold, LogCommand};
use crate::segment::Epoch;
use crate::time::LogTime;

pub(super) fn command(words: &mut Words<'_>, now: LogTime, printer: &mut Printer) -> Command {
    let log = CommitLogId(Uuid::from_u128(words.or("log", "1").parse().unwrap()));
    let position = words.or("position", "0").parse().unwrap();
    Command::Log(match words.first() {
        "open" => LogCommand::Open {
            segment: ids::segment(words.id("segment", 'S')),
            log,
            epoch: Epoch(words.or("epoch", "1").parse().unwrap()),
            head: version(words.get("head")),
            keepers: words.get("keepers").split(',').map(|node| ids::node(ids::number('n', node))).collect(),
        },
        "close" => LogCommand::Close { segment: ids::segment(words.id("segment", 'S')), log, position },
        "fold" => {
            let (request, closes) = (words.request(now).id, words.optional("closes").is_some());
            let Commit { segment, owner: node, after, size, digest, receipts, .. } = commit(words, now, printer);
            LogCommand::Fold(Fold { segment, log, request, node, after, position, closes, size, digest, receipts })
        }
        other => panic!("no such command: log {other}"),
    })
}
