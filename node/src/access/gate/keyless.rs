//! The hosts that still make requests without a key. An operator waits for them before closing the cluster.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Time for which a host is remembered after its last request.
const REMEMBERED_FOR: Duration = Duration::from_secs(3600);
/// Maximum number of remembered hosts. The one with the oldest request is dropped first.
const HOSTS_MAX: usize = 256;

/// The time of each host's last request.
#[derive(Debug, Default)]
pub(super) struct Keyless(Mutex<BTreeMap<String, Duration>>);

impl Keyless {
    pub(super) fn record(&self, host: &str, now: Duration) {
        let mut hosts = self.lock();
        if let Some(last) = hosts.get_mut(host) {
            *last = now;
            return;
        }
        hosts.insert(host.to_owned(), now);
        if hosts.len() > HOSTS_MAX
            && let Some(oldest) = hosts.iter().min_by_key(|(_, last)| **last).map(|(host, _)| host.clone())
        {
            hosts.remove(&oldest);
        }
    }

    /// Returns each host with the time since its last request.
    pub(super) fn recent(&self, now: Duration) -> Vec<(String, Duration)> {
        let hosts = self.lock();
        let ages = hosts.iter().map(|(host, last)| (host.clone(), now.saturating_sub(*last)));
        ages.filter(|(_, age)| *age < REMEMBERED_FOR).collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Duration>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_bounded_in_number_and_age() {
        let (keyless, seconds) = (Keyless::default(), Duration::from_secs);
        (0..300).for_each(|number| keyless.record(&format!("h{number}"), seconds(number)));
        assert_eq!(keyless.recent(seconds(300)).len(), HOSTS_MAX);
        assert_eq!(keyless.recent(seconds(298) + REMEMBERED_FOR), [("h299".into(), REMEMBERED_FOR - seconds(1))]);
    }
}
