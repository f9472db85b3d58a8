//! The newest event for each subject and reason, and when to send it. There is no IO here.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::{Event, REPEAT_AFTER, Subject};

/// Maximum number of unsent and recent events. Further ones are dropped.
const ENTRIES_MAX: usize = 4096;
/// Shortest time between two attempts for one subject and reason.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(10);
/// Age at which an unsent event is dropped. Kubernetes keeps events for as long.
const UNSENT_AGE_MAX: Duration = Duration::from_secs(3600);

struct Entry {
    event: Event,
    reported: Instant,
    due: Instant,
    is_sent: bool,
}

#[derive(Default)]
pub(super) struct Outbox {
    entries: BTreeMap<(Subject, &'static str), Entry>,
}

impl Outbox {
    /// Queues an event. Returns `false` if it repeats a recent one, or the outbox is full.
    pub(super) fn add(&mut self, subject: &Subject, event: &Event, now: Instant) -> bool {
        let key = (subject.clone(), event.reason);
        let due = match self.entries.get(&key) {
            Some(entry) if entry.event == *event && now < entry.reported + REPEAT_AFTER => return false,
            Some(entry) => entry.due,
            None if self.entries.len() >= ENTRIES_MAX => return false,
            None => now,
        };
        self.entries.insert(key, Entry { event: event.clone(), reported: now, due, is_sent: false });
        true
    }

    /// Returns the event that has been due longest, with the time of its report. It stays until it is marked as sent.
    pub(super) fn next(&mut self, now: Instant) -> Option<(Subject, Event, Instant)> {
        self.entries
            .retain(|_, entry| now < entry.reported + if entry.is_sent { REPEAT_AFTER } else { UNSENT_AGE_MAX });
        let due = self.entries.iter_mut().filter(|(_, entry)| !entry.is_sent && entry.due <= now);
        let ((subject, _), entry) = due.min_by_key(|(_, entry)| entry.due)?;
        entry.due = now + ATTEMPT_INTERVAL;
        Some((subject.clone(), entry.event.clone(), entry.reported))
    }

    pub(super) fn mark_sent(&mut self, subject: &Subject, event: &Event) {
        if let Some(entry) = self.entries.get_mut(&(subject.clone(), event.reason)) {
            entry.is_sent = entry.event == *event;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_are_dropped_and_the_newest_message_is_retried_until_it_is_sent() {
        let subject = Subject::Segment("db".into());
        let start = Instant::now();
        let mut outbox = Outbox::default();
        // The second, the reported message, the attempted message, and whether the attempt succeeds.
        for (second, reported, attempted, succeeds) in [
            (0, Some("a"), Some("a"), true),
            (59, Some("a"), None, true),
            (60, Some("a"), Some("a"), true),
            (61, Some("b"), None, true),
            (62, Some("c"), None, true),
            (70, None, Some("c"), false),
            (600, None, Some("c"), true),
            (700, None, None, true),
        ] {
            let now = start + Duration::from_secs(second);
            if let Some(message) = reported {
                outbox.add(&subject, &Event::warning("SaveFailed", message), now);
            }
            let next = outbox.next(now).map(|(_, event, _)| event);
            assert_eq!(next.as_ref().map(|event| event.message.as_str()), attempted, "at {second} s");
            if let Some(event) = next.filter(|_| succeeds) {
                outbox.mark_sent(&subject, &event);
            }
        }
    }

    #[test]
    fn unsent_events_are_bounded_in_number_and_age() {
        let now = Instant::now();
        let event = Event::normal("Waiting", "");
        let mut outbox = Outbox::default();
        let added = (0..=ENTRIES_MAX).filter(|index| outbox.add(&Subject::Segment(index.to_string()), &event, now));
        assert_eq!(added.count(), ENTRIES_MAX);
        assert!(outbox.next(now + UNSENT_AGE_MAX).is_none() && outbox.entries.is_empty());
    }
}
