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
use crate::host::{Host, Listed, Tag};

const PAGE_ENTRIES: usize = 7;

type Write = Box<dyn Fn(&mut Shelf) -> bool + Send>;

#[derive(Default)]
pub(super) struct Shelf {
    pub(super) objects: BTreeMap<String, (Bytes, WallTime)>,
    pub(super) now: WallTime,
    pub(super) seed: u64,
    pub(super) has_faults: bool,
    pub(super) ignores_conditions: bool,
    pub(super) requests: usize,
    /// Number of requests after which none arrives, as if the writer were killed.
    pub(super) requests_left: Option<usize>,
    /// The start of the keys whose tagged reads are refused.
    pub(super) denied: Option<&'static str>,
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
        Ok(self.shelf().objects.get(key).map(|(bytes, _)| (bytes.clone(), tag_of(bytes))))
    }

    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, Error> {
        let new = tag_of(&bytes);
        let (key, tag) = (key.to_owned(), tag.cloned());
        let write = move |shelf: &mut Shelf| {
            let holds = shelf.ignores_conditions || shelf.objects.get(&key).map(|(old, _)| tag_of(old)) == tag;
            shelf.objects.extend(holds.then(|| (key.clone(), (bytes.clone(), shelf.now))));
            holds
        };
        Ok(self.write(Box::new(write)).await?.then_some(new))
    }

    async fn put(&self, key: &str, size_max: u64, pieces: BoxStream<'_, Result<Bytes, Error>>) -> Result<(), Error> {
        let bytes = pieces.try_collect::<Vec<_>>().await?.concat();
        assert!(bytes.len() as u64 <= size_max && !self.shelf().objects.contains_key(key));
        self.replace(key, None, bytes.into()).await?;
        // Spans are rare, so many of their replies must be slow for a sweep to overtake one.
        let is_span = Step::parse(key.rsplit('/').next().unwrap(), 0).is_some_and(|step| step.level > 0);
        self.pause(if is_span && self.fault(2) { 300 } else { 1 }).await;
        Ok(())
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        self.arrive().await?;
        let part =
            |(bytes, _): &(Bytes, _)| Some(bytes.slice_ref(bytes.get(range.start as usize..range.end as usize)?));
        Ok(self.shelf().objects.get(key).and_then(part))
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
