//! Rebuilds a lost or stale head from the names of the objects, and from the copy of its pins and retention.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_store::archive::manifest::Manifest;
use cairn_store::segment::Version;
use cairn_store::steering::Retention;

use crate::download::Download;
use crate::error::Error;
use crate::format::flaw::Flaw;
use crate::format::head::{Head, Hold, Terms};
use crate::format::step::Step;
use crate::history::History;
use crate::plan::{Listing, Routes};

/// Number of writers that the new head skips. A stalled writer may have a number that no object shows.
const WRITERS_SKIPPED: u32 = 1 << 20;
/// Without the former rules, nothing expires for ten years, unless a writer sets new ones.
const RETENTION: Retention =
    Retention { within: Some(Duration::from_hours(10 * 365 * 24)), hourly: 0, daily: 0, every: 0 };
/// Maximum number of damaged objects that are skipped at the end of the history.
const DAMAGED_MAX: usize = 64;

/// The result of [`repair_head`].
#[derive(Debug, PartialEq, Eq)]
pub struct Repaired {
    /// The version at which the history now ends.
    pub version: Version,
    /// The newest version that has an object. It is a later one if further objects are lost.
    pub newest: Version,
    /// Whether the head has all its former pins. Otherwise it has only the safety pins.
    pub has_pins: bool,
    /// Whether it has its former retention. Otherwise it keeps every version.
    pub has_retention: bool,
}

/// Replaces a missing, damaged or stale head, and an unreadable copy of its rules. Returns `None` if the head needs no
/// repair.
pub async fn repair_head(history: &History) -> Result<Option<Repaired>, Error> {
    // Reading the tag first protects a head that comes back meanwhile.
    let tag = history.read_sealed_head().await?.map(|(_, tag)| tag);
    match history.survey().await {
        Err(Error::Unreadable { flaw: Flaw::Missing | Flaw::Damaged(_) | Flaw::Stale { .. }, .. }) => {}
        Ok(Some(_)) if history.read_rules().await?.is_some_and(|stored| stored.content.is_err()) => {
            return history.save_rules(None).await.map(|_| None);
        }
        read => return read.map(|_| None),
    }
    let (listing, mut pins) = history.list_with_notes("").await?;
    let mut ends = ends_of(&listing);
    let (&last_writer, &newest) = ends.last_key_value().ok_or_else(|| history.lost_head())?;
    let live: Vec<Step> = listing.keys().filter(|step| Some(&step.to) <= ends.get(&step.writer)).copied().collect();
    // A later writer may have added pins, or may have extended the retention.
    let rules = history.usable_rules().await?.filter(|rules| rules.writer >= last_writer);
    pins.extend(rules.iter().flat_map(|rules| &rules.pins));
    pins.retain(|version| live.iter().any(|step| step.to == *version));
    let (path, Manifest { cluster, segment, segment_epoch: epoch, version, .. }) = newest_path(history, live).await?;
    ends.values_mut().for_each(|end| *end = version.min(*end));
    pins.retain(|pinned| *pinned <= version);
    let kept = rules.as_ref().map(|rules| &rules.user_pins & &pins).unwrap_or_default();
    let saved = rules.as_ref().and_then(|rules| rules.retention);
    let retention = saved.unwrap_or(RETENTION);
    let head = Head {
        writer: last_writer.saturating_add(WRITERS_SKIPPED),
        token: String::new(),
        ends,
        path,
        pins,
        kept,
        terms: Terms { cluster, segment, epoch, retention, hold: Hold::Released, boot: None },
    };
    history.probe().await?;
    history.replace_head(&head, tag.as_ref()).await?.ok_or(Error::Taken)?;
    if rules.is_none() {
        // The segment that has delivered pins then delivers them again.
        history.delete_rules().await?;
    }
    Ok(Some(Repaired { version, newest, has_pins: rules.is_some(), has_retention: saved.is_some() }))
}

/// Returns the newest path whose last object opens. That also proves that the caller has the history's key.
async fn newest_path(history: &History, mut live: Vec<Step>) -> Result<(Vec<Step>, Manifest), Error> {
    for _ in 0..DAMAGED_MAX {
        let routes = Routes::new(&live);
        let Some(last) = routes.ends().next_back() else { break };
        match Download::open(history, last, 0).await {
            Err(Error::Unreadable { flaw: Flaw::Missing | Flaw::Damaged(_), .. }) => {
                live.retain(|step| *step != last)
            }
            opened => return Ok((routes.path(last.to), opened?.0.manifest)),
        }
    }
    Err(Error::NoVersion)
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
