//! Keeps frequent events out of a log: a name that is saved every second would add several lines each time.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Number of times that an event is logged in one period.
const LOGGED_MAX: u64 = 16;
/// Maximum number of different events that are counted. Further ones are always logged.
const EVENTS_MAX: usize = 4096;

/// The events of the current period, with their counts.
#[derive(Debug, Default)]
pub struct Repeats(Mutex<BTreeMap<String, Count>>);

#[derive(Debug, Default)]
struct Count {
    seen: u64,
    omitted: u64,
    /// Whether the event exceeded the limit in the last period. It is then only counted.
    is_frequent: bool,
}

impl Repeats {
    /// Counts an event, and returns whether to log it.
    pub fn admit(&self, event: String) -> bool {
        let mut events = self.lock();
        if events.len() >= EVENTS_MAX && !events.contains_key(&event) {
            return true;
        }
        let count = events.entry(event).or_default();
        count.seen += 1;
        let is_omitted = count.is_frequent || count.seen > LOGGED_MAX;
        count.omitted += u64::from(is_omitted);
        !is_omitted
    }

    /// Starts the next period. Returns each event that was omitted in the last one, and how often.
    pub fn end_period(&self) -> Vec<(String, u64)> {
        let mut events = self.lock();
        let ended = std::mem::take(&mut *events);
        let frequent = ended.iter().filter(|(_, count)| count.seen > LOGGED_MAX);
        events.extend(frequent.map(|(event, _)| (event.clone(), Count { is_frequent: true, ..Count::default() })));
        ended
            .into_iter()
            .filter(|(_, count)| count.omitted > 0)
            .map(|(event, count)| (event, count.omitted))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Count>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Logs a message about a name or segment at the level `info`, or at `debug` if it is frequent.
macro_rules! routine {
    ($cluster:expr, $subject:expr, $message:literal, $($fields:tt)+) => {
        if $cluster.log_repeats.admit(format!("{}: {}", $subject, $message)) {
            tracing::info!($($fields)+, $message)
        } else {
            tracing::debug!($($fields)+, $message)
        }
    };
}
pub(crate) use routine;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_event_is_only_counted_until_it_becomes_rare() {
        let repeats = Repeats::default();
        let logged = |event: &str, times| (0..times).filter(|_| repeats.admit(event.into())).count();
        assert_eq!((logged("often", 60), logged("seldom", 16)), (16, 16));
        assert_eq!(repeats.end_period(), [("often".into(), 44)]);
        assert_eq!((logged("often", 3), logged("seldom", 1)), (0, 1));
        assert_eq!(repeats.end_period(), [("often".into(), 3)]);
        assert_eq!(logged("often", 3), 3);
    }
}
