//! A lock for each key, such as a name. Its holders take turns in order of arrival.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::OwnedMutexGuard;

type Locks<K> = Arc<Mutex<BTreeMap<K, Arc<tokio::sync::Mutex<()>>>>>;

/// The locks of the keys that are currently held or awaited.
#[derive(Debug)]
pub struct Turns<K>(Locks<K>);

/// The lock on one key. Released when dropped.
#[derive(Debug)]
pub struct Turn<K: Ord> {
    turns: Locks<K>,
    key: K,
    guard: Option<OwnedMutexGuard<()>>,
}

impl<K> Default for Turns<K> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<K: Ord + Clone> Turns<K> {
    /// Waits for the lock on `key`.
    pub async fn wait(&self, key: &K) -> Turn<K> {
        let mutex = {
            let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            turns.entry(key.clone()).or_default().clone()
        };
        // The turn exists before the wait, so that a cancelled wait also cleans up the map.
        let mut turn = Turn { turns: self.0.clone(), key: key.clone(), guard: None };
        turn.guard = Some(mutex.lock_owned().await);
        turn
    }
}

impl<K: Ord> Drop for Turn<K> {
    fn drop(&mut self) {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        self.guard = None;
        // Only the map still refers to the lock: no task holds or awaits it.
        if turns.get(&self.key).is_some_and(|mutex| Arc::strong_count(mutex) == 1) {
            turns.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use super::*;

    async fn is_ready<F: Future>(future: std::pin::Pin<&mut F>) -> bool {
        let mut future = future;
        poll_fn(|cx| Poll::Ready(future.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test]
    async fn second_lock_on_a_name_waits_for_the_first() {
        let (turns, a, b) = (Turns::default(), "a", "b");
        let first = turns.wait(&a).await;
        let mut second = pin!(turns.wait(&a));
        assert!(!is_ready(second.as_mut()).await, "the name is held");
        let other = turns.wait(&b).await;
        drop(first);
        let second = second.await;
        drop((second, other));
        assert!(turns.0.lock().unwrap().is_empty(), "released locks are removed from the map");
    }

    #[tokio::test]
    async fn cancelled_wait_leaves_no_entry() {
        let (turns, name) = (Turns::default(), "a");
        let first = turns.wait(&name).await;
        let mut second = Box::pin(turns.wait(&name));
        assert!(!is_ready(second.as_mut()).await, "the name is held");
        drop(first);
        drop(second);
        assert!(turns.0.lock().unwrap().is_empty());
    }
}
