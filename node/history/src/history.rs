//! The place of one name in the store: its keys, its head and its listing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;
use futures::TryStreamExt;

use crate::error::Error;
use crate::format::envelope::{FRAME_BYTES, open_small, seal_small, size_max};
use crate::format::flaw::Flaw;
use crate::format::head::Head;
use crate::format::note::{NOTES_MAX, SafetyNote};
use crate::format::secrets::Secrets;
use crate::format::step::{Step, end_of};
use crate::host::{Host, Tag};
use crate::plan::{self, Listing, Routes};

/// The directory of all histories.
pub const FOLDER: &str = "names";
pub(crate) const HEAD: &str = "head";
pub(crate) const PROBE: &str = "probe";
/// Maximum number of objects of one name: three months of one upload a second.
const OBJECTS_MAX: usize = 1 << 23;

/// A handle to the history of one name.
#[derive(Clone)]
pub struct History {
    pub(crate) host: Arc<dyn Host>,
    pub(crate) secrets: Secrets,
    pub(crate) name: Name,
    pub(crate) folder: String,
    pub(crate) downloaded: Arc<AtomicU64>,
}

/// A head as it was read. Two values are equal only if no write came between them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// Its content.
    pub head: Head,
    /// The store's name for that content.
    pub tag: Tag,
}

impl History {
    /// Creates the handle, without a request.
    pub fn new(host: Arc<dyn Host>, secrets: Secrets, name: &Name) -> Self {
        Self {
            host,
            secrets,
            downloaded: Arc::default(),
            name: name.clone(),
            folder: format!("{FOLDER}/{}", escape(name)),
        }
    }

    /// Returns the number of bytes of bases and patches that this handle has read.
    pub fn downloaded(&self) -> u64 {
        self.downloaded.load(Ordering::Relaxed)
    }

    /// Returns the names that have objects in a store.
    pub async fn names(host: &dyn Host) -> Result<BTreeSet<Name>, Error> {
        let name_of = |key: &str| name_in(key).filter(|_| !key.ends_with(PROBE) && !key.ends_with(".lock"));
        host.list(FOLDER, "").try_filter_map(|entry| std::future::ready(Ok(name_of(&entry.key)))).try_collect().await
    }

    /// Reads the head. Returns `None` only if the name has no objects either.
    pub async fn head(&self) -> Result<Option<Found>, Error> {
        match self.read_head().await? {
            None => Ok(self.survey().await?.map(|(found, _)| found)),
            found => Ok(found),
        }
    }

    /// Returns the versions that have a path, oldest first, with their commit times.
    pub async fn versions(&self) -> Result<Vec<(Version, WallTime)>, Error> {
        let Some((found, listing)) = self.survey().await? else { return Ok(Vec::new()) };
        Ok(Routes::new(&plan::live(&found.head, &listing)).ends().map(|step| (step.to, step.time)).collect())
    }

    /// Lists all objects, and then reads the head, which therefore knows each of their writers unless it is stale.
    pub(crate) async fn survey(&self) -> Result<Option<(Found, Listing)>, Error> {
        let listing = self.list("").await?;
        match self.read_head().await? {
            None if !listing.is_empty() => Err(self.lost_head()),
            None => Ok(None),
            Some(found) => self.check_writers(&found.head, &listing).map(|()| Some((found, listing))),
        }
    }

    /// Fails if a head that was read after a listing does not know all of its writers.
    pub(crate) fn check_writers(&self, head: &Head, listing: &Listing) -> Result<(), Error> {
        match plan::later_writer(head.writer, listing) {
            Some(listed) => Err(self.unreadable(HEAD, Flaw::Stale { head: head.writer, listed })),
            None => Ok(()),
        }
    }

    /// Reads the head again if a listing has objects of a writer after this one. Either that writer has just taken
    /// the head, or the head is stale.
    pub(crate) async fn check_successors(&self, writer: u32, listing: &Listing) -> Result<(), Error> {
        if plan::later_writer(writer, listing).is_none() {
            return Ok(());
        }
        self.check_writers(&self.read_head().await?.ok_or_else(|| self.lost_head())?.head, listing)
    }

    /// Returns the path to the newest version. Lists only the objects after the confirmed one, which include those of
    /// all later writers.
    pub(crate) async fn newest_path(&self, head: &Head) -> Result<Vec<Step>, Error> {
        Ok(self.catch_up(head.clone()).await?.path)
    }

    /// Adds to a head the uploads and safety pins that came after it. It may be an earlier head that was put back.
    ///
    /// A writer pins only its newest version, so a pin that the head has missed is not before the confirmed version.
    pub(crate) async fn catch_up(&self, mut head: Head) -> Result<Head, Error> {
        let (listing, noted) = self.list_with_notes(&Step::prefix(head.writer, head.confirmed().next())).await?;
        self.check_successors(head.writer, &listing).await?;
        let live = plan::live(&head, &listing);
        let path = plan::newest_path(&head, &live);
        let later = head.path.last().into_iter().chain(&live).map(|step| step.to);
        head.pins.extend(later.filter(|version| noted.contains(version) && *version <= end_of(&path)));
        Ok(Head { path, ..head })
    }

    /// Lists the steps whose names sort after `after`. Ignores objects that are no steps.
    pub(crate) async fn list(&self, after: &str) -> Result<Listing, Error> {
        Ok(self.list_with_notes(after).await?.0)
    }

    /// Works like [`History::list`], and also returns the versions that have a [`SafetyNote`].
    pub(crate) async fn list_with_notes(&self, after: &str) -> Result<(Listing, BTreeSet<Version>), Error> {
        let prefix = self.key("");
        let after = if after.is_empty() { String::new() } else { self.key(after) };
        let mut entries = self.host.list(&self.folder, &after);
        let mut listing = Listing::new();
        let mut noted = BTreeSet::new();
        while let Some(entry) = entries.try_next().await? {
            let Some(name) = entry.key.strip_prefix(&prefix) else { continue };
            listing.extend(Step::parse(name, entry.size).map(|step| (step, entry.modified)));
            if noted.len() < NOTES_MAX {
                noted.extend(SafetyNote::parse(name).map(|note| note.version));
            }
            if listing.len() > OBJECTS_MAX {
                return Err(Error::Store(format!("{prefix} has more than {OBJECTS_MAX} objects")));
            }
        }
        Ok((listing, noted))
    }

    pub(crate) async fn read_sealed_head(&self) -> Result<Option<(Bytes, Tag)>, Error> {
        self.host.read_tagged(&self.key(HEAD), size_max(FRAME_BYTES as u64)).await
    }

    pub(crate) async fn read_head(&self) -> Result<Option<Found>, Error> {
        let key = self.key(HEAD);
        let Some((object, tag)) = self.read_sealed_head().await? else {
            return Ok(None);
        };
        let head = open_small(&self.secrets, &key, &object).and_then(|content| Head::decode(&content));
        Ok(Some(Found { head: head.map_err(|flaw| self.unreadable(HEAD, flaw))?, tag }))
    }

    /// Replaces the head once. The salt gives each write a new tag, even where tags are hashes of the content.
    pub(crate) async fn replace_head(&self, head: &Head, tag: Option<&Tag>) -> Result<Option<Tag>, Error> {
        let key = self.key(HEAD);
        let content = serde_json::to_vec(head).map_err(std::io::Error::other)?;
        let sealed = Bytes::from(seal_small(&self.secrets, &key, self.host.random(), &content)?);
        match self.host.replace(&key, tag, sealed.clone()).await? {
            // After a lost reply, the request may have collided with its own retry.
            None => Ok(self.read_sealed_head().await?.filter(|(stored, _)| *stored == sealed).map(|(_, tag)| tag)),
            replaced => Ok(replaced),
        }
    }

    pub(crate) fn key(&self, name: impl std::fmt::Display) -> String {
        format!("{}/{name}", self.folder)
    }

    pub(crate) fn unreadable(&self, name: impl std::fmt::Display, flaw: Flaw) -> Error {
        Error::Unreadable { key: self.key(name), flaw }
    }

    pub(crate) fn lost_head(&self) -> Error {
        self.unreadable(HEAD, Flaw::Missing)
    }
}

/// Returns a name as one part of a key. No name has a `=`, so no name's directory is inside another's.
pub(crate) fn escape(name: &Name) -> String {
    name.as_str().replace('/', "=")
}

/// Returns the name in the second part of a key.
pub(crate) fn name_in(key: &str) -> Option<Name> {
    key.split('/').nth(1)?.replace('=', "/").parse().ok()
}
