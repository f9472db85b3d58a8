//! Checks the history of a run against the invariants.

use anyhow::bail;

use super::client::Desk;
use crate::history::{Ask, History, Reply};
use crate::invariants::acknowledged::{self, Kept};
use crate::invariants::{bytes, durable, owner, request};
use crate::linear::{model, revisions};

/// Runs all checks and fails with the first violation. If the plan is complete (`whole`), at least one name must have
/// been searched for a linearisation.
pub(super) fn judge(desk: &Desk, kept: &[Kept], whole: bool) -> anyhow::Result<()> {
    let history = desk.history.borrow();
    let oracle = desk.cluster.oracle.borrow();
    let mut wrong = acknowledged::violations(kept);
    wrong.extend(owner::violations(&history));
    wrong.extend(bytes::violations(&history));
    wrong.extend(request::violations(&history));
    wrong.extend(as_durable_as_acknowledged(&history, &oracle.chronicle));
    wrong.extend(revisions::violations(&history, &oracle.chronicle));
    let searched = model::search(&history);
    desk.tally.searched(searched.names, searched.left_out);
    wrong.extend(searched.wrong);
    if whole && searched.names == 0 {
        wrong.push("no name had few enough calls for the linearisability search".into());
    }
    match wrong.first() {
        Some(first) => bail!("{first} ({} in total)", wrong.len()),
        None => Ok(()),
    }
}

/// D: checks that each acknowledged save has as many copies as it requested. The oracle checked their durability at
/// the commit.
fn as_durable_as_acknowledged(history: &History, chronicle: &crate::chronicle::Chronicle) -> Vec<String> {
    let mut wrong = Vec::new();
    for call in &history.calls {
        if let (Ask::Save { replicas, ack, .. }, Reply::Saved { version, epoch, .. }) = (&call.ask, call.result())
            && let Some(record) = chronicle.version(&call.name, *epoch, *version)
        {
            let as_listed = |_: &cairn_store::segment::Copy| Some(record.digest);
            wrong.extend(durable::violations(&call.name, *version, record, ack.needed(*replicas), as_listed));
        }
    }
    wrong
}
