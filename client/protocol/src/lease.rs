//! The holder's side of a lease (R5): its clock, and the deadlines for stopping work.
//!
//! The cluster measures a lease in log time, from when it applied the claim or renewal. The holder measures it from
//! before it sent the request, with a local clock that keeps running while the machine is suspended. The lease
//! therefore expires at the holder first, regardless of network delays.
//!
//! ```text
//! asked  renew               stop (SIGTERM)      kill        span
//!   |──────|──────────────────────|────────────────|───────────|──► others may own it
//!   0     1/6                    2/3             9/10          1
//! ```

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime, timerfd_create,
    timerfd_settime,
};
use serde::{Deserialize, Serialize};
use tokio::net::unix::pipe::Receiver;

/// A point in time, measured from the boot of this machine and including suspension (`CLOCK_BOOTTIME`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Moment(Duration);

impl Moment {
    /// Returns the current time.
    pub fn now() -> Self {
        let now = clock_gettime(ClockId::Boottime);
        let (seconds, nanos) = (u64::try_from(now.tv_sec), u32::try_from(now.tv_nsec));
        Self(Duration::new(seconds.unwrap_or(0), nanos.unwrap_or(0)))
    }

    /// Returns the moment at `since_boot`.
    #[doc(hidden)]
    pub fn at(since_boot: Duration) -> Self {
        Self(since_boot)
    }

    /// Returns the time since the machine booted.
    pub fn since_boot(self) -> Duration {
        self.0
    }

    /// Returns the moment `span` later. Saturates on overflow.
    pub fn after(self, span: Duration) -> Self {
        Self(self.0.saturating_add(span))
    }

    /// Returns the time until this moment, or zero if it has passed.
    pub fn left(self) -> Duration {
        self.0.saturating_sub(Self::now().0)
    }
}

/// The period of a lease, as measured by its holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Term {
    asked: Moment,
    span: Duration,
}

impl Term {
    /// Creates the term of a lease of duration `span` that was requested no earlier than `asked`.
    pub fn new(asked: Moment, span: Duration) -> Self {
        Self { asked, span }
    }

    /// Returns when to renew the lease.
    pub fn renew_at(&self) -> Moment {
        self.asked.after(self.span / RENEWALS)
    }

    /// Returns when to ask the work to stop if the lease has not been renewed.
    pub fn stop_at(&self) -> Moment {
        self.asked.after(self.span / 3 * 2)
    }

    /// Returns when to kill the work. This leaves a tenth of the lease, and at least 100 ms, for the kill to take
    /// effect.
    pub fn kill_at(&self) -> Moment {
        self.asked.after(self.span.saturating_sub((self.span / 10).max(KILL_MIN)))
    }

    /// Returns when another node may own the name if the lease has not been renewed.
    pub fn end(&self) -> Moment {
        self.asked.after(self.span)
    }

    /// Returns the total duration of the lease.
    pub fn span(&self) -> Duration {
        self.span
    }
}

/// Number of renewals per lease duration. This leaves half of the duration for the cluster to elect a new leader
/// before the work has to stop.
pub const RENEWALS: u32 = 6;
/// Minimum time reserved for killing the work (R5).
const KILL_MIN: Duration = Duration::from_millis(100);

/// A timer that fires at a [`Moment`].
#[derive(Debug)]
pub struct Alarm(Receiver);

impl Alarm {
    /// Creates an alarm that is not set. Must be called within a tokio runtime.
    ///
    /// # Errors
    /// No file descriptor is available.
    pub fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Boottime, flags)?;
        // A timerfd can be read like a pipe, which avoids tokio's unsafe API for arbitrary descriptors.
        Ok(Self(Receiver::from_file_unchecked(File::from(timer))?))
    }

    /// Sets the alarm to `at`, replacing any previous setting. It fires immediately if `at` has passed.
    ///
    /// # Errors
    /// The kernel rejected the time.
    pub fn set(&self, at: Moment) -> io::Result<()> {
        // Zero would disarm the timer.
        let at = at.0.max(Duration::from_nanos(1));
        let timespec = |span: Duration| Timespec {
            tv_sec: i64::try_from(span.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: span.subsec_nanos().into(),
        };
        let spec = Itimerspec { it_interval: timespec(Duration::ZERO), it_value: timespec(at) };
        timerfd_settime(self.0.as_fd(), TimerfdTimerFlags::ABSTIME, &spec)?;
        Ok(())
    }

    /// Waits until the alarm fires. The future can be dropped at any point.
    ///
    /// # Errors
    /// The runtime is shutting down.
    pub async fn ring(&self) -> io::Result<()> {
        loop {
            self.0.readable().await?;
            match self.0.try_read(&mut [0; 8]) {
                Ok(_) => return Ok(()),
                // The alarm was set again in the meantime.
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn work_is_killed_before_the_lease_expires(asked in 0_u64..1 << 40, millis in 1000_u64..3_600_000) {
            let (asked, span) = (Moment(Duration::from_millis(asked)), Duration::from_millis(millis));
            let term = Term::new(asked, span);
            prop_assert!(asked < term.renew_at());
            prop_assert!(term.renew_at() < term.stop_at());
            prop_assert!(term.stop_at() < term.kill_at());
            prop_assert!(term.kill_at().after(span / 10).0 <= asked.after(span).0 + Duration::from_nanos(1));
            prop_assert!(term.kill_at().after(KILL_MIN) <= asked.after(span));
        }
    }

    #[tokio::test]
    async fn an_alarm_rings_at_the_moment_that_was_set_last() {
        let (alarm, start) = (Alarm::new().unwrap(), Moment::now());
        alarm.set(start.after(Duration::from_secs(3600))).unwrap();
        alarm.set(start.after(Duration::from_millis(30))).unwrap();
        alarm.ring().await.unwrap();
        assert!(Moment::now() >= start.after(Duration::from_millis(30)));
        alarm.set(start).unwrap();
        alarm.ring().await.unwrap();
    }
}
