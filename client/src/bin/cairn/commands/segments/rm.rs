//! `cairn rm`

use std::collections::BTreeSet;

use cairn_client_protocol::api::{Code, Error, SegmentDetail, VersionDetail};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::{self, confirm};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{CopyState, Version};

use crate::commands::segments::args::RmArgs;
use crate::commands::segments::names::for_each;

/// Maximum number of names in the question before a removal.
const NAMED_MAX: usize = 10;

pub(crate) async fn run(client: &Client, args: RmArgs, output: &Output) -> Result<u8, Report> {
    let RmArgs { names, version, if_digest, purge, yes, dry_run, .. } = args;
    let (is_set, names) = (names.is_set(), names.resolve(client).await?);
    if (is_set || purge) && !yes && !dry_run {
        let what = match version {
            Some(version) => format!("version {version}"),
            None if purge => "all versions, even pinned ones, and the history in global storage".into(),
            None => "all versions, even pinned ones,".into(),
        };
        confirm_all(&what, &names).await?;
    }
    if purge {
        return for_each(names, output, async |name| remove_with_history(client, &name, dry_run, output).await).await;
    }
    for_each(names, output, async |name| {
        remove(client, name, version, if_digest, yes || is_set, dry_run, output).await
    })
    .await
}

/// Asks once before `what` of several names is removed.
pub(super) async fn confirm_all(what: &str, names: &[Name]) -> Result<(), Report> {
    let named: Vec<_> = names.iter().take(NAMED_MAX).map(Name::as_str).collect();
    let count = views::counted(names.len() as u64, "name", "names");
    let more = if names.len() > NAMED_MAX { ", …" } else { "" };
    confirm(
        format!("Remove {what} of {count} ({}{more})?", named.join(", ")),
        format!("nothing of {count} was removed"),
    )
    .await
}

async fn remove(
    client: &Client,
    name: Name,
    version: Option<Version>,
    if_digest: Option<Digest>,
    yes: bool,
    dry_run: bool,
    output: &Output,
) -> Result<(), Report> {
    let must_confirm = !yes && !dry_run;
    let can_warn = if must_confirm { confirm::is_possible() } else { output.has_notes() };
    if dry_run || (must_confirm && can_warn) {
        client.check_remove(&name, version).await?;
    }
    let mut warning = if can_warn { look_for_warning(client, &name, version).await? } else { None };
    if must_confirm {
        let question = match version {
            Some(version) => format!("Remove version {version} of {name}?"),
            None => format!("Remove {name} with all its versions?"),
        };
        let preface = warning.take().map(|warning| format!("{warning}\n")).unwrap_or_default();
        confirm(format!("{preface}{question}"), format!("{name} was not removed")).await?;
    }
    if let Some(digest) = if_digest {
        client.remove_if_newest(client.new_request(), &name, digest).await?;
    } else if !dry_run {
        client.remove(client.new_request(), &name, version).await?;
    }
    if let Some(warning) = warning {
        output.note(warning);
    }
    output.print(&views::Removed { name: &name, version, removed: !dry_run })
}

/// Removes a name and its history. One of them may be gone already.
async fn remove_with_history(client: &Client, name: &Name, dry_run: bool, output: &Output) -> Result<(), Report> {
    let has_history = client.purge_history(name, true).await?;
    let removed = match dry_run {
        true => client.check_remove(name, None).await.map(drop),
        false => client.remove(client.new_request(), name, None).await.map(drop),
    };
    removed.or_else(|error| if error.code == Code::NotFound && has_history { Ok(()) } else { Err(error) })?;
    let unfinished =
        |error: Error| Error { message: format!("{name} was removed, but not its history: {error}"), ..error };
    let is_found = if dry_run { has_history } else { client.purge_history(name, false).await.map_err(unfinished)? };
    output.note(match (is_found, dry_run) {
        (true, true) => format!("would delete the history of {name}"),
        (true, false) => format!("deleted the history of {name}"),
        (false, _) => format!("warning: found no history of {name}; a node whose global.layout is plain reads none"),
    });
    output.print(&views::Removed { name, version: None, removed: !dry_run })
}

async fn look_for_warning(client: &Client, name: &Name, version: Option<Version>) -> Result<Option<String>, Report> {
    match client.show(name).await {
        // A key may have the right to remove a segment, but not to see it.
        Err(error) if error.code == Code::Denied => Ok(None),
        shown => Ok(warning(&shown?, version)),
    }
}

/// Returns a warning if the removal includes pinned versions, or leaves all remaining versions on one node.
fn warning(segment: &SegmentDetail, version: Option<Version>) -> Option<String> {
    let name = &segment.summary.name;
    if let Some(version) = version {
        let node = last_holder(&segment.versions, version)?;
        return Some(format!("warning: without version {version}, only node {node} holds a version of {name}"));
    }
    let pinned = segment.versions.iter().filter(|detail| detail.pinned);
    pin_warning(name, &Vec::from_iter(pinned.map(|detail| detail.version)))
}

pub(super) fn pin_warning(name: &Name, pinned: &[Version]) -> Option<String> {
    let pinned: Vec<String> = pinned.iter().map(Version::to_string).collect();
    let noun = if pinned.len() == 1 { "version" } else { "versions" };
    (!pinned.is_empty())
        .then(|| format!("warning: the removal of {name} includes pinned {noun} {}", pinned.join(", ")))
}

/// A location of durable bytes.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Location<'a> {
    Node(&'a NodeName),
    GlobalStorage,
}

/// Returns the node that holds all other versions, if `removed` is the only version that would survive its loss.
fn last_holder(versions: &[VersionDetail], removed: Version) -> Option<&NodeName> {
    let before: BTreeSet<Location<'_>> = versions.iter().flat_map(places).collect();
    let after: BTreeSet<Location<'_>> =
        versions.iter().filter(|detail| detail.version != removed).flat_map(places).collect();
    match after.first() {
        Some(Location::Node(node)) if after.len() == 1 && before.len() > 1 => Some(*node),
        _ => None,
    }
}

fn places(detail: &VersionDetail) -> impl Iterator<Item = Location<'_>> {
    let holders = detail.holders.iter().filter(|holder| holder.state == CopyState::Durable);
    let object = detail.object.iter().filter(|object| object.state == CopyState::Durable);
    holders.map(|holder| Location::Node(&holder.node)).chain(object.map(|_| Location::GlobalStorage))
}

#[cfg(test)]
mod tests {
    use cairn_client_protocol::api::{ObjectDetail, Replica};
    use cairn_store::time::WallTime;

    use super::*;

    /// Creates a version with copies at `places`: node names or `global`, each followed by `!` if it is corrupt.
    fn detail(version: u64, places: &str) -> VersionDetail {
        let mut holders = Vec::new();
        let mut object = None;
        for place in places.split(' ') {
            let state = if place.ends_with('!') { CopyState::Corrupt } else { CopyState::Durable };
            match place.trim_end_matches('!') {
                "global" => object = Some(ObjectDetail { key: String::new(), state, published: true }),
                node => holders.push(Replica { node: node.parse().unwrap(), state }),
            }
        }
        let (version, digest) = (Version(version), Digest::of(b""));
        VersionDetail { version, size: 0, digest, created: WallTime(0), pinned: false, holders, object }
    }

    #[test]
    fn last_holder_is_found_only_if_the_removal_leaves_a_single_node() {
        for (removed, kept, expected) in [
            ("n1 n2", "n1", Some("n1")),
            ("n1 global", "n1", Some("n1")),
            ("n1 n2", "n1 n2! global!", Some("n1")),
            ("n1 n2", "n1 n3", None),
            ("n1 n2", "n1 global", None),
            ("n1 n2!", "n1", None),
        ] {
            let versions = [detail(1, removed), detail(2, kept)];
            assert_eq!(last_holder(&versions, Version(1)).map(NodeName::as_str), expected, "{removed}; {kept}");
        }
    }
}
