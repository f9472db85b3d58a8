//! A node's client of the object store. It applies latency and faults to each call.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_node::env::{Listed, ObjectError, Objects, Tag, Upload};
use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use tokio::time::sleep;

use super::contents::{Write, tag_of};
use super::upload::MemUpload;
use super::{Fault, PAGE, Store, failed};
use crate::rng::SplitMix;

/// Highest latency of a call, in milliseconds.
const LATENCY_MS_MAX: u64 = 6;
/// Interval at which a stalled call checks whether the store is responding again.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The received bytes of interrupted uploads, by key and size. A restarted node does not know about them.
pub(super) type Broken = Arc<Mutex<BTreeMap<(String, u64), Vec<u8>>>>;

/// A node's client of the object store.
#[derive(Clone)]
pub struct MemObjects {
    machine: Arc<str>,
    pub(super) store: Store,
    pub(super) broken: Broken,
}

impl MemObjects {
    pub(super) fn new(machine: &str, store: Store) -> Self {
        Self { machine: machine.into(), store, broken: Arc::default() }
    }

    /// Delivers a call to the store, or fails it. Returns any fault that the caller still has to apply.
    pub(super) async fn arrive(&self, what: &str, key: &str) -> Result<Option<Fault>, ObjectError> {
        sleep(Duration::from_millis(self.rng().below(LATENCY_MS_MAX + 1))).await;
        let met = self.store.lock().faults.meet(&self.machine);
        tracing::trace!(target: "cairn_sim::objects", what, key, ?met, "a call");
        match met {
            Some(Fault::Down) => Err(failed("the store is unreachable")),
            Some(Fault::Flaky(_)) => Err(failed("the store is overloaded (503)")),
            Some(Fault::Denied) => Err(ObjectError::Denied("access denied (403)".to_owned())),
            Some(Fault::Slow(span)) => {
                sleep(span).await;
                Ok(None)
            }
            met => Ok(met),
        }
    }

    /// Delivers a read. Returns false if the store must appear empty.
    async fn ask(&self, what: &str, key: &str) -> Result<bool, ObjectError> {
        match self.arrive(what, key).await? {
            Some(Fault::Silent) => {
                self.until_responsive().await;
                Ok(true)
            }
            Some(Fault::Gone) => Ok(false),
            _ => Ok(true),
        }
    }

    /// Delivers a write and returns whether it was applied.
    pub(super) async fn write(&self, write: Write) -> Result<bool, ObjectError> {
        let put = matches!(write, Write::Put(..));
        match self.arrive(write.what(), write.key()).await? {
            Some(Fault::Gone) => return Err(failed("the bucket does not exist")),
            Some(Fault::Full) if !matches!(write, Write::Delete(_)) => {
                return Err(failed("the quota is exhausted"));
            }
            Some(Fault::Silent) => {
                // The write may have been applied before the store stopped responding.
                let done = if self.rng().below(2) == 0 { Some(self.store.apply(write.clone())) } else { None };
                self.until_responsive().await;
                return Ok(done.unwrap_or_else(|| self.store.apply(write)));
            }
            Some(Fault::Lost) if self.rng().below(2) == 0 => {
                self.store.apply_unacknowledged(write);
                return Err(failed("the connection closed before the reply arrived"));
            }
            Some(Fault::Broken) if put && self.rng().below(2) == 0 => {
                return Err(failed("the upload was interrupted"));
            }
            Some(Fault::Garbled) if self.rng().below(2) == 0 => return self.garble(write),
            _ => {}
        }
        Ok(self.store.apply(write))
    }

    fn garble(&self, write: Write) -> Result<bool, ObjectError> {
        match write.altered(self.rng()) {
            Some(_) if self.store.compares() => Err(failed("checksum mismatch")),
            Some(altered) => Ok(self.store.apply(altered)),
            None => Ok(self.store.apply(write)),
        }
    }

    /// Waits until the store responds again.
    pub(super) async fn until_responsive(&self) {
        while self.is_silent() {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn is_silent(&self) -> bool {
        self.store.lock().faults.of(&self.machine) == Some(Fault::Silent)
    }

    pub(super) fn rng(&self) -> &SplitMix {
        &self.store.0.rng
    }
}

#[async_trait]
impl Objects for MemObjects {
    fn address(&self) -> String {
        "memory://tier".to_owned()
    }

    fn compares(&self) -> bool {
        self.store.compares()
    }

    async fn create(&self, key: &str, bytes: Bytes) -> Result<bool, ObjectError> {
        self.write(Write::Create(key.to_owned(), bytes)).await
    }

    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, ObjectError> {
        let new = tag_of(&bytes);
        let write = match tag {
            Some(tag) => Write::Replace(key.to_owned(), tag.clone(), bytes),
            None => Write::Create(key.to_owned(), bytes),
        };
        Ok(self.write(write).await?.then_some(new))
    }

    async fn read_tagged(&self, key: &str, bytes_max: u64) -> Result<(Bytes, Tag), ObjectError> {
        let there = self.ask("read", key).await?;
        let bytes = self.store.bytes(key).filter(|_| there).ok_or(ObjectError::Missing)?;
        let tag = tag_of(&bytes);
        (bytes.len() as u64 <= bytes_max).then_some((bytes, tag)).ok_or_else(|| failed("the object is too large"))
    }

    async fn upload(&self, key: &str, size: u64) -> Result<Box<dyn Upload>, ObjectError> {
        match self.arrive("upload", key).await? {
            Some(Fault::Silent) => self.until_responsive().await,
            Some(Fault::Gone) => return Err(failed("the bucket does not exist")),
            _ => {}
        }
        Ok(Box::new(MemUpload::begin(self.clone(), key, size)))
    }

    async fn size(&self, key: &str) -> Result<u64, ObjectError> {
        let there = self.ask("size", key).await?;
        let bytes = self.store.bytes(key).filter(|_| there).ok_or(ObjectError::Missing)?;
        Ok(bytes.len() as u64)
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, ObjectError> {
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        let there = self.ask("read", key).await?;
        let bytes = self.store.bytes(key).filter(|_| there).ok_or(ObjectError::Missing)?;
        let place = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX);
        let (start, end) = (place(range.start), place(range.end));
        let whole = start <= end && end <= bytes.len();
        whole.then(|| bytes.slice(start..end)).ok_or_else(|| failed("the object ended early"))
    }

    fn list_after(&self, folder: &str, after: &str) -> BoxStream<'static, Result<Listed, ObjectError>> {
        let (objects, prefix) = (self.clone(), format!("{folder}/"));
        let pages = stream::try_unfold(Some(after.to_owned()), move |after| {
            let (objects, prefix) = (objects.clone(), prefix.clone());
            async move {
                let Some(after) = after else { return Ok::<_, ObjectError>(None) };
                let there = objects.ask("list", &prefix).await?;
                let mut page = if there { objects.store.page(&prefix, &after) } else { Vec::new() };
                let more = page.len() == PAGE;
                let next = page.last().filter(|_| more).map(|last| last.key.clone());
                if objects.rng().below(2) == 0 {
                    page.reverse();
                }
                Ok(Some((stream::iter(page.into_iter().map(Ok::<_, ObjectError>)), next)))
            }
        });
        pages.try_flatten().boxed()
    }

    async fn folders(&self) -> Result<Vec<String>, ObjectError> {
        let there = self.ask("folders", "").await?;
        let mut folders: Vec<String> = Vec::new();
        for key in self.store.keys().into_iter().filter(|_| there) {
            if let Some((folder, _)) = key.split_once('/')
                && folders.last().is_none_or(|last| last != folder)
            {
                folders.push(folder.to_owned());
            }
        }
        Ok(folders)
    }

    async fn delete(&self, key: &str) -> Result<(), ObjectError> {
        self.write(Write::Delete(key.to_owned())).await.map(drop)
    }
}
