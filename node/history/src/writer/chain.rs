//! A writer's newest path, and its knowledge of the objects on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::Digest;
use cairn_store::segment::Version;

use crate::format::preface::Preface;
use crate::format::step::{Step, end_of};
use crate::plan::{self, DueSpan, PATH_STEPS_MAX};

/// Maximum number of ranges in memory. A span reads the other ranges from the store.
const CACHED_RANGES_MAX: usize = 1 << 18;

#[derive(Default)]
pub(super) struct Chain {
    path: Vec<Step>,
    /// The digests of the versions on the path, as far as they are known.
    digests: BTreeMap<Version, Digest>,
    /// The size of the data in the step to each of them, before compression.
    data_bytes: BTreeMap<Version, u64>,
    prefaces: BTreeMap<Step, Arc<Preface>>,
    /// A version whose path is unusable. The chain needs a base of that version or a later one.
    distrusted: Option<Version>,
    /// Whether the path needs a secret that no longer encrypts, or has an object that no span can replace.
    pub(super) wants_base: bool,
    /// The version whose base is being uploaded.
    pub(super) next_base: Option<Version>,
}

impl Chain {
    pub(super) fn new(path: Vec<Step>) -> Self {
        Self { path, ..Self::default() }
    }

    pub(super) fn path(&self) -> &[Step] {
        &self.path
    }

    pub(super) fn newest(&self) -> (Version, Option<Digest>) {
        let version = end_of(&self.path);
        (version, self.digests.get(&version).copied())
    }

    pub(super) fn preface(&self, step: Step) -> Option<Arc<Preface>> {
        self.prefaces.get(&step).cloned()
    }

    pub(super) fn distrusted(&self) -> Option<Version> {
        self.distrusted
    }

    pub(super) fn distrust(&mut self, version: Version) {
        self.distrusted = self.distrusted.max(Some(version));
    }

    /// Returns whether the next version can be a patch of the bytes with this digest.
    pub(super) fn can_patch(&self, parent: Digest) -> bool {
        self.newest().1 == Some(parent) && self.distrusted.is_none() && self.path.len() < PATH_STEPS_MAX
    }

    /// Returns whether a base is due at a version, which has `data_bytes` without its holes.
    pub(super) fn needs_base(&self, manifest: &Manifest, data_bytes: u64) -> bool {
        let Some(path) = self.path_to(manifest) else { return false };
        let mut sizes = path.iter().map(|step| self.data_bytes.get(&step.to).copied().unwrap_or(0));
        let grown = data_bytes.saturating_sub(sizes.next().unwrap_or(0));
        let growth = (grown as f64 / sizes.sum::<u64>().max(1) as f64).min(1.0);
        match self.distrusted {
            Some(distrusted) => distrusted <= manifest.version,
            None => self.wants_base || plan::needs_base(path, growth),
        }
    }

    /// Returns the span that is due at a version, and the path to it. No span skips the version of an unfinished base.
    pub(super) fn due_span(&self, manifest: &Manifest, unfinished: Option<Version>) -> Option<(DueSpan, Vec<Step>)> {
        let path = self.path_to(manifest)?;
        let after = self.next_base.max(unfinished).max(self.distrusted).unwrap_or(Version::NONE);
        Some((plan::due_span(path, after)?, path.to_vec()))
    }

    /// Returns the path to a version, if that has the uploaded bytes.
    fn path_to(&self, Manifest { version, digest, .. }: &Manifest) -> Option<&[Step]> {
        self.digests.get(version).filter(|uploaded| *uploaded == digest)?;
        self.path.get(..=self.path.iter().position(|step| step.to == *version)?)
    }

    /// Puts an uploaded step in the place of those that it spans. Ignores it if a newer base has overtaken it.
    pub(super) fn insert(&mut self, step: Step, preface: Preface) {
        if self.path.first().is_some_and(|base| base.to > if step.is_base() { step.to } else { step.from }) {
            return;
        }
        let after = |version| self.path.partition_point(|known| known.to <= version);
        for replaced in self.path.splice(after(step.from)..after(step.to), [step]) {
            self.digests.remove(&replaced.to);
            self.data_bytes.remove(&replaced.to);
            self.prefaces.remove(&replaced);
        }
        self.digests.insert(step.to, preface.manifest.digest);
        self.data_bytes.insert(step.to, preface.patch.data_bytes());
        self.distrusted.take_if(|distrusted| step.is_base() && *distrusted <= step.to);
        self.wants_base &= !step.is_base();
        let cached: usize = self.prefaces.values().map(|known| known.patch.edits().len()).sum();
        if !step.is_base() && cached + preface.patch.edits().len() <= CACHED_RANGES_MAX {
            self.prefaces.insert(step, preface.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::time::WallTime;

    use super::*;
    use crate::tests::machine::snapshot;

    #[test]
    fn span_that_a_base_of_its_own_version_has_overtaken_is_ignored() {
        let preface = snapshot(Version(9), 0, b"state").as_base();
        let step = |from| Step { writer: 1, to: Version(9), from, time: WallTime(0), level: 0, attempt: 0, size: 0 };
        let mut chain = Chain::default();
        chain.insert(step(Version::NONE), preface.clone());
        chain.insert(step(Version(2)), preface);
        assert_eq!(chain.path(), [step(Version::NONE)]);
    }
}
