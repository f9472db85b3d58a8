//! The space that a mirror takes: it holds only the pages that no version has yet.
//!
//! ```text
//! absent ──the page changes──► copied ──its version is saved──► absent
//! ```
//!
//! A version that needs an absent page, such as a whole one, reads the program's file. If the program has changed the page
//! since the cut, the page is *missed*, and the version needs another cut. A refilled mirror copies all pages for that cut,
//! so that none can be missed again.

use std::io;
use std::ops::Range;

use cairn_client_files::room::Reserve;

use super::Mirror;
use crate::content::Content;
use crate::pages::Copying;
use crate::stamp::Inode;
use crate::survey::Survey;

impl Mirror {
    /// Records whether a program runs during the next cut. If not, the cut copies no page.
    pub fn set_running(&mut self, is_running: bool) {
        self.is_running = is_running;
    }

    /// Sets the reserve that the copies of the next cut must leave.
    pub fn set_reserve(&mut self, reserve: Reserve) {
        self.store.reserve = reserve;
    }

    /// Returns the reserve that the copies of this cut must leave.
    pub fn reserve(&self) -> Reserve {
        self.store.reserve
    }

    /// Checks that the pages which the next scan will certainly copy fit. `inspected` is a recent survey.
    pub fn check_room(&self, inspected: &Survey) -> io::Result<()> {
        if !self.is_running && !self.is_refilled {
            return Ok(());
        }
        let sum = |bytes: fn(&Content) -> u64| self.contents.values().map(|content| bytes(content)).sum::<u64>();
        let spared = match self.is_refilled {
            true => sum(|content| content.data_bytes().saturating_sub(content.pages.absent_bytes())),
            false => sum(Content::data_bytes).max(self.loaded.as_ref().map_or(0, |loaded| loaded.size)),
        };
        let limit = spared.saturating_add(self.store.room()?);
        // The sizes include holes, but spare most cuts the walk.
        let sizes = inspected.files().fold(0, |sum: u64, (_, stamp, _)| sum.saturating_add(stamp.size));
        let data = (sizes > limit).then(|| self.source.data_above(limit)).flatten();
        data.map_or(Ok(()), |data| self.store.check_room(data - spared))
    }

    /// Returns the space that the copied pages take, in bytes.
    pub fn stored_bytes(&self) -> u64 {
        self.store.used_bytes()
    }

    /// Returns whether a page was missed since the last call.
    pub fn take_missed(&mut self) -> bool {
        self.has_missed_page.take()
    }

    /// Makes the next scans copy all pages, until [`Mirror::release_all`] or a release by a version.
    pub fn refill(&mut self) {
        self.is_refilled = true;
        let incomplete = self.contents.values_mut().filter(|content| content.pages.absent_bytes() > 0);
        incomplete.for_each(|content| content.forget_stamp());
    }

    /// Returns whether the mirror copies all pages.
    pub fn is_refilled(&self) -> bool {
        self.is_refilled
    }

    /// Frees the space of all pages, and keeps their hashes.
    pub fn release_all(&mut self) {
        self.is_refilled = false;
        self.contents.values_mut().for_each(|content| content.release(&mut self.store, 0..u64::MAX));
        self.store.trim();
    }

    /// Works like [`Mirror::release_all`] for these bytes of some files.
    pub(crate) fn release(&mut self, parts: impl Iterator<Item = (Inode, Range<u64>)>) {
        self.is_refilled = false;
        for (file, bytes) in parts {
            if let Some(content) = self.contents.get_mut(&file) {
                content.release(&mut self.store, bytes);
            }
        }
        self.store.trim();
    }

    /// Returns the pages that the next read of a file copies.
    pub(super) fn copying(&self, content: &Content) -> Copying {
        match (self.is_refilled || content.is_kept, self.is_running) {
            (true, _) => Copying::All,
            (false, true) => Copying::Changed,
            (false, false) => Copying::Nothing,
        }
    }
}
