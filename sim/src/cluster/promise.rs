//! The record of acknowledged saves, for checking invariants A and F from a client's point of view.

use std::collections::BTreeMap;

use anyhow::ensure;
use cairn_client_protocol::api::{Loaded, Saved};
use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::Version;

/// Every acknowledged version.
#[derive(Debug, Default)]
pub(super) struct Promises {
    versions: BTreeMap<(Name, Version), Digest>,
    /// The newest acknowledged version of each name.
    heads: BTreeMap<Name, Version>,
}

impl Promises {
    /// Records an acknowledged save.
    pub(super) fn saved(&mut self, saved: &Saved, bytes: &[u8]) -> anyhow::Result<()> {
        let digest = Digest::of(bytes);
        let known = self.versions.entry((saved.name.clone(), saved.version)).or_insert(digest);
        ensure!(
            *known == digest,
            "version {} of {} was acknowledged twice with different bytes",
            saved.version,
            saved.name
        );
        let head = self.heads.entry(saved.name.clone()).or_default();
        *head = (*head).max(saved.version);
        Ok(())
    }

    /// Forgets the versions of `name` that are newer than `after`, or all of them if it is `None`.
    pub(super) fn forget(&mut self, name: &Name, after: Option<Version>) {
        let after = after.unwrap_or(Version::NONE);
        self.versions.retain(|(known, version), _| known != name || *version <= after);
        match self.heads.get_mut(name) {
            Some(head) if after != Version::NONE => *head = (*head).min(after),
            _ => drop(self.heads.remove(name)),
        }
    }

    /// Checks that a load returned the acknowledged bytes, and no older version if it requested the newest.
    pub(super) fn check(&self, loaded: &Loaded, bytes: &[u8], newest: bool) -> anyhow::Result<()> {
        let (name, version) = (&loaded.name, loaded.version);
        let head = self.heads.get(name).copied().unwrap_or_default();
        ensure!(
            !newest || version >= head,
            "a load of {name} returned version {version}, although version {head} was acknowledged"
        );
        let known = self.versions.get(&(name.clone(), version));
        ensure!(known.is_none_or(|known| *known == Digest::of(bytes)), "version {version} of {name} changed");
        Ok(())
    }

    pub(super) fn names(&self) -> Vec<Name> {
        self.heads.keys().cloned().collect()
    }
}
