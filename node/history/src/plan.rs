//! Decides from a head and a listing which objects to read, to write and to delete. It has no IO.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::successors;

use cairn_store::segment::Version;
use cairn_store::time::WallTime;

use crate::format::head::Head;
use crate::format::step::Step;

/// Number of steps of one level that a span of the next level replaces.
const SPAN_STEPS: usize = 32;
const LEVEL_MAX: u8 = 3;
/// Length of the newest path beyond which a compaction writes a base.
const LONG_PATH_STEPS: usize = 128;
/// Maximum length of a path. An upload becomes a base if compaction has fallen this far behind.
pub(crate) const PATH_STEPS_MAX: usize = 1024;
/// Size below which patches never outweigh their base, in bytes. A tiny state would otherwise double its requests.
const PATCH_BYTES_MIN: u64 = 1 << 20;
/// A patch is *heavy* if it has this number of bytes, and this fraction of its path's. No span sends it again.
const HEAVY_BYTES_MIN: u64 = 8 << 20;
const HEAVY_FRACTION: u64 = 8;

/// The objects of a name, each with the store's time stamp.
pub(crate) type Listing = BTreeMap<Step, WallTime>;

/// The version to restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// The confirmed version, or the last one that continues it.
    Newest,
    /// The version with this number.
    Number(Version),
    /// The last version that was committed at or before this time.
    At(WallTime),
}

impl Choice {
    /// Returns the chosen version even if no path leads to it, so that a restore never goes back silently.
    pub(crate) fn resolve(self, head: &Head, live: &[Step]) -> Option<Version> {
        let mut known = live.iter().chain(&head.path);
        match self {
            Self::Newest => newest_path(head, live).last().map(|step| step.to),
            Self::Number(version) => known.any(|step| step.to == version).then_some(version),
            Self::At(time) => known.filter(|step| step.time <= time).map(|step| step.to).max(),
        }
    }
}

/// The best path to each version that has one.
pub(crate) struct Routes(BTreeMap<Version, Route>);

/// The end of a path. The least is the best: that with the newest base, and then with the fewest steps.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    base: Reverse<Version>,
    steps: usize,
    /// Of two equal steps, that of the later writer has the newer secret.
    last: Reverse<Step>,
}

impl Routes {
    pub(crate) fn new<'a>(steps: impl IntoIterator<Item = &'a Step>) -> Self {
        let mut steps = Vec::from_iter(steps);
        steps.sort_by_key(|step| step.to);
        let mut best = BTreeMap::<Version, Route>::new();
        for step in steps {
            let last = Reverse(*step);
            let route = match best.get(&step.from) {
                _ if step.is_base() => Route { base: Reverse(step.to), steps: 1, last },
                Some(parent) => Route { base: parent.base, steps: parent.steps + 1, last },
                None => continue,
            };
            best.entry(step.to).and_modify(|known| *known = route.min(*known)).or_insert(route);
        }
        Self(best)
    }

    /// Returns the last step of each path, oldest first.
    pub(crate) fn ends(&self) -> impl DoubleEndedIterator<Item = Step> {
        self.0.values().map(|route| route.last.0)
    }

    pub(crate) fn last_step(&self, version: Version) -> Option<Step> {
        self.0.get(&version).map(|route| route.last.0)
    }

    /// Returns the path to a version, which is empty if there is none.
    pub(crate) fn path(&self, version: Version) -> Vec<Step> {
        let mut path = Vec::from_iter(successors(self.last_step(version), |step| self.last_step(step.from)));
        path.reverse();
        path
    }
}

/// Returns the listed steps that belong to the history.
pub(crate) fn live(head: &Head, listing: &Listing) -> Vec<Step> {
    listing.keys().filter(|step| head.is_live(step)).copied().collect()
}

/// Returns the last writer that has an object, if it comes after `writer`.
pub(crate) fn later_writer(writer: u32, listing: &Listing) -> Option<u32> {
    listing.last_key_value().map(|(step, _)| step.writer).filter(|last| *last > writer)
}

/// Returns the head's path, continued by unconfirmed uploads. It avoids all other steps, which a sweep may be deleting.
pub(crate) fn newest_path(head: &Head, live: &[Step]) -> Vec<Step> {
    let routes = Routes::new(live.iter().filter(|step| step.to > head.confirmed()).chain(&head.path));
    let newest = routes.ends().next_back();
    newest.map(|step| routes.path(step.to)).unwrap_or_default()
}

/// A patch of this level, in place of the last `steps` patches of a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DueSpan {
    pub(crate) level: u8,
    pub(crate) steps: usize,
}

/// Returns whether a base should replace a path. `growth` is the fraction of the patches' data that has only enlarged
/// the state. A new base would have those bytes too, so they count as part of the old one.
pub(crate) fn needs_base(path: &[Step], growth: f64) -> bool {
    let Some((base, patches)) = path.split_first() else { return false };
    let patched = weight(patches) as f64;
    let is_outweighed = patched * (1.0 - growth) > (base.size as f64 + patched * growth).max(PATCH_BYTES_MIN as f64);
    is_outweighed || patches.len() > LONG_PATH_STEPS && due_span(path, Version::NONE).is_none()
}

/// Returns the span that is due among the patches after a version. The levels of a path carry over like the digits of
/// a counter.
pub(crate) fn due_span(path: &[Step], after: Version) -> Option<DueSpan> {
    let heavy = HEAVY_BYTES_MIN.max(weight(path) / HEAVY_FRACTION);
    let is_light = move |step: &&Step| !step.is_base() && step.to > after && step.size < heavy;
    let up_to = |level| path.iter().rev().take_while(is_light).take_while(move |step| step.level <= level);
    let is_full = |&level: &u8| {
        let carry = usize::from(level > 0);
        up_to(level).filter(|step| step.level == level).count() + carry >= SPAN_STEPS
    };
    let full = (0..LEVEL_MAX).take_while(is_full).last()?;
    Some(DueSpan { level: full + 1, steps: up_to(full).count() })
}

fn weight(steps: &[Step]) -> u64 {
    steps.iter().map(|step| step.size).fold(0, u64::saturating_add)
}

/// Returns the versions up to the confirmed one that the head keeps.
///
/// Retention applies once with the commit times and once with the store's time stamps, so a jump of one clock deletes
/// nothing. A version without a path does not displace one that can be restored.
pub(crate) fn kept(head: &Head, listing: &Listing, routes: &Routes) -> BTreeSet<Version> {
    let mut committed = BTreeMap::new();
    let mut stored = BTreeMap::<Version, WallTime>::new();
    for (step, stamp) in listing.iter().filter(|(step, _)| head.is_live(step) && step.to <= head.confirmed()) {
        committed.insert(step.to, step.time);
        stored.entry(step.to).and_modify(|first| *first = (*first).min(*stamp)).or_insert(*stamp);
    }
    let mut kept = &head.pins | &head.kept;
    kept.extend(head.path.last().map(|step| step.to));
    for times in [committed, stored] {
        let all = times.iter().rev().map(|(version, time)| (*version, *time));
        let restorable = all.clone().filter(|(version, _)| routes.last_step(*version).is_some());
        kept.extend(head.terms.retention.kept_of(all));
        kept.extend(head.terms.retention.kept_of(restorable));
    }
    kept
}

/// Returns the listed objects that nothing needs, newest first. The head's path must be older than the listing, and its
/// writer must have confirmed after it.
///
/// A needed version keeps both the last step of its best path and its widest step, which are normally the same. They
/// differ after a failed upload has arrived late. Either may then lead to objects that an earlier sweep is still deleting.
pub(crate) fn garbage(head: &Head, listing: &Listing) -> Vec<Step> {
    let live = live(head, listing);
    let routes = Routes::new(&live);
    let mut usable =
        Vec::from_iter(live.iter().filter(|step| step.is_base() || routes.last_step(step.from).is_some()));
    usable.sort_by_key(|step| (step.to, step.from, Reverse(**step)));
    usable.dedup_by_key(|step| step.to);
    let chosen = BTreeSet::from_iter(usable.into_iter().chain(&head.path).copied().chain(routes.ends()));
    let mut needed = kept(head, listing, &routes);
    let mut steps = Vec::from_iter(listing.keys().copied());
    steps.sort_by_key(|step| Reverse(step.to));
    steps.retain(|step| {
        // A version without a path keeps its remains, because the operator may bring the missing object back.
        let is_chosen = needed.contains(&step.to) && (chosen.contains(step) || routes.last_step(step.to).is_none());
        // A successor may continue from an unconfirmed upload.
        let is_needed = head.is_live(step) && (is_chosen || step.to > head.confirmed());
        needed.extend(is_needed.then_some(step.from));
        !is_needed
    });
    steps
}
