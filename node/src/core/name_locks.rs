//! Per-name locks: saves of the same name run one at a time, in order of arrival.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use cairn_store::name::Name;
use tokio::sync::OwnedMutexGuard;

/// The locks of the names that are currently held or awaited.
#[derive(Debug, Default)]
pub struct Turns(Arc<Mutex<BTreeMap<Name, Arc<tokio::sync::Mutex<()>>>>>);

/// The lock on one name. Released when dropped.
#[derive(Debug)]
pub struct Turn {
    turns: Arc<Mutex<BTreeMap<Name, Arc<tokio::sync::Mutex<()>>>>>,
    name: Name,
    guard: Option<OwnedMutexGuard<()>>,
}

impl Turns {
    /// Waits for the lock on `name`.
    pub async fn wait(&self, name: &Name) -> Turn {
        let mutex = {
            let mut turns = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            turns.entry(name.clone()).or_default().clone()
        };
        // The turn exists before the wait, so that a cancelled wait also cleans up the map.
        let mut turn = Turn { turns: self.0.clone(), name: name.clone(), guard: None };
        turn.guard = Some(mutex.lock_owned().await);
        turn
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        self.guard = None;
        // Only the map still refers to the lock: no task holds or awaits it.
        if turns.get(&self.name).is_some_and(|mutex| Arc::strong_count(mutex) == 1) {
            turns.remove(&self.name);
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
        let (turns, a, b) = (Turns::default(), "a".parse().unwrap(), "b".parse().unwrap());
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
        let (turns, name) = (Turns::default(), "a".parse().unwrap());
        let first = turns.wait(&name).await;
        let mut second = Box::pin(turns.wait(&name));
        assert!(!is_ready(second.as_mut()).await, "the name is held");
        drop(first);
        drop(second);
        assert!(turns.0.lock().unwrap().is_empty());
    }
}
