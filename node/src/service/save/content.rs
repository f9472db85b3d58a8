//! The bytes of a new version, and the spool file that they come from.

use std::sync::Arc;

use cairn_client_protocol::api::{Code, Error};
use cairn_store::id::CopyId;

use crate::core::Core;
use crate::env::ReadAt;
use crate::support::jobs::Meter;
use crate::transfer::digest::PendingTable;
use crate::transfer::patch::PatchSource;
use crate::transfer::small::Small;

/// A spool file, or the content in the request. A file is opened once and held open until the save ends (R13).
pub(super) struct SpoolFile {
    pub(super) file: String,
    pub(super) opened: Arc<dyn ReadAt>,
    /// The content, if the file is small.
    pub(super) small: Option<Small>,
}

/// The bytes of the new version.
#[derive(Clone)]
pub(super) struct Content {
    /// The spool file that they come from.
    pub(super) file: String,
    /// Whether no application can write to that file.
    pub(super) is_private: bool,
    pub(super) opened: Arc<dyn ReadAt>,
    /// The bytes in memory, if they are few.
    pub(super) small: Option<Small>,
    pub(super) table: PendingTable,
    /// The means to send them as a patch, if they differ little from the previous version.
    pub(super) patch: Option<PatchSource>,
    /// The local copy from which the unchanged bytes are read, without having been verified.
    pub(super) unverified: Option<CopyId>,
}

impl Content {
    /// Starts hashing a file that has the whole version.
    pub(super) fn whole(
        core: &Core,
        SpoolFile { file, opened, small }: SpoolFile,
        is_private: bool,
        meter: &Arc<Meter>,
    ) -> Self {
        let table = match &small {
            Some(small) => PendingTable::known(small.table.clone()),
            None => PendingTable::compute(&core.env, opened.clone(), meter.clone()),
        };
        let small = small.filter(|_| core.transfers.is_small(opened.size()));
        Self { file, is_private, opened, small, table, patch: None, unverified: None }
    }

    /// Verifies the copy that the bytes come from, because they were wrong or could not be read.
    pub(super) fn suspect(&self, core: &Core) {
        self.unverified.into_iter().for_each(|copy| core.storage.suspect(copy));
    }
}

/// Returns the error for a source that is unreadable or has changed. No other target can help.
pub(super) fn source_failed(why: &str) -> Error {
    Error::new(Code::Internal, format!("the source cannot be saved: {why}"))
        .hint("save a file that is not being written to; nothing was committed")
}
