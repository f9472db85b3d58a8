//! Connects [`cairn_node_history`] to an object store: adds time-outs, and verifies each write.

mod parts;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use cairn_node_history::Error;
use cairn_node_history::host::{Bookmark, Host, PendingRead, Pieces, Resume};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::oneshot;

use super::{CALL_TIMEOUT, GlobalError};
use crate::env::{Clock, Env, Listed, ObjectError, Objects, PART_BYTES, Rng, Spawn, Tag};

/// Number of times that a head is sent if the store keeps damaging it.
const REPLACE_ATTEMPTS: u32 = 3;

/// The parts of an [`Env`] that a history needs. Reading one takes no data directory.
pub struct HistoryHost {
    /// The store.
    pub objects: Arc<dyn Objects>,
    /// The clock of the time-outs.
    pub clock: Arc<dyn Clock>,
    /// The source of the salts.
    pub rng: Arc<dyn Rng>,
    /// The threads that compress and encrypt.
    pub spawn: Arc<dyn Spawn>,
}

impl From<ObjectError> for Error {
    fn from(error: ObjectError) -> Self {
        let text = error.to_string();
        match error {
            ObjectError::Denied(_) => Self::Denied(text),
            ObjectError::Unfit(unfit) => Self::Unfit(unfit),
            _ => Self::Store(text),
        }
    }
}

impl HistoryHost {
    pub(crate) fn new(env: &Env, objects: Arc<dyn Objects>) -> Self {
        Self { objects, clock: env.clock.clone(), rng: env.rng.clone(), spawn: env.spawn.clone() }
    }

    async fn call<T>(&self, request: impl Future<Output = Result<T, ObjectError>>) -> Result<T, ObjectError> {
        self.call_with(PART_BYTES, request).await
    }

    /// Awaits a request, with a time-out that grows with the bytes in flight.
    async fn call_with<T>(
        &self,
        bytes: usize,
        request: impl Future<Output = Result<T, ObjectError>>,
    ) -> Result<T, ObjectError> {
        let timeout = CALL_TIMEOUT.saturating_mul(bytes.div_ceil(PART_BYTES).try_into().unwrap_or(u32::MAX));
        let reply = self.objects.unless_stalled(&*self.clock, timeout, request).await;
        reply.unwrap_or_else(|| Err(ObjectError::Failed(GlobalError::Silent.to_string())))
    }
}

#[async_trait]
impl Host for HistoryHost {
    async fn read_tagged(&self, key: &str, bytes_max: u64) -> Result<Option<(Bytes, Tag)>, Error> {
        match self.call(self.objects.read_tagged(key, bytes_max)).await {
            Err(ObjectError::Missing) => Ok(None),
            found => Ok(Some(found?)),
        }
    }

    async fn replace(&self, key: &str, tag: Option<&Tag>, bytes: Bytes) -> Result<Option<Tag>, Error> {
        let mut tag = tag.cloned();
        for _ in 0..REPLACE_ATTEMPTS {
            tag = self.call(self.objects.replace(key, tag.as_ref(), bytes.clone())).await?;
            if tag.is_none() || self.objects.compares() {
                return Ok(tag);
            }
            // If another writer has followed, the next attempt fails its condition.
            if self.read(key, 0..bytes.len() as u64).await?.is_some_and(|stored| stored == bytes) {
                return Ok(tag);
            }
        }
        Err(Error::Store(GlobalError::Differs.to_string()))
    }

    async fn put_from(
        &self,
        key: &str,
        size_max: u64,
        pieces: Pieces<'_>,
        resume: Option<Resume<'_>>,
    ) -> Result<u64, Error> {
        parts::put(self, key, size_max, pieces, resume).await
    }

    async fn abandon(&self, key: &str, size_max: u64, bookmark: Bookmark) {
        parts::abandon(self, key, size_max, bookmark).await;
    }

    async fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, Error> {
        let is_short = async || self.call(self.objects.size(key)).await.is_ok_and(|size| size < range.end);
        match self.call(self.objects.read(key, range.clone())).await {
            Err(ObjectError::Missing) => Ok(None),
            Err(ObjectError::Failed(_)) if is_short().await => Ok(None),
            read => Ok(Some(read?)),
        }
    }

    fn read_ahead(self: Arc<Self>, key: String, range: Range<u64>) -> PendingRead {
        let (mut sender, reply) = oneshot::channel();
        self.spawn.clone().task(Box::pin(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                read = self.read(&key, range) => drop(sender.send(read)),
            }
        }));
        Box::pin(async { reply.await.unwrap_or_else(|_| Err(Error::Store("the request was cancelled".into()))) })
    }

    fn list<'a>(&'a self, folder: &'a str, after: &'a str) -> BoxStream<'a, Result<Listed, Error>> {
        let next = move |mut entries: BoxStream<'static, _>| async move {
            Ok(self.call(entries.try_next()).await?.map(|entry| (entry, entries)))
        };
        stream::try_unfold(self.objects.list_after(folder, after), next).boxed()
    }

    async fn delete(&self, key: &str) -> Result<(), Error> {
        Ok(self.call(self.objects.delete(key)).await?)
    }

    fn random(&self) -> [u8; 32] {
        self.rng.salt()
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        self.spawn.blocking(work);
    }
}

#[cfg(test)]
mod tests {
    use cairn_node_history::History;
    use cairn_node_history::format::secrets::Secrets;
    use cairn_store::archive::key::MARK;
    use futures::future::try_join_all;
    use tempfile::TempDir;

    use super::*;
    use crate::env::real::{StoredObjects, SystemClock, SystemRng, TokioSpawn};

    async fn directory() -> (TempDir, Arc<HistoryHost>) {
        let dir = tempfile::tempdir().unwrap();
        let host = HistoryHost {
            objects: Arc::new(StoredObjects::open(&format!("file://{}", dir.path().display()), []).unwrap()),
            clock: Arc::new(SystemClock::default()),
            rng: Arc::new(SystemRng::default()),
            spawn: Arc::new(TokioSpawn),
        };
        host.objects.create(MARK, "{}".into()).await.unwrap();
        (dir, host.into())
    }

    #[tokio::test]
    async fn one_of_several_concurrent_replacements_succeeds() {
        let (_dir, host) = directory().await;
        let mut tag = None;
        for round in 0..3 {
            let rivals = (0..8).map(|nth| host.replace("a/head", tag.as_ref(), vec![round, nth].into()));
            let won = Vec::from_iter(try_join_all(rivals).await.unwrap().into_iter().flatten());
            tag = host.read_tagged("a/head", 2).await.unwrap().map(|(_, tag)| tag);
            assert_eq!(won, [tag.clone().unwrap()]);
        }
        assert!(host.read_tagged("a/head", 1).await.is_err());
    }

    #[tokio::test]
    async fn objects_may_be_smaller_than_announced_and_are_listed_after_a_key() {
        let (_dir, host) = directory().await;
        for (key, size) in [("a/1", 5), ("a/2", PART_BYTES as u64 + 5)] {
            let pieces = stream::iter([Ok(vec![7; size as usize - 1].into()), Ok("!".into())]);
            host.put(key, 1 << 30, pieces.boxed()).await.unwrap();
            assert_eq!(host.read(key, size - 1..size).await.unwrap(), Some("!".into()));
            assert_eq!(host.read(key, size - 1..size + 1).await.unwrap(), None);
        }
        assert_eq!(host.list("a", "a/1").map_ok(|it| it.key).try_collect::<Vec<_>>().await.unwrap(), ["a/2"]);
    }

    #[tokio::test]
    async fn unmounted_directory_is_not_an_empty_history() {
        let (_dir, host) = directory().await;
        let history = History::new(host.clone(), Secrets::UNENCRYPTED, &"app".parse().unwrap());
        history.probe().await.unwrap();
        assert_eq!(history.head().await.unwrap(), None);
        host.delete(MARK).await.unwrap();
        assert!(history.head().await.unwrap_err().to_string().contains("check that it is mounted"));
    }
}
