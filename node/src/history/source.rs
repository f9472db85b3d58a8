//! The local copy of a version, as an upload reads it.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use cairn_client_protocol::api::Error;
use cairn_node_history::{Parent, Snapshot};
use cairn_store::archive::key::Stem;
use cairn_store::archive::manifest::Manifest;
use cairn_store::disk::{Holes, OpenCopy, RangeReader};
use cairn_store::id::StackId;
use cairn_store::meta::State;
use cairn_store::patch::{EDITS_MAX, PatchBuilder};
use cairn_store::segment::{Segment, Version};

use super::Histories;
use crate::env::ReadAt;

/// An open copy. It stays readable after retention has removed its version (R13).
#[derive(Clone)]
pub(super) struct Source {
    pub(super) manifest: Manifest,
    copy: OpenCopy,
    reader: Arc<Mutex<RangeReader>>,
}

impl Source {
    pub(super) async fn open(
        node: &Histories,
        state: &State,
        segment: &Segment,
        version: Version,
    ) -> Result<Self, Error> {
        let what = || format!("version {version} of {}", segment.name);
        let absent = || Error::unavailable(format!("this node has no intact copy of {}", what()));
        let record = segment.versions.get(&version).ok_or_else(absent)?;
        let id = record.durable().find(|copy| copy.node == node.cluster.me()).ok_or_else(absent)?.id;
        let opened = node.env.on_disk(move |disk| disk.open_copy(id)).await;
        let copy = opened.map_err(|error| Error::unavailable(format!("cannot open {}: {error}", what())))?;
        let stem =
            Stem { cluster: node.cluster.id(), segment: segment.id, version, digest: record.digest, object: id };
        let attributes = state.attributes_of(segment.id, version).cloned();
        let labels = state.labels_of(segment.id, version).cloned().unwrap_or_default();
        let mut manifest = Manifest { attributes, labels, ..Manifest::of(segment, version, record, &stem, None) };
        manifest.drop_excess_labels();
        let reader = Arc::new(RangeReader::new(copy.content.clone(), copy.toc.table.clone()).into());
        Ok(Self { manifest, copy, reader })
    }

    /// Returns the stack whose files are open, if the copy is patched.
    pub(super) fn stack(&self) -> Option<StackId> {
        self.copy.patched.as_ref().map(|(position, _)| position.stack)
    }

    /// Returns the verified bytes.
    pub(super) fn snapshot(&self) -> Snapshot {
        Snapshot { manifest: self.manifest.clone(), content: Arc::new(self.clone()) }
    }

    /// Returns this version as the parent of `child`. This call blocks.
    pub(super) fn as_parent_of(&self, child: &Self) -> Parent {
        let patched = child.copy.patched.as_ref();
        // Without the records of the stack, all bytes are compared.
        let changed = patched.and_then(|(_, content)| content.changes_since(self.manifest.digest, EDITS_MAX).ok()?);
        let unknown = PatchBuilder::new(child.manifest.size, EDITS_MAX).finish();
        // The upload reads the same bytes, and reports an error.
        let _ = child.reader().inherit(&self.reader(), changed.as_ref().unwrap_or(&unknown));
        Parent { snapshot: self.snapshot(), changed }
    }

    fn reader(&self) -> MutexGuard<'_, RangeReader> {
        self.reader.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ReadAt for Source {
    fn size(&self) -> u64 {
        self.manifest.size
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.reader().read(buffer, offset)
    }

    fn unchanged(&self) -> io::Result<bool> {
        Ok(true)
    }

    fn file(&self) -> Option<&File> {
        None
    }

    fn holes(&self) -> Holes {
        self.copy.content.holes()
    }
}
