//! Progress bars for long operations on a terminal.

use std::io::IsTerminal;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client_requests::progress::{Observer, Phase, Step};
use indicatif::{HumanBytes, HumanDuration, ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

/// Delay before a bar appears, so that short operations show none.
const QUIET: Duration = Duration::from_secs(1);
/// Shortest time over which a rate is measured.
const RATE_WINDOW_MIN: Duration = Duration::from_millis(500);

/// A progress bar that appears `QUIET` after the first report, and is cleared when dropped.
#[derive(Default)]
pub struct ProgressLine {
    transfer: Arc<Mutex<Option<TransferState>>>,
    label: Option<&'static str>,
}

impl ProgressLine {
    /// Returns a bar that has this label in place of its phase.
    pub fn labelled(label: &'static str) -> Self {
        Self { transfer: Arc::default(), label: Some(label) }
    }

    /// Returns the observer to pass to the client, or `None` if stderr is not a terminal.
    pub fn observer(&self) -> Option<Observer> {
        if !std::io::stderr().is_terminal() {
            return None;
        }
        let transfer = Arc::clone(&self.transfer);
        let label = self.label;
        Some(Arc::new(move |step: Step| {
            if (step.total, step.done) != (0, 0) {
                let (mut transfer, now) = (transfer.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
                transfer.get_or_insert_with(|| TransferState::new(step, now)).show(step, label, now);
            }
        }))
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.transfer.lock().unwrap_or_else(PoisonError::into_inner).take();
    }
}

/// The state of a transfer that has reported progress.
struct TransferState {
    visible_from: Instant,
    /// The first report of the current phase and its time. The rate is the average since then.
    first: (Step, Instant),
    bar: Option<ProgressBar>,
}

impl TransferState {
    fn new(step: Step, now: Instant) -> Self {
        Self { visible_from: now + QUIET, first: (step, now), bar: None }
    }

    fn show(&mut self, step: Step, label: Option<&'static str>, now: Instant) {
        let (first, _) = self.first;
        if (step.phase, step.total > 0) != (first.phase, first.total > 0) || step.done < first.done {
            self.first = (step, now);
            self.bar = None;
        }
        if now < self.visible_from {
            return;
        }
        let (first, since) = self.first;
        let estimate = estimate(first, step, now - since);
        // The count can exceed the total, because the bytes are sent again when a target is replaced.
        let done = if step.total > 0 { step.done.min(step.total) } else { step.done };
        // A new bar gets all its figures before it is first drawn.
        let bar =
            self.bar.get_or_insert_with(|| new_bar(step, label).with_position(done).with_message(estimate.clone()));
        bar.set_length(step.total);
        bar.set_position(done);
        bar.set_message(estimate);
    }
}

/// Formats the rate between two reports that are `elapsed` apart, and the time left if the total is known. Shows
/// dashes until bytes have moved and [`RATE_WINDOW_MIN`] has passed.
fn estimate(first: Step, step: Step, elapsed: Duration) -> String {
    let moved = step.done.saturating_sub(first.done);
    let rate = (moved > 0 && elapsed >= RATE_WINDOW_MIN).then(|| moved as f64 / elapsed.as_secs_f64());
    let speed = rate.map_or_else(|| "-- B".into(), |rate| HumanBytes(rate as u64).to_string());
    if step.total == 0 {
        return format!("{speed}/s");
    }
    let left =
        rate.and_then(|rate| Duration::try_from_secs_f64(step.total.saturating_sub(step.done) as f64 / rate).ok());
    format!("{speed}/s, {} left", left.map_or_else(|| "--".into(), |left| format!("{:#}", HumanDuration(left))))
}

/// Returns a callback that shows a count out of `total` on a terminal, after `QUIET`. Dropping it clears the bar.
pub fn counted(what: &'static str, total: u64) -> impl Fn(u64) {
    let template = "{msg} [{bar:24}] {human_pos} of {human_len}, {eta} left";
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    let bar = ProgressBar::with_draw_target(Some(total), ProgressDrawTarget::hidden())
        .with_style(style)
        .with_message(what)
        .with_finish(ProgressFinish::AndClear);
    let start = Instant::now();
    move |done| {
        if bar.is_hidden() && start.elapsed() >= QUIET {
            // The bar stays hidden if stderr is not a terminal.
            bar.set_draw_target(ProgressDrawTarget::stderr());
        }
        bar.set_position(done);
    }
}

/// Returns a bar for the phase of `step`. Dropping the bar clears it.
fn new_bar(step: Step, label: Option<&'static str>) -> ProgressBar {
    let what = label.unwrap_or(match step.phase {
        Phase::Spooling => "reading",
        Phase::Sending => "sending",
        Phase::Delivering => "writing",
    });
    // The templates use no colours, so `NO_COLOR` needs no handling.
    let template = match step.total {
        0 => "{prefix} {bytes}, {msg}",
        _ => "{prefix} [{bar:16}] {bytes} of {total_bytes}, {msg}",
    };
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(step.total).with_style(style).with_prefix(what).with_finish(ProgressFinish::AndClear)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn estimate_counts_only_bytes_that_moved_during_a_measurable_time() {
        let step = |mebibytes: u64| Step { phase: Phase::Sending, done: mebibytes << 20, total: 100 << 20 };
        let second = Duration::from_secs(1);
        assert_eq!(estimate(step(40), step(50), second), "10.00 MiB/s, 5s left");
        assert_eq!(estimate(step(40), step(40), second), "-- B/s, -- left");
        assert_eq!(estimate(step(0), step(50), Duration::from_micros(10)), "-- B/s, -- left");
        assert_eq!(estimate(step(0), Step { total: 0, ..step(2) }, second), "2.00 MiB/s");
    }
}
