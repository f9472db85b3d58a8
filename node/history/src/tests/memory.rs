//! An object store in memory. With faults, its requests interleave, fail, repeat, or take effect long after an error.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Poll;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_store::digest::Digest;
use cairn_store::time::WallTime;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use crate::Error;
use crate::format::step::Step;
use crate::host::{Bookmark, Host, Listed, PendingRead, Pieces, Resume, Tag};

const PAGE_ENTRIES: usize = 7;

type Write = Box<dyn Fn(&mut Shelf) -> bool + Send>;

#[derive(Default)]
pub(super) struct Shelf {
    pub(super) objects: BTreeMap<String, (Bytes, WallTime)>,
    pub(super) now: WallTime,
    pub(super) seed: u64,
    pub(super) has_faults: bool,
    pub(super) ignores_conditions: bool,
    /// Whether every write that names a tag is refused.
    pub(super) refuses_tags: bool,
    /// The objects that tagged reads return in place of the current ones.
    pub(super) cache: Option<BTreeMap<String, (Bytes, WallTime)>>,
    pub(super) requests: usize,
    /// Number of requests after which none arrives, as if the writer were killed.
    pub(super) requests_left: Option<usize>,
    /// The start of the keys whose tagged reads are refused.
    pub(super) denied: Option<&'static str>,
    /// Whether each piece is a part of its own, after which an upload can continue.
    pub(super) has_parts: bool,
    /// The parts of each unfinished object.
    pub(super) unfinished: BTreeMap<String, Vec<Bytes>>,
    /// Number of bytes that have arrived in pieces.
    pub(super) uploaded: usize,
    /// The hash of each piece that was ever sent, by its key and its number.
    sealed: BTreeMap<(String, u64), Digest>,
    late: Vec<Write>,
}

#[derive(Clone, Default)]
pub(super) struct Memory(Arc<Mutex<Shelf>>);

fn tag_of(bytes: &[u8]) -> Tag {
    Tag(Digest::of(bytes).to_string())
}

impl Memory {
    pub(super) fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.0.lock().unwrap()
    }

    /// Returns a store without faults that has the same objects.
    pub(super) fn copy(&self) -> Self {
        Self(Arc::new(Shelf { objects: self.shelf().objects.clone(), ..Shelf::default() }.into()))
    }

    pub(super) fn below(&self, limit: usize) -> usize {
        u32::from_le_bytes(*self.random().first_chunk().unwrap()) as usize % limit
    }

    fn fault(&self, one_in: usize) -> bool {
        let has_faults = self.shelf().has_faults;
        has_faults && self.below(one_in) == 0
    }

    /// Lets the other futures run for up to `turns` turns.
    pub(super) async fn pause(&self, turns: usize) {
        let mut left = self.below(turns);
        let poll = |context: &mut std::task::Context<'_>| {
            let Some(fewer) = left.checked_sub(1) else { return Poll::Ready(()) };
            left = fewer;
            context.waker().wake_by_ref();
            Poll::Pending
        };
        poll_fn(poll).await;
    }

    async fn travel(&self) {
        self.pause(if self.fault(40) { 200 } else { 3 }).await;
    }

    async fn arrive(&self) -> Result<(), Error> {
        self.travel().await;
        self.shelf().requests += 1;
        if let Some(left) = &mut self.shelf().requests_left {
            *left = left.checked_sub(1).ok_or_else(|| Error::Store("killed".into()))?;
        }
        let late = self.shelf().late.len();
        if late > 0 && self.fault(60) {
            let nth = self.below(late);
            let write = self.shelf().late.remove(nth);
            write(&mut self.shelf());
        }
        if self.fault(50) { Err(Error::Store("503".into())) } else { Ok(()) }
    }

    async fn write(&self, write: Write) -> Result<bool, Error> {
        self.arrive().await?;
        if self.fault(25) {
            self.shelf().late.push(write);
            return Err(Error::Store("timed out".into()));
        }
        // A client library repeats a request whose reply was lost.
        if self.fault(25) {
            write(&mut self.shelf());
        }
        let is_applied = write(&mut self.shelf());
        self.travel().await;
        if self.fault(25) { Err(Error::Store("the reply was lost".into())) } else { Ok(is_applied) }
    }
}

#[async_trait]
impl Host for Memory {
    async fn read_tagged(&self, key: &str, _: u64) -> Result<Option<(Bytes, Tag)>, Error> {
        self.arrive().await?;
        if self.shelf().denied.is_some_and(|start| key.starts_with(start)) {
            return Err(Error::Denied("403".into()));
        }
        let shelf = self.shelf();
        Ok(shelf.cache.as_ref().unwrap_or(&shelf.objects).get(key).map(|(bytes, _)| (bytes.clone(), tag_of(bytes))))
    }

    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, Error> {
        let new = tag_of(&bytes);
        let (key, tag) = (key.to_owned(), tag.cloned());
        let write = move |shelf: &mut Shelf| {
            let holds = shelf.ignores_conditions || shelf.objects.get(&key).map(|(old, _)| tag_of(old)) == tag;
            let holds = holds && !(shelf.refuses_tags && tag.is_some());
            shelf.objects.extend(holds.then(|| (key.clone(), (bytes.clone(), shelf.now))));
            holds
        };
        Ok(self.write(Box::new(write)).await?.then_some(new))
    }

    async fn put_from(
        &self,
        key: &str,
        size_max: u64,
        mut pieces: Pieces<'_>,
        resume: Option<Resume<'_>>,
    ) -> Result<u64, Error> {
        let from = resume.as_ref().and_then(|resume| resume.from.as_ref()).map(|bookmark| bookmark.piece);
        assert!(from.is_some() || !self.shelf().objects.contains_key(key));
        let progress = resume.map(|resume| resume.progress).filter(|_| from.is_some() || self.shelf().has_parts);
        let mut parts = Vec::new();
        if let Some((from, progress)) = from.zip(progress) {
            let complete = self.shelf().objects.get(key).map(|(bytes, _)| bytes.len() as u64);
            let known = self.shelf().unfinished.get(key).cloned();
            match (complete, known) {
                (Some(size), _) => return self.arrive().await.map(|()| size),
                (None, Some(known)) => parts = known[..from as usize].to_vec(),
                (None, None) => {
                    progress.reach(0, None).await;
                    return Err(Error::Store("no such upload".into()));
                }
            }
        }
        while let Some(piece) = pieces.try_next().await? {
            let before = self.shelf().sealed.insert((key.into(), parts.len() as u64), Digest::of(&piece));
            assert!(before.is_none_or(|before| before == Digest::of(&piece)), "a nonce has sealed other bytes");
            if progress.is_some() {
                self.arrive().await?;
            }
            self.shelf().uploaded += piece.len();
            parts.push(piece);
            if let Some(progress) = progress {
                self.shelf().unfinished.insert(key.into(), parts.clone());
                progress.reach(parts.len() as u64, Some(true.into())).await;
                self.pause(20).await;
            }
        }
        let bytes = parts.concat();
        let size = bytes.len() as u64;
        assert!(size <= size_max);
        self.replace(key, None, bytes.into()).await?;
        self.shelf().unfinished.remove(key);
        // Spans are rare, so many of their replies must be slow for a sweep to overtake one.
        let is_span = Step::parse(key.rsplit('/').next().unwrap(), 0).is_some_and(|step| step.level > 0);
        self.pause(if is_span && self.fault(2) { 300 } else { 1 }).await;
        Ok(size)
    }

    async fn abandon(&self, key: &str, _: u64, _: Bookmark) {
        self.shelf().unfinished.remove(key);
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        self.arrive().await?;
        let part =
            |(bytes, _): &(Bytes, _)| Some(bytes.slice_ref(bytes.get(range.start as usize..range.end as usize)?));
        Ok(self.shelf().objects.get(key).and_then(part))
    }

    fn read_ahead(self: Arc<Self>, key: String, range: Range<u64>) -> PendingRead {
        Box::pin(async move { self.read(&key, range).await })
    }

    fn list<'a>(&'a self, folder: &'a str, after: &'a str) -> BoxStream<'a, Result<Listed, Error>> {
        let pages = stream::try_unfold(after.to_owned(), move |after| async move {
            self.arrive().await?;
            let shelf = self.shelf();
            let entries = shelf.objects.range(after + "\0"..).filter(|(key, _)| key.starts_with(folder));
            let page: Vec<_> = entries
                .take(PAGE_ENTRIES)
                .map(|(key, (bytes, time))| Listed { key: key.clone(), size: bytes.len() as u64, modified: *time })
                .collect();
            let last = page.last().map(|last| last.key.clone());
            Ok::<_, Error>(last.map(|last| (stream::iter(page).map(Ok), last)))
        });
        pages.try_flatten().boxed()
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        let key = key.to_owned();
        self.write(Box::new(move |shelf| shelf.objects.remove(&key).is_some())).await.map(drop)
    }

    fn random(&self) -> [u8; 32] {
        let mut shelf = self.shelf();
        shelf.seed += 1;
        Digest::of(&shelf.seed.to_le_bytes()).0
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        work();
    }
}
