//! The agent's lines about long transfers, for a log. A terminal gets a bar where the agent waits for one.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client_agent::machine::Topic;
use cairn_client_protocol::api::history::{HistoryStatus, Uploading};
use cairn_client_requests::progress::{Observer, Step};
use cairn_client_terminal::progress::ProgressLine;
use cairn_store::segment::Version;
use tokio::time::{Instant, sleep};

use crate::note::Notes;

/// Time before the first line about a transfer. Each further line waits twice as long, up to the maximum.
const INTERVAL_FIRST: Duration = Duration::from_secs(10);
const INTERVAL_MAX: Duration = Duration::from_secs(600);
/// Size below which an upload gets no line, in bytes. It takes long only during an outage, which is reported anyway.
const BYTES_MIN: u64 = 1 << 20;

/// Turns the statuses of a running agent's history into lines.
pub(super) struct UploadLog {
    /// Whether the bucket is known to have a version.
    has_version: bool,
    current: Option<Watched>,
}

struct Watched {
    upload: (Version, bool),
    next_line: Instant,
    interval: Duration,
}

impl UploadLog {
    pub(super) fn new(has_version: bool) -> Self {
        Self { has_version, current: None }
    }

    pub(super) fn lines(&mut self, status: &HistoryStatus, now: Instant) -> Vec<String> {
        let mut lines = Vec::new();
        let running = status.uploading.filter(|upload| upload.total >= BYTES_MIN);
        let id = running.map(|upload| (upload.version, upload.is_compaction));
        let ended = self.current.take_if(|watched| Some(watched.upload) != id);
        if !self.has_version && status.stored != Version::NONE {
            self.has_version = true;
            lines.push("the bucket has the first version: another machine can now continue from it".into());
        } else if let Some(Watched { upload: (version, false), interval, .. }) = ended
            && interval > INTERVAL_FIRST
            && version <= status.stored
        {
            lines.push(format!("the bucket has version {version}"));
        }
        if let Some((upload, id)) = running.zip(id) {
            let first = Watched { upload: id, next_line: now + INTERVAL_FIRST, interval: INTERVAL_FIRST };
            let watched = self.current.get_or_insert(first);
            if now >= watched.next_line {
                watched.interval = INTERVAL_MAX.min(watched.interval * 2);
                watched.next_line = now + watched.interval;
                lines.push(describe(upload));
            }
        }
        lines
    }
}

fn describe(Uploading { version, done, total, is_compaction }: Uploading) -> String {
    let what = if is_compaction { "a whole copy of version" } else { "version" };
    format!("uploading {what} {version}: {}", amounts(done, total))
}

fn amounts(done: u64, total: u64) -> String {
    format!("{} of {} MiB", done >> 20, total.div_ceil(1 << 20))
}

/// Awaits a transfer, and shows its progress as a bar, or in lines that begin with `what`.
pub(super) async fn showing<T>(
    notes: &Notes,
    what: &'static str,
    transfer: impl AsyncFnOnce(Option<Observer>) -> T,
) -> T {
    let bar = ProgressLine::labelled(what);
    if let Some(observer) = bar.observer() {
        return transfer(Some(observer)).await;
    }
    let last = Arc::new(Mutex::new(None::<Step>));
    let written = last.clone();
    let observer: Observer =
        Arc::new(move |step| *written.lock().unwrap_or_else(PoisonError::into_inner) = Some(step));
    let log = async {
        let mut interval = INTERVAL_FIRST;
        loop {
            sleep(interval).await;
            let step = last.lock().unwrap_or_else(PoisonError::into_inner).take();
            if let Some(Step { done, total, .. }) = step.filter(|step| step.total >= BYTES_MIN) {
                notes.say(Topic::Waiting, None, None, &format!("{what}: {}", amounts(done, total)));
                interval = INTERVAL_MAX.min(interval * 2);
            }
        }
    };
    tokio::select! {
        done = transfer(Some(observer)) => done,
        never = log => never,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_uploads_get_ever_rarer_lines_and_the_first_version_is_announced() {
        let begun = Instant::now();
        let mut log = UploadLog::new(false);
        let mut at = |second, stored, uploading: Option<(u64, u64)>| {
            let mut status: HistoryStatus = serde_json::from_str(
                r#"{"head":9,"is_claimed":true,"is_superseded":false,"lag":{"secs":0,"nanos":0}}"#,
            )
            .unwrap();
            status.stored = Version(stored);
            status.uploading = uploading.map(|(version, mebibytes)| Uploading {
                version: Version(version),
                done: mebibytes << 20,
                total: 20 << 20,
                is_compaction: false,
            });
            log.lines(&status, begun + Duration::from_secs(second)).join("; ")
        };
        assert_eq!(at(0, 0, Some((1, 0))), "");
        assert_eq!(at(10, 0, Some((1, 8))), "uploading version 1: 8 of 20 MiB");
        assert_eq!(at(29, 0, Some((1, 16))), "");
        assert_eq!(at(30, 0, Some((1, 16))), "uploading version 1: 16 of 20 MiB");
        assert!(at(31, 1, Some((5, 0))).starts_with("the bucket has the first version"));
        assert_eq!(at(32, 5, Some((6, 0))), "");
        assert_eq!(at(42, 5, Some((6, 8))), "uploading version 6: 8 of 20 MiB");
        assert_eq!(at(50, 6, None), "the bucket has version 6");
    }
}
