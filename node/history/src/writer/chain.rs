//! A writer's newest path, and its knowledge of the objects on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::Digest;
use cairn_store::segment::Version;

use crate::format::preface::Preface;
use crate::format::step::{Step, end_of};
use crate::plan::{self, PATH_STEPS_MAX, Shortcut};

/// Maximum number of ranges in memory. A span reads the other ranges from the store.
const CACHED_RANGES_MAX: usize = 1 << 18;

#[derive(Default)]
pub(super) struct Chain {
    path: Vec<Step>,
    /// The digests of the versions on the path, as far as they are known.
    digests: BTreeMap<Version, Digest>,
    prefaces: BTreeMap<Step, Arc<Preface>>,
    /// A version whose path is unusable. The chain needs a base of that version or a later one.
    distrusted: Option<Version>,
    /// Whether the path needs a secret that no longer encrypts.
    pub(super) has_earlier_secret: bool,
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

    /// Returns the compaction that is due at a version, and the path to it. The version must have the uploaded bytes.
    pub(super) fn due(&self, Manifest { version, digest, .. }: &Manifest) -> Option<(Shortcut, Vec<Step>)> {
        self.digests.get(version).filter(|uploaded| *uploaded == digest)?;
        let path = self.path.get(..=self.path.iter().position(|step| step.to == *version)?)?;
        let shortcut = match self.distrusted {
            Some(distrusted) => (distrusted <= *version).then_some(Shortcut::Base),
            None if self.has_earlier_secret => Some(Shortcut::Base),
            None => plan::shortcut(path),
        };
        Some((shortcut?, path.to_vec()))
    }

    /// Puts an uploaded step in the place of those that it spans. Ignores it if a newer base has overtaken it.
    pub(super) fn insert(&mut self, step: Step, preface: Preface) {
        if self.path.first().is_some_and(|base| base.to > step.to) {
            return;
        }
        let after = |version| self.path.partition_point(|known| known.to <= version);
        for replaced in self.path.splice(after(step.from)..after(step.to), [step]) {
            self.digests.remove(&replaced.to);
            self.prefaces.remove(&replaced);
        }
        self.digests.insert(step.to, preface.manifest.digest);
        self.distrusted.take_if(|distrusted| step.is_base() && *distrusted <= step.to);
        self.has_earlier_secret &= !step.is_base();
        let cached: usize = self.prefaces.values().map(|known| known.patch.edits().len()).sum();
        if !step.is_base() && cached + preface.patch.edits().len() <= CACHED_RANGES_MAX {
            self.prefaces.insert(step, preface.into());
        }
    }
}
