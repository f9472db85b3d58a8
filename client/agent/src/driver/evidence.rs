//! Collects the facts for the [decision at a start](decide).

use cairn_client_requests::standby::Standby;

use super::agent::Agent;
use crate::host::Host;
use crate::machine::{Circumstances, Facts, Files, Held, Here, Mark, Origin, Print, Seen, decide};

/// Decides about the state at the path, as of the last look at the name. Also returns its fingerprint.
pub(super) async fn examine<H: Host>(
    agent: &Agent<'_, H>,
    name: &Standby,
    seen: Option<&Seen>,
    circumstances: Circumstances,
) -> (Here, Option<Print>) {
    let files = files(agent, name, seen).await;
    let mark = agent.mark();
    let newest = name.known().and_then(|known| known.digest);
    let here = decide(&Facts { files, mark: mark.as_ref(), seen, newest, agent: circumstances });
    (here, files.map(|files| files.print))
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
    let needs_digest = newest.is_some_and(|(_, size)| copy.is_some() || may_match(size)) && !host.has_log();
    let digest = if needs_digest { agent.digest(print).await } else { None };
    let is_identified = |copy: &Mark| digest.is_some() && (digest == copy.digest || digest == newest.unzip().0);
    let is_as_loaded = copy.is_some_and(|copy| !is_identified(copy)) && host.is_as_loaded().await;
    Some(Files { print, digest, is_bare: host.is_bare(), is_volatile: host.is_volatile(), is_as_loaded })
}

/// Returns whether the files are those of a killed command, and the newest version is another node's cut. That cut of a
/// directory is an image, whereas the files would be hashed as a tar stream.
fn is_overtaken_by_cut(mark: Option<&Mark>, name: &Standby, seen: Option<&Seen>) -> bool {
    let is_overtaken =
        |(mark, seen): (&Mark, &Seen)| mark.held == Held::Running && mark.epoch < seen.epoch && !seen.ours;
    Origin::of(name.labels()).cut_after().is_some() && mark.zip(seen).is_some_and(is_overtaken)
}
