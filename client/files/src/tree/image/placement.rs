//! The pages of an image that belong to one file, and the unused ones.

use std::ops::Range;

use rangemap::RangeSet;

use super::Run;

/// A file that grows gets this fraction of its pages as spare ones, within these bounds. It then has few runs.
const SPARE_DIVISOR: u64 = 4;
const SPARE_PAGES_MIN: u64 = 4;
const SPARE_PAGES_MAX: u64 = 4096;

/// The unused units of a space that has no end.
#[derive(Debug)]
pub(super) struct Space(RangeSet<u64>);

impl Space {
    pub(super) fn from(first: u64) -> Self {
        Self(std::iter::once(first..u64::MAX).collect())
    }

    /// Takes the first `count` consecutive units.
    pub(super) fn take(&mut self, count: u64) -> Range<u64> {
        let start = self.0.iter().find(|free| free.end - free.start >= count).map_or(0, |free| free.start);
        self.claim(start..start + count);
        start..start + count
    }

    pub(super) fn claim(&mut self, units: Range<u64>) {
        if !units.is_empty() {
            self.0.remove(units);
        }
    }

    pub(super) fn release(&mut self, units: Range<u64>) {
        if !units.is_empty() {
            self.0.insert(units);
        }
    }

    /// Returns the unit after the last one that is in use.
    pub(super) fn end(&self) -> u64 {
        self.0.last().map_or(0, |free| free.start)
    }
}

/// The pages of the image that belong to one file.
#[derive(Debug, Default)]
pub(super) struct Placement {
    /// In the order of the file. Most files have one run, and a directory may have a million files.
    runs: Box<[Run]>,
    /// The pages of the image into which the file grows.
    spare: Range<u64>,
}

impl Placement {
    pub(super) fn new(runs: &[Run]) -> Self {
        Self { runs: runs.into(), spare: 0..0 }
    }

    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// Returns the parts of the runs that have these pages of the file.
    pub(super) fn within(&self, pages: Range<u64>) -> impl Iterator<Item = Run> {
        let later = self.runs.iter().skip(self.runs.partition_point(|run| run.pages().end <= pages.start));
        later.map_while(move |run| part_of(run, &pages))
    }

    /// Releases the places of all pages but the `wanted` ones.
    pub(super) fn shrink(&mut self, wanted: &RangeSet<u64>, space: &mut Space) {
        for run in &self.runs {
            for gone in wanted.gaps(&run.pages()).filter_map(|pages| part_of(run, &pages)) {
                space.release(gone.at..gone.at + gone.count);
            }
        }
        self.runs = wanted.iter().flat_map(|pages| self.within(pages.clone())).collect();
        if self.runs.is_empty() {
            space.release(std::mem::take(&mut self.spare));
        }
    }

    /// Places the `wanted` pages that have no place yet.
    pub(super) fn grow(&mut self, wanted: &RangeSet<u64>, space: &mut Space) {
        let mut unplaced = wanted.clone();
        wanted.iter().flat_map(|pages| self.within(pages.clone())).for_each(|run| unplaced.remove(run.pages()));
        if unplaced.is_empty() {
            return;
        }
        let spare = match self.runs.iter().map(|run| run.count).sum::<u64>() {
            0 => 0,
            placed => (placed / SPARE_DIVISOR).clamp(SPARE_PAGES_MIN, SPARE_PAGES_MAX),
        };
        let mut runs = std::mem::take(&mut self.runs).into_vec();
        runs.reserve_exact(unplaced.len());
        for mut pages in unplaced {
            while !pages.is_empty() {
                if self.spare.is_empty() {
                    self.spare = space.take(pages.end - pages.start + spare);
                }
                let count = (pages.end - pages.start).min(self.spare.end - self.spare.start);
                runs.push(Run { page: pages.start, count, at: self.spare.start });
                pages.start += count;
                self.spare.start += count;
            }
        }
        runs.sort_by_key(|run| run.page);
        runs.dedup_by(|next, run| {
            let continues = (next.page, next.at) == (run.page + run.count, run.at + run.count);
            run.count += if continues { next.count } else { 0 };
            continues
        });
        self.runs = runs.into();
    }

    /// Gives up all places before the page `limit` of the image.
    pub(super) fn vacate(&mut self, limit: u64) {
        let rest = |run: &Run| part_of(run, &(run.page + limit.saturating_sub(run.at)..u64::MAX));
        self.runs = self.runs.iter().filter_map(rest).collect();
        self.spare = self.spare.start.max(limit)..self.spare.end.max(limit);
    }
}

/// Returns the part of a run that has these pages of its file.
fn part_of(run: &Run, pages: &Range<u64>) -> Option<Run> {
    let page = run.page.max(pages.start);
    let end = run.pages().end.min(pages.end);
    (page < end).then(|| Run { page, count: end - page, at: run.at + (page - run.page) })
}
