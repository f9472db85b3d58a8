//! One cluster shared by the test functions of a file that do not disturb its nodes.

use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::cluster::Cluster;

/// A cluster that starts on first use and stops when the last test function drops it.
pub struct Shared {
    start: Start,
    running: Mutex<Weak<Cluster>>,
    exclusive: Mutex<()>,
}

/// How to start the cluster.
enum Start {
    /// Numbers of executors and of storage-only nodes.
    Nodes(u32, u32),
    By(fn() -> Cluster),
}

/// Exclusive access to the shared cluster.
pub struct Alone<'a> {
    cluster: Arc<Cluster>,
    _guard: MutexGuard<'a, ()>,
}

impl Deref for Alone<'_> {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Shared {
    /// Describes a cluster of `nodes` executors and `storage` storage-only nodes, without starting it.
    pub const fn new(nodes: u32, storage: u32) -> Self {
        Self { start: Start::Nodes(nodes, storage), running: Mutex::new(Weak::new()), exclusive: Mutex::new(()) }
    }

    /// Describes a cluster that `start` creates, without starting it.
    pub const fn by(start: fn() -> Cluster) -> Self {
        Self { start: Start::By(start), running: Mutex::new(Weak::new()), exclusive: Mutex::new(()) }
    }

    /// Returns the cluster, and starts it if it is not running.
    pub fn get(&self) -> Arc<Cluster> {
        let mut running = self.running.lock().unwrap_or_else(PoisonError::into_inner);
        running.upgrade().unwrap_or_else(|| {
            let started = Arc::new(match self.start {
                Start::Nodes(nodes, storage) => Cluster::start(nodes, storage),
                Start::By(start) => start(),
            });
            *running = Arc::downgrade(&started);
            started
        })
    }

    /// Returns the cluster for exclusive use. This excludes only other callers of this method, so all tests that
    /// share the cluster must use it.
    pub fn alone(&self) -> Alone<'_> {
        // Take the reference before the lock, so that the cluster keeps running while tests wait.
        let cluster = self.get();
        Alone { cluster, _guard: self.exclusive.lock().unwrap_or_else(PoisonError::into_inner) }
    }
}
