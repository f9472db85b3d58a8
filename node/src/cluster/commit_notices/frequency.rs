//! Counts the recent events of each key, such as the patches of a name.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// Maximum number of keys that are counted in one second.
const KEYS_MAX: usize = 4096;
/// Weight of a frequent event. A key near the threshold thus stays frequent.
const FREQUENT_WEIGHT: usize = 4;

/// The events of the current second and of the one before.
#[derive(Debug)]
pub(super) struct Frequency<K>(Mutex<Counts<K>>);

#[derive(Debug)]
struct Counts<K> {
    second: u64,
    current: BTreeMap<K, usize>,
    previous: BTreeMap<K, usize>,
}

impl<K> Default for Frequency<K> {
    fn default() -> Self {
        Self(Mutex::new(Counts { second: 0, current: BTreeMap::new(), previous: BTreeMap::new() }))
    }
}

impl<K: Ord> Frequency<K> {
    /// Counts an event. Returns whether the key has `min` earlier ones in those two seconds.
    pub(super) fn is_frequent(&self, key: K, min: usize, now: Duration) -> bool {
        let Counts { second, current, previous } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for _ in (*second..now.as_secs()).take(2) {
            *previous = std::mem::take(current);
            *second = now.as_secs();
        }
        let is_frequent = previous.get(&key).into_iter().chain(current.get(&key)).sum::<usize>() >= min;
        if current.len() < KEYS_MAX || current.contains_key(&key) {
            *current.entry(key).or_default() += if is_frequent { FREQUENT_WEIGHT } else { 1 };
        }
        is_frequent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_stays_frequent_at_a_lower_rate_until_it_rests() {
        let frequency = Frequency::default();
        let events = [("a", 5), ("a", 5), ("b", 5), ("a", 6), ("a", 7), ("a", 9)];
        let found = events.map(|(key, at)| frequency.is_frequent(key, 2, Duration::from_secs(at)));
        assert_eq!(found, [false, false, false, true, true, false]);
    }
}
