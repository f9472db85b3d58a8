//! Comparison of the catalogue with the files. The catalogue is a cache, which the node reconciles at every start.

use std::cell::Cell;
use std::io;
use std::panic;
use std::path::PathBuf;

use cairn_store::disk::{Disk, Toc};
use tempfile::TempDir;

use super::temp_copy::{Copied, copied, ours};
use super::{Finding, OnFinding, What};
use crate::catalogue::{Catalogue, Held, Inspection, SledCatalogue};

/// Number of entries per page.
const PAGE: usize = 256;
const REBUILD: &str = "rebuild it from the .toc files";

/// The catalogue, if it is readable, and the number of copies that it lacks.
pub(super) struct Listed {
    /// Declared first, so that it is closed before its directory is removed.
    catalogue: Option<SledCatalogue>,
    _beside: Option<TempDir>,
    path: PathBuf,
    lacks: Cell<u64>,
}

impl Listed {
    /// Opens a temporary copy of the catalogue.
    pub(super) fn open(disk: &Disk, boot_id: &str, report: &mut OnFinding<'_>) -> io::Result<Self> {
        let path = disk.dir().join("catalogue");
        let (inspection, beside) = match copied(&path)? {
            Copied::Absent => (Inspection::Absent, None),
            Copied::Unreadable(error) => (Inspection::Damaged(format!("it cannot be read: {error}")), None),
            Copied::Whole(beside) => (quietly(|| SledCatalogue::inspect(beside.path(), boot_id)), Some(beside)),
        };
        let catalogue = match inspection {
            Inspection::Readable(catalogue) => Some(catalogue),
            // A node that never ran has no catalogue, and a lost one is simply rebuilt.
            Inspection::Absent => None,
            Inspection::Untrusted => {
                let problem = "it was in use when the machine went down and cannot be trusted";
                report(Finding::note(What::Catalogue, &path, problem, REBUILD));
                None
            }
            Inspection::Damaged(why) => {
                report(Finding::bad(What::Catalogue, &path, why, REBUILD));
                None
            }
        };
        Ok(Self { catalogue, _beside: beside, path, lacks: Cell::new(0) })
    }

    /// Counts the copy as lacking if the catalogue does not list it.
    pub(super) fn expect(&self, toc: &Toc) -> io::Result<()> {
        let Some(catalogue) = &self.catalogue else { return Ok(()) };
        if !catalogue.find(toc.segment, toc.version)?.contains(&Held::from(toc)) {
            self.lacks.set(self.lacks.get() + 1);
        }
        Ok(())
    }

    /// Reports copies that the catalogue lacks, and entries that have no file.
    pub(super) fn compare(&self, disk: &Disk, report: &mut OnFinding<'_>) -> io::Result<()> {
        let Some(catalogue) = &self.catalogue else { return Ok(()) };
        let (mut after, mut gone): (Option<Held>, u64) = (None, 0);
        loop {
            let page = catalogue.page(after.as_ref(), PAGE)?;
            for held in &page {
                match disk.toc(held.copy).try_exists() {
                    Ok(there) => gone += u64::from(!there),
                    Err(error) if ours(&error) => return Err(error),
                    // An unreadable block table has already been reported.
                    Err(_) => {}
                }
            }
            after = page.last().copied();
            if after.is_none() {
                break;
            }
        }
        let lacks = self.lacks.get();
        if lacks + gone > 0 {
            let problem = format!("it lacks {lacks} existing copies and lists {gone} that do not exist");
            report(Finding::note(What::Catalogue, &self.path, problem, REBUILD));
        }
        Ok(())
    }
}

/// Runs `work` without printing panics. sled can panic on damaged files, and those panics are caught.
fn quietly<T>(work: impl FnOnce() -> T) -> T {
    let hook = panic::take_hook();
    panic::set_hook(Box::new(|_| {}));
    let done = work();
    panic::set_hook(hook);
    done
}
