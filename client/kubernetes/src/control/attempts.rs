//! The back-off for objects that still need work after an attempt.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::{Duration, Instant};

use futures::stream::{FuturesUnordered, StreamExt};

use super::context::PASS_INTERVAL;
use crate::api::cache::Cache;
use crate::objects::{Metadata, Resource};

/// Longest time between two attempts for an unchanged object.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// Number of objects on which one loop works at a time.
const CONCURRENT_MAX: usize = 32;

/// An object's uid and version.
type Key = (String, String);

struct Times {
    first: Instant,
    next: Instant,
}

/// The objects that needed work in this pass and in the one before.
#[derive(Default)]
pub(super) struct Attempts {
    current: BTreeMap<Key, Times>,
    previous: BTreeMap<Key, Times>,
}

impl Attempts {
    /// Returns the time since the first attempt for this version of the object, or `None` if no attempt is due.
    pub(super) fn begin(&mut self, object: &Metadata) -> Option<Duration> {
        let now = Instant::now();
        let key = (object.uid.clone(), object.resource_version.clone());
        let known = self.previous.remove(&key).unwrap_or(Times { first: now, next: now });
        let times = self.current.entry(key).or_insert(known);
        if now < times.next {
            return None;
        }
        let waited = now - times.first;
        times.next = now + (waited / 2).min(DELAY_MAX);
        Some(waited)
    }

    /// Keeps the back-off of an object that gets no attempt in this pass.
    fn skip(&mut self, object: &Metadata) {
        self.current.extend(self.previous.remove_entry(&(object.uid.clone(), object.resource_version.clone())));
    }

    /// Forgets the objects that no longer need work, and waits for the next pass.
    pub(super) async fn end_pass(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// Repeats `work` for each object while it `is_pending`. A slow object does not hold up the others.
pub(super) async fn for_each<T: Resource>(cache: &Cache<T>, is_pending: fn(&T) -> bool, work: impl AsyncFn(&T)) -> ! {
    let attempt = async |object: T| {
        work(&object).await;
        object
    };
    let mut attempts = Attempts::default();
    let mut last = String::new();
    let mut busy = BTreeSet::new();
    let mut running = FuturesUnordered::new();
    loop {
        let objects = cache.objects().await;
        // Objects take turns, or those that keep failing slowly could have all slots.
        let (earlier, later): (Vec<_>, Vec<_>) = objects.values().partition(|object| object.metadata().uid <= last);
        for object in later.into_iter().chain(earlier).filter(|object| is_pending(object)) {
            let metadata = object.metadata();
            if busy.len() >= CONCURRENT_MAX || busy.contains(&metadata.uid) {
                attempts.skip(metadata);
            } else if attempts.begin(metadata).is_some() {
                last.clone_from(&metadata.uid);
                busy.insert(metadata.uid.clone());
                running.push(attempt(object.clone()));
            }
        }
        let finish = async {
            while let Some(object) = running.next().await {
                busy.remove(&object.metadata().uid);
            }
            pending().await
        };
        tokio::select! {
            () = attempts.end_pass() => {}
            never = finish => never,
        }
    }
}
