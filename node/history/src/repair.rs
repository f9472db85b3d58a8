//! Rebuilds a lost head from the names of the objects.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_store::archive::manifest::Manifest;
use cairn_store::segment::Version;
use cairn_store::steering::Retention;

use crate::download::Download;
use crate::error::Error;
use crate::format::flaw::Flaw;
use crate::format::head::{Head, Hold, Terms};
use crate::history::History;
use crate::plan::{Listing, Routes};

/// Number of writers that the new head skips. A stalled writer may have a number that no object shows.
const WRITERS_SKIPPED: u32 = 1 << 20;
/// The former rules are lost, so nothing expires for ten years, unless a writer sets new ones.
const RETENTION: Retention =
    Retention { within: Some(Duration::from_secs(3650 * 24 * 3600)), hourly: 0, daily: 0, every: 0 };

/// Replaces a missing or damaged head, and returns its version. Returns `None` if the head needs no repair.
pub async fn repair_head(history: &History) -> Result<Option<Version>, Error> {
    // Reading the tag first protects a head that comes back meanwhile.
    let tag = history.read_sealed_head().await?.map(|(_, tag)| tag);
    match history.head().await {
        Err(Error::Unreadable { flaw: Flaw::Missing | Flaw::Damaged(_), .. }) => {}
        read => return read.map(|_| None),
    }
    let listing = history.list("").await?;
    let ends = ends_of(&listing);
    let (&last_writer, &version) = ends.last_key_value().ok_or_else(|| history.lost_head())?;
    let path = Routes::new(listing.keys().filter(|step| Some(&step.to) <= ends.get(&step.writer))).path(version);
    let broken = || Error::Broken { version, why: "an earlier object is missing too".into(), intact: None };
    // This also proves that the caller has the history's key.
    let (preface, _) = Download::open(history, *path.last().ok_or_else(broken)?, 0).await?;
    let Manifest { cluster, segment, segment_epoch: epoch, .. } = preface.manifest;
    let head = Head {
        writer: last_writer.saturating_add(WRITERS_SKIPPED),
        token: String::new(),
        ends,
        path,
        pins: [].into(),
        terms: Terms { cluster, segment, epoch, retention: RETENTION, hold: Hold::Released, boot: None },
    };
    history.replace_head(&head, tag.as_ref()).await?.ok_or(Error::Taken)?;
    Ok(Some(version))
}

/// Returns the last version of each writer. Its uploads beyond the version from which a later writer has continued are dead.
fn ends_of(listing: &Listing) -> BTreeMap<u32, Version> {
    let mut ends = BTreeMap::new();
    let mut continued = Version(u64::MAX);
    for step in listing.keys().rev() {
        ends.entry(step.writer).or_insert(step.to.min(continued));
        continued = continued.min(match step.level {
            _ if step.is_base() => Version(step.to.0 - 1),
            0 => step.from,
            // A span may begin among the versions of an earlier writer, and may end at its last one.
            _ => step.to,
        });
    }
    ends
}
