//! Fair shares: a limit for each holder within a larger limit, so that one holder cannot use up all of it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A separate number of permits for each holder. A holder without permits takes no memory for long.
#[derive(Debug)]
pub struct Shares<K> {
    each: usize,
    holders: Mutex<BTreeMap<K, Weak<Semaphore>>>,
}

impl<K: Ord> Shares<K> {
    /// Creates shares of `each` permits, and of at least one.
    pub fn new(each: usize) -> Self {
        Self { each: each.max(1), holders: Mutex::default() }
    }

    /// Returns the number of permits of each holder.
    pub fn each(&self) -> usize {
        self.each
    }

    /// Takes one of the holder's permits. `None` if all are in use.
    pub fn try_acquire(&self, holder: K) -> Option<OwnedSemaphorePermit> {
        self.of(holder).try_acquire_owned().ok()
    }

    /// Waits for one of the holder's permits.
    pub async fn acquire(&self, holder: K) -> Option<OwnedSemaphorePermit> {
        self.of(holder).acquire_owned().await.ok()
    }

    fn of(&self, holder: K) -> Arc<Semaphore> {
        let mut holders = self.holders.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(permits) = holders.get(&holder).and_then(Weak::upgrade) {
            return permits;
        }
        holders.retain(|_, permits| permits.strong_count() > 0);
        let permits = Arc::new(Semaphore::new(self.each));
        holders.insert(holder, Arc::downgrade(&permits));
        permits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_at_its_limit_does_not_affect_another() {
        let shares = Shares::new(2);
        let held = [shares.try_acquire("a").unwrap(), shares.try_acquire("a").unwrap()];
        assert!(shares.try_acquire("a").is_none());
        assert!(shares.try_acquire("b").is_some());
        drop(held);
        let _again = shares.try_acquire("a").unwrap();
        assert_eq!(shares.holders.lock().unwrap().len(), 1, "holders without permits are forgotten");
    }
}
