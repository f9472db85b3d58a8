//! Host name resolution with a fallback to the last result.
//!
//! If the first DNS server is down, a lookup occupies a thread for seconds, which is longer than Raft's time-out for
//! a whole message. Each name therefore has at most one lookup in progress, in a task that outlives its callers.
//! While a lookup is slow, callers use the previous result. If that address now belongs to another machine, the
//! handshake detects it.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::future::{BoxFuture, FutureExt, Shared};

/// Time to wait for a lookup before falling back to the previous result.
const FALLBACK_DELAY: Duration = Duration::from_millis(50);
/// Maximum number of cached names, which exceeds the number of nodes in a cluster.
const NAMES_MAX: usize = 4096;

type Addresses = Arc<[SocketAddr]>;
type Answer = Result<Addresses, (io::ErrorKind, String)>;

/// Cached and pending lookups, by `HOST:PORT`.
#[derive(Clone)]
pub(super) struct Names {
    known: Arc<Mutex<BTreeMap<String, Name>>>,
    resolve: fn(String) -> BoxFuture<'static, io::Result<Addresses>>,
}

#[derive(Default)]
struct Name {
    last: Option<Addresses>,
    next: Option<Shared<BoxFuture<'static, Answer>>>,
}

impl Default for Names {
    fn default() -> Self {
        let resolve = |name: String| async move { Ok(tokio::net::lookup_host(name).await?.collect()) }.boxed();
        Self { known: Arc::default(), resolve }
    }
}

impl Names {
    /// Resolves `HOST:PORT`.
    pub(super) async fn look_up(&self, name: &str) -> io::Result<Addresses> {
        if let Ok(address) = name.parse::<SocketAddr>() {
            return Ok([address].into());
        }
        let (last, next) = self.begin(name);
        let answer = match last {
            None => next.await,
            Some(last) => match tokio::time::timeout(FALLBACK_DELAY, next).await {
                Ok(Ok(addresses)) => Ok(addresses),
                Ok(Err(_)) | Err(_) => Ok(last),
            },
        };
        answer.map_err(|(kind, text)| io::Error::new(kind, text))
    }

    /// Returns the previous result and the pending lookup, starting one if necessary.
    fn begin(&self, name: &str) -> (Option<Addresses>, Shared<BoxFuture<'static, Answer>>) {
        let mut known = self.lock();
        if known.len() >= NAMES_MAX && !known.contains_key(name) {
            known.pop_first();
        }
        let entry = known.entry(name.to_owned()).or_default();
        if let Some(next) = &entry.next {
            return (entry.last.clone(), next.clone());
        }
        let (names, name) = (self.clone(), name.to_owned());
        let next = async move {
            let answer = (names.resolve)(name.clone()).await.map_err(|error| (error.kind(), error.to_string()));
            if let Some(entry) = names.lock().get_mut(&name) {
                entry.next = None;
                entry.last = answer.as_ref().ok().cloned().or(entry.last.take());
            }
            answer
        };
        let next = next.boxed().shared();
        entry.next = Some(next.clone());
        tokio::spawn(next.clone());
        (entry.last.clone(), next)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Name>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};

    use super::*;

    /// Number of lookups. The first is slow, and later ones never finish.
    static LOOKUPS: AtomicU16 = AtomicU16::new(0);

    fn resolve(_: String) -> BoxFuture<'static, io::Result<Addresses>> {
        async {
            if LOOKUPS.fetch_add(1, Ordering::Relaxed) > 0 {
                std::future::pending::<()>().await;
            }
            tokio::time::sleep(FALLBACK_DELAY * 100).await;
            Ok([SocketAddr::from(([10, 0, 0, 1], 7420))].into())
        }
        .boxed()
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookup_outlives_its_caller_and_serves_as_the_fallback() {
        let names = Names { resolve, ..Names::default() };
        let given_up = tokio::time::timeout(FALLBACK_DELAY, names.look_up("host:7420")).await;
        assert!(given_up.is_err());
        let found = names.look_up("host:7420").await.unwrap();
        assert_eq!((found.as_ref(), LOOKUPS.load(Ordering::Relaxed)), ([([10, 0, 0, 1], 7420).into()].as_slice(), 1));
        for _ in 0..3 {
            assert_eq!(names.look_up("host:7420").await.unwrap(), found);
        }
        assert_eq!(LOOKUPS.load(Ordering::Relaxed), 2, "only one lookup is pending");
    }

    #[tokio::test]
    async fn ip_address_skips_the_lookup_and_an_invalid_port_fails() {
        let names = Names::default();
        assert_eq!(names.look_up("[::1]:80").await.unwrap().as_ref(), ["[::1]:80".parse().unwrap()]);
        assert!(names.look_up("127.0.0.1:port").await.is_err());
        assert!(names.lock().values().all(|name| name.last.is_none()));
    }
}
