//! Judges from its heartbeats whether a kubelet is alive, without IO and without comparing the clocks of two hosts.

use std::time::{Duration, Instant};

use crate::objects::HeartbeatSpec;

/// Number of heartbeats that a kubelet sends within the duration of its Lease, by default 40 s.
const HEARTBEATS_PER_LEASE: u32 = 4;
/// Time by which a heartbeat may be late.
const LATENESS_MAX: Duration = Duration::from_secs(2);
/// Longest time between two readings that count as consecutive. The API server may have been down in a longer gap.
const GAP_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kubelet {
    Alive,
    /// It has missed a heartbeat while the API server was reachable.
    Silent,
}

/// Consecutive readings of one kubelet's Lease.
#[derive(Default)]
pub(super) struct Readings(Option<Series>);

struct Series {
    renew_time: Option<String>,
    first: Instant,
    changed: Instant,
    last: Instant,
}

impl Readings {
    /// Closes the gap up to a time at which the API server was only busy. It gives heartbeats a priority of their own.
    pub(super) fn bridge(&mut self, throttled_until: Option<Instant>) {
        if let Some((series, until)) = self.0.as_mut().zip(throttled_until) {
            series.last = series.last.max(until);
        }
    }

    /// Adds a reading. Returns `None` until the readings span one interval between heartbeats.
    pub(super) fn add(&mut self, heartbeat: HeartbeatSpec, now: Instant) -> Option<Kubelet> {
        self.0.take_if(|series| now - series.last > GAP_MAX);
        let series = self.0.get_or_insert(Series { renew_time: None, first: now, changed: now, last: now });
        series.last = now;
        if series.renew_time != heartbeat.renew_time {
            series.renew_time = heartbeat.renew_time;
            series.changed = now;
        }
        let limit =
            Duration::from_secs(heartbeat.lease_duration_seconds.into()) / HEARTBEATS_PER_LEASE + LATENESS_MAX;
        let kubelet = if now - series.changed >= limit { Kubelet::Silent } else { Kubelet::Alive };
        (now - series.first >= limit).then_some(kubelet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn throttling_does_not_restart_the_readings() {
        let start = Instant::now();
        let heartbeat = HeartbeatSpec { lease_duration_seconds: 40, renew_time: None };
        let mut readings = Readings::default();
        readings.add(heartbeat.clone(), start);
        readings.bridge(Some(start + Duration::from_secs(11)));
        assert_eq!(readings.add(heartbeat, start + Duration::from_secs(12)), Some(Kubelet::Silent));
    }

    #[test]
    fn kubelet_is_silent_only_after_consecutive_readings_without_a_heartbeat() {
        let start = Instant::now();
        let mut readings = Readings::default();
        for (seconds, renew_time, expected) in [
            (0..5, "a", None),
            (5..12, "b", None),
            (12..17, "b", Some(Kubelet::Alive)),
            (17..20, "b", Some(Kubelet::Silent)),
            (20..22, "c", Some(Kubelet::Alive)),
            (100..112, "c", None),
            (112..113, "c", Some(Kubelet::Silent)),
        ] {
            for second in seconds {
                let heartbeat = HeartbeatSpec { lease_duration_seconds: 40, renew_time: Some(renew_time.into()) };
                assert_eq!(readings.add(heartbeat, start + Duration::from_secs(second)), expected, "at {second} s");
            }
        }
    }
}
