//! A collection in memory. It is listed once and then watched, so an idle cluster costs the API server almost nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use reqwest::{Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::watch;

use super::{Api, Error, OBJECTS_MAX, REQUEST_TIMEOUT, read_more, refusal};
use crate::objects::Resource;

/// Time after which the server ends a watch. The next one continues from the last version.
const WATCH_DURATION: Duration = Duration::from_secs(300);
const RETRY: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(15));

/// Objects by their uid.
type Objects<T> = Arc<BTreeMap<String, T>>;

/// One line of a watch.
#[derive(Deserialize)]
struct Change {
    r#type: String,
    object: Value,
}

pub(crate) struct Cache<T> {
    /// `None` until the first list has arrived.
    objects: watch::Sender<Option<Objects<T>>>,
    keep: fn(&T) -> bool,
}

impl<T: Resource> Cache<T> {
    /// Returns a cache of the objects that `keep` accepts.
    pub(crate) fn new(keep: fn(&T) -> bool) -> Self {
        Self { objects: watch::Sender::new(None), keep }
    }

    /// Returns the objects, which may be stale. Waits for the first list.
    pub(crate) async fn objects(&self) -> Objects<T> {
        let mut receiver = self.objects.subscribe();
        receiver.wait_for(Option::is_some).await.ok().and_then(|objects| objects.clone()).unwrap_or_default()
    }

    /// Works like [`Cache::objects`], but returns `None` instead of waiting.
    pub(crate) fn known(&self) -> Option<Objects<T>> {
        self.objects.borrow().clone()
    }

    /// Keeps the cache up to date.
    pub(crate) async fn follow(&self, api: &Api) -> ! {
        let mut version = String::new();
        let mut retry = RETRY;
        loop {
            match self.watch(api, &mut version).await {
                Ok(()) => retry.reset(),
                // The kind is a custom resource that is not installed.
                Err(error) if error.is_not_found() => version.clear(),
                Err(error) => tracing::warn!(collection = T::PLURAL, %error, "cannot watch"),
            }
            tokio::time::sleep(retry.next_delay()).await;
        }
    }

    /// Runs one watch from `version`, and advances it. An empty version means that a list is needed first.
    pub(super) async fn watch(&self, api: &Api, version: &mut String) -> Result<(), Error> {
        if version.is_empty() {
            let (objects, listed) = api.list("", &[], self.keep).await?;
            let objects = objects.into_iter().map(|object| (object.metadata().uid.clone(), object));
            self.objects.send_replace(Some(Arc::new(objects.collect())));
            *version = listed;
        }
        let ended = self.apply_changes(api, version).await;
        // The version is older than the server's history, or newer than a server that was restored from a backup.
        if ended.as_ref().is_err_and(|error| error.is(StatusCode::GONE) || error.is(StatusCode::GATEWAY_TIMEOUT)) {
            version.clear();
        }
        ended
    }

    async fn apply_changes(&self, api: &Api, version: &mut String) -> Result<(), Error> {
        let seconds = WATCH_DURATION.as_secs().to_string();
        let query = [
            ("watch", "true"),
            ("allowWatchBookmarks", "true"),
            ("timeoutSeconds", seconds.as_str()),
            ("resourceVersion", version.as_str()),
        ];
        let request = api.request::<T>(Method::GET, "", &[], &query).timeout(WATCH_DURATION + REQUEST_TIMEOUT);
        let mut response = api.send(request).await?;
        let mut buffer = Vec::new();
        while read_more(&mut response, &mut buffer).await? {
            while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                let change = serde_json::from_slice(buffer.drain(..=end).as_slice()).map_err(Error::failed)?;
                *version = self.apply(change)?;
            }
        }
        Ok(())
    }

    /// Applies one change, and returns its version.
    fn apply(&self, Change { r#type: kind, object }: Change) -> Result<String, Error> {
        if kind == "ERROR" {
            let code = object.get("code").and_then(|code| code.to_string().parse().ok());
            return Err(refusal(code.unwrap_or(StatusCode::GONE), &object));
        }
        let version = object.pointer("/metadata/resourceVersion").and_then(Value::as_str).unwrap_or_default().into();
        if kind == "BOOKMARK" {
            return Ok(version);
        }
        let object: T = serde_json::from_value(object).map_err(Error::failed)?;
        let uid = object.metadata().uid.clone();
        let mut count = 0;
        self.objects.send_modify(|objects| {
            let objects = Arc::make_mut(objects.get_or_insert_default());
            if kind != "DELETED" && (self.keep)(&object) {
                objects.insert(uid, object);
            } else {
                objects.remove(&uid);
            }
            count = objects.len();
        });
        if count > OBJECTS_MAX { Err(Error::exceeds(OBJECTS_MAX, T::PLURAL)) } else { Ok(version) }
    }
}
