//! Rebuilds a version block by block, by reading all objects of its path side by side.
//!
//! The ranges of each object ascend, so one pass suffices, and no temporary file is needed. If an object turns out to be
//! unusable, the restore continues at the same block on another path.

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_store::archive::manifest::Manifest;
use cairn_store::digest::{Digest, block_len};
use cairn_store::patch::Patch;
use futures::{StreamExt, TryStreamExt, stream};

use crate::download::{CONCURRENT_OBJECTS, Download, READ_AHEAD_BYTES};
use crate::error::Error;
use crate::format::flaw::Flaw;
use crate::format::step::Step;
use crate::history::History;
use crate::plan::{self, Choice, PATH_STEPS_MAX, Routes};

/// Maximum number of unusable objects that one restore avoids.
const DETOURS_MAX: usize = 16;

/// A version that is being read.
pub struct Restore {
    manifest: Manifest,
    search: Search,
    /// The open objects of the path. Empty after one has turned out to be unusable.
    layers: Vec<Layer>,
    /// The hash of the returned blocks.
    hasher: blake3::Hasher,
}

impl Restore {
    /// Finds a version and opens its path. It writes nothing to the store.
    pub async fn open(history: &History, choice: Choice) -> Result<Self, Error> {
        let mut search = Search { history: history.clone(), choice, avoided: BTreeSet::new(), first_fault: None };
        let (manifest, layers) = search.open(0).await?;
        search.choice = Choice::Number(manifest.version);
        Ok(Self { manifest, search, layers, hasher: blake3::Hasher::new() })
    }

    /// Returns the description of the version.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Returns the next block, or `None` once all blocks have matched the digest. It can be repeated after an error.
    pub async fn next_block(&mut self) -> Result<Option<Vec<u8>>, Error> {
        let start = self.hasher.count();
        if start == self.manifest.size {
            return self.check_digest().map(|()| None);
        }
        loop {
            let mut layers = std::mem::take(&mut self.layers);
            if layers.is_empty() {
                layers = self.reopen(start).await?;
            }
            match read_block(&mut layers, start, block_len(self.manifest.size - start, 0)).await {
                Ok(block) => {
                    self.layers = layers;
                    self.hasher.update(&block);
                    return Ok(Some(block));
                }
                // Opening the objects again would download all their earlier bytes.
                Err(error @ (Error::Store(_) | Error::Denied(_))) => {
                    self.layers = layers;
                    return Err(error);
                }
                Err(error) => self.search.avoid(error)?,
            }
        }
    }

    async fn reopen(&mut self, start: u64) -> Result<Vec<Layer>, Error> {
        let (found, layers) = self.search.open(start).await?;
        if found.digest == self.manifest.digest { Ok(layers) } else { Err(Error::Superseded(found.version)) }
    }

    fn check_digest(&self) -> Result<(), Error> {
        if self.hasher.finalize() == self.manifest.digest.0 {
            return Ok(());
        }
        let why = "its bytes do not match its digest".into();
        Err(Error::Broken { version: self.manifest.version, why, intact: None })
    }
}

/// The search for a path whose objects are usable.
struct Search {
    history: History,
    choice: Choice,
    /// The keys of the unusable objects.
    avoided: BTreeSet<String>,
    first_fault: Option<String>,
}

impl Search {
    async fn open(&mut self, start: u64) -> Result<(Manifest, Vec<Layer>), Error> {
        loop {
            match open_path(&self.history, self.path().await?, start).await {
                Err(error) => self.avoid(error)?,
                opened => return opened,
            }
        }
    }

    /// Records an unusable object. Returns the error if another path cannot help.
    fn avoid(&mut self, error: Error) -> Result<(), Error> {
        match &error {
            Error::Unreadable { key, .. } if self.avoided.len() < DETOURS_MAX => self.avoided.insert(key.clone()),
            _ => return Err(error),
        };
        self.first_fault.get_or_insert_with(|| error.to_string());
        Ok(())
    }

    /// Reads the head again for each path, because a sweep may have deleted the previous one.
    async fn path(&self) -> Result<Vec<Step>, Error> {
        let history = &self.history;
        if self.choice == Choice::Newest && self.avoided.is_empty() {
            return history.newest_path(&history.head().await?.ok_or(Error::NoVersion)?.head).await;
        }
        let (found, listing) = history.survey().await?.ok_or(Error::NoVersion)?;
        let live = plan::live(&found.head, &listing);
        let version = self.choice.resolve(&found.head, &live).ok_or(Error::NoVersion)?;
        let steps = live.iter().chain(&found.head.path);
        let routes = Routes::new(steps.filter(|step| !self.avoided.contains(&history.key(step))));
        let path = routes.path(version);
        if path.is_empty() || path.len() > PATH_STEPS_MAX {
            let why = self.first_fault.clone().unwrap_or_else(|| "an object on its path is missing".into());
            let intact = routes.ends().map(|step| step.to).rfind(|earlier| *earlier < version);
            return Err(Error::Broken { version, why, intact });
        }
        Ok(path)
    }
}

/// An open object of a path.
struct Layer {
    patch: Patch,
    data: Download,
}

/// Opens the objects of a path at the offset `start` of the version.
async fn open_path(history: &History, path: Vec<Step>, start: u64) -> Result<(Manifest, Vec<Layer>), Error> {
    let total = path.iter().map(|step| step.size).fold(1, u64::saturating_add);
    let open = |step: Step| async move {
        let share = step.size / total.div_ceil(READ_AHEAD_BYTES);
        let (preface, mut data) = Download::open(history, step, share).await?;
        data.skip(data_bytes(&preface.patch, 0..start)).await?;
        Ok::<_, Error>((step, preface, data))
    };
    let mut opened = stream::iter(path).map(open).buffered(CONCURRENT_OBJECTS);
    let mut newest: Option<Manifest> = None;
    let mut layers = Vec::new();
    while let Some((step, preface, data)) = opened.try_next().await? {
        if preface.parent != newest.map_or(Digest::of(&[]), |parent| parent.digest) {
            return Err(history.unreadable(step, Flaw::Damaged("it is a patch of other bytes")));
        }
        newest = Some(preface.manifest);
        layers.push(Layer { patch: preface.patch, data });
    }
    Ok((newest.ok_or(Error::NoVersion)?, layers))
}

/// Takes no byte from any layer unless the store has supplied those of all.
async fn read_block(layers: &mut [Layer], start: u64, length: usize) -> Result<Vec<u8>, Error> {
    let size_after = |patch: &Patch| block_len(patch.size().saturating_sub(start), 0).min(length);
    let needed = |patch: &Patch| block_len(data_bytes(patch, start..start + size_after(patch) as u64), 0);
    for Layer { patch, data } in &mut *layers {
        data.fill(needed(patch)).await?;
    }
    let mut block = Vec::with_capacity(length);
    for Layer { patch, data } in layers {
        block.resize(size_after(patch), 0);
        let data = data.take(needed(patch)).await?;
        // The data has the length that the patch needs.
        patch.apply(start, &mut block, &mut data.as_slice());
    }
    block.resize(length, 0);
    Ok(block)
}

fn data_bytes(patch: &Patch, part: Range<u64>) -> u64 {
    patch.within(part).filter(|edit| !edit.is_hole).map(|edit| edit.length()).sum()
}
