//! Collects the facts for the [decision at a start](decide).

use cairn_client_requests::standby::Standby;
use cairn_store::branch::BranchLabel;

use super::agent::Agent;
use crate::host::Host;
use crate::machine::{
    Circumstances, Facts, Files, Head, Held, Here, Mark, Note, Origin, Orphan, Print, Seen, Topic, decide,
};

/// Decides about the state at the path, as of the last look at the name. Also returns its fingerprint.
pub(super) async fn examine<H: Host>(
    agent: &Agent<'_, H>,
    name: &Standby,
    seen: Option<&Seen>,
    circumstances: Circumstances,
) -> (Here, Option<Print>) {
    let host = agent.host;
    let is_covered = host.check_uncovered().is_err();
    let files = if is_covered { None } else { files(agent, name, seen).await };
    let mark = agent.whole_mark();
    let mut facts = Facts {
        files,
        mark: mark.as_ref(),
        seen,
        head: head_of(name),
        cluster: host.cluster().id,
        is_covered,
        is_other_cluster_alive: false,
        agent: circumstances,
    };
    let ancestry = mark.as_ref().and_then(|mark| mark.ancestry.as_ref());
    if let (Some(Orphan::OtherCluster), Some(ancestry)) = (facts.orphan(), ancestry) {
        facts.is_other_cluster_alive = !circumstances.accepts_orphans && host.is_alive(&ancestry.cluster).await;
        if !facts.is_other_cluster_alive {
            let state = agent.config.settings.state.display();
            let text =
                format!("warning: {state} is left from another cluster or bucket, which may have newer versions");
            host.say(Note { topic: Topic::Waiting, epoch: None, version: None, text, once: true });
        }
    }
    (decide(&facts), files.map(|files| files.print))
}

/// Returns the newest version, as of the last look at the name or the last load.
pub(super) fn head_of(name: &Standby) -> Option<Head> {
    let known = name.known()?;
    let label = BranchLabel::of(name.labels());
    Some(Head { segment: known.segment, version: known.head?, digest: known.digest?, label })
}

/// Examines the state at the path. Reads its content only if it could match a version, because that is slow.
async fn files<H: Host>(agent: &Agent<'_, H>, name: &Standby, seen: Option<&Seen>) -> Option<Files> {
    let host = agent.host;
    let print = if host.is_blank() { None } else { host.print().await }?;
    let mark = agent.mark();
    let copy = mark.as_ref().filter(|mark| mark.held == Held::Copy);
    let newest = name.known().and_then(|known| known.digest.zip(known.size));
    let may_match = |size| match host.size() {
        Some(own) => own == size,
        None => !is_overtaken_by_cut(mark.as_ref(), name, seen),
    };
    // Such files continue without a digest, and the save before the start compares them. A directory with stored hashes was
    // saved as an image, which its digest cannot match.
    let is_left_here = |(mark, seen): (&Mark, &Seen)| {
        mark.is_current(seen) && mark.is_left_in(seen) && (mark.is_saved(print, seen) || host.size().is_none())
    };
    let is_known = host.has_stored_hashes() && mark.as_ref().zip(seen).is_some_and(is_left_here);
    let needs_digest =
        newest.is_some_and(|(_, size)| copy.is_some() || !is_known && may_match(size)) && !host.has_log();
    let digest = if needs_digest { agent.digest(print).await } else { None };
    let is_identified = |copy: &Mark| digest.is_some() && (digest == copy.digest || digest == newest.unzip().0);
    // Damage on the disk leaves the fingerprint as it is. Such a copy must not be offered as unsaved work.
    let is_untouched = agent.delivered.get() == Some(print.content) && print.content != 0;
    let is_as_loaded = copy.is_some_and(|copy| !is_identified(copy)) && (is_untouched || host.is_as_loaded().await);
    Some(Files {
        print,
        digest,
        directory: host.directory_id(),
        is_bare: host.is_bare(),
        is_volatile: host.is_volatile(),
        is_as_loaded,
    })
}

/// Returns whether the files are those of a killed command, and the newest version is another node's cut. That cut of a
/// directory is an image, whereas the files would be hashed as a tar stream.
fn is_overtaken_by_cut(mark: Option<&Mark>, name: &Standby, seen: Option<&Seen>) -> bool {
    let is_overtaken =
        |(mark, seen): (&Mark, &Seen)| mark.held == Held::Running && mark.epoch < seen.epoch && !seen.ours;
    Origin::of(name.labels()).cut_after().is_some() && mark.zip(seen).is_some_and(is_overtaken)
}
