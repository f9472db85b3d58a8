//! Parses the commands about histories.

use std::sync::Arc;

use super::super::ids;
use super::parse::{Words, receipt, version};
use super::print::Printer;
use crate::archive::history::{Cursor, CursorState, Downloaded};
use crate::meta::command::Command;
use crate::segment::{Epoch, Kind, Registration, Segment, VersionRecord};
use crate::time::{LogTime, WallTime};

pub(super) fn import(words: &mut Words<'_>, now: LogTime, printer: &mut Printer) -> Command {
    let receipt = receipt(words.get("copy"), now);
    let head = version(words.get("version"));
    let epoch = Epoch(words.number("epoch", "1"));
    let request = ids::request(0);
    let record = VersionRecord {
        size: 100,
        digest: printer.know("abc"),
        created: WallTime(0),
        epoch,
        owner: receipt.node,
        request,
        wanted: 0,
        copies: Vec::new(),
        ended: Vec::new(),
        pinned: false,
    };
    let segment = Segment {
        id: ids::segment(words.id("segment", 'S')),
        name: words.get("name").parse().unwrap(),
        kind: Kind::File,
        owner: None,
        epoch,
        head,
        versions: [(head, Arc::new(record))].into(),
        keep: 1,
        labels: [].into(),
        registered: Registration { request, at: now, epoch },
        claimed: None,
        modified: WallTime(0),
        revision: 0,
    };
    Command::Import {
        segment: segment.into(),
        versions: [(head, Downloaded { attributes: None, labels: [].into(), receipt })].into(),
    }
}

/// A cursor is written as its writer and its version: `w1/v7`.
pub(super) fn move_cursor(words: &mut Words<'_>) -> Command {
    let cursor = |text: &str| {
        let (writer, uploaded) = text.split_once('/')?;
        let writer = ids::number('w', writer).try_into().unwrap();
        Some(Cursor { tier: ids::tier(1), writer, version: version(uploaded), state: CursorState::Writing })
    };
    Command::MoveCursor {
        segment: ids::segment(words.id("segment", 'S')),
        from: cursor(words.or("from", "")),
        to: cursor(words.get("to")).unwrap(),
    }
}
