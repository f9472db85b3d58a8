//! The back-off for objects that still need work after an attempt.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::context::PASS_INTERVAL;
use crate::objects::Metadata;

/// Longest time between two attempts for an unchanged object.
const DELAY_MAX: Duration = Duration::from_secs(30);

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

    /// Forgets the objects that no longer need work, and waits for the next pass.
    pub(super) async fn end_pass(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}
