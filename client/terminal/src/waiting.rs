//! Prints a notice while a command retries, or while no node replies. JSON output has no notice.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client_requests::connection::{Client, Contact};
use cairn_client_views::escaped;
use tokio::sync::Notify;

use crate::output::Output;

/// Delay before the notice of a wait for which there is no next step.
const QUIET: Duration = Duration::from_secs(2);
/// Interval between checks for a notice, while a request is pending.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum number of notices of one command.
const NOTICES_MAX: usize = 3;

/// The reason for a wait, and the user's next step.
#[derive(Debug)]
struct Notice {
    what: String,
    hint: Option<String>,
}

/// The current wait.
#[derive(Debug, Default)]
struct Now {
    /// The start of the wait. `None` if no request is pending.
    since: Option<Instant>,
    what: String,
    /// The last failure with a next step. A reply does not clear it, because each retry of a save gets a hello.
    urgent: Option<Notice>,
}

/// Reports why a command waits.
#[derive(Debug, Default)]
pub struct Waiting {
    now: Arc<Mutex<Now>>,
    /// Notified of each contact with a node.
    contacts: Arc<Notify>,
}

impl Waiting {
    /// Returns `client` with an observer that tracks its pending requests.
    pub fn on(&self, client: Client) -> Client {
        let now = Arc::clone(&self.now);
        let contacts = Arc::clone(&self.contacts);
        client.telling(Arc::new(move |contact| {
            let mut now = now.lock().unwrap_or_else(PoisonError::into_inner);
            contacts.notify_one();
            match contact {
                Contact::Answered => now.since = None,
                Contact::Failed(error) => {
                    now.what.clone_from(&error.message);
                    if error.retryable && error.hint.is_some() {
                        now.urgent = Some(Notice { what: error.message.clone(), hint: error.hint.clone() });
                    }
                }
                Contact::Asking(endpoint) => {
                    if now.since.is_none() {
                        now.since = Some(Instant::now());
                        now.what = format!("{endpoint} has not replied yet");
                    }
                }
            }
        }))
    }

    /// Prints each next step once, as soon as it is known. Never returns: the future is dropped when the command ends.
    /// `timeout` is the command's time-out, if it has one.
    pub async fn report(&self, timeout: Option<Duration>, output: &Output) -> ! {
        let end = timeout.map(humantime::format_duration);
        let end = end.map_or_else(String::new, |end| format!(" (gives up after {end}, see --timeout)"));
        let mut printed: Vec<Option<String>> = Vec::new();
        while output.has_notes() && printed.len() < NOTICES_MAX {
            if !self.is_waiting() {
                self.contacts.notified().await;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            let Some(Notice { what, hint }) = self.take_notice() else { continue };
            if printed.is_empty() || hint.is_some() && !printed.contains(&hint) {
                let step = hint.as_ref().map(|hint| format!("\nhint: {}", escaped(hint))).unwrap_or_default();
                output.note(format_args!("waiting: {}{end}{step}", escaped(&what)));
                printed.push(hint);
            }
        }
        std::future::pending().await
    }

    fn is_waiting(&self) -> bool {
        self.now.lock().unwrap_or_else(PoisonError::into_inner).since.is_some()
    }

    fn take_notice(&self) -> Option<Notice> {
        let mut now = self.now.lock().unwrap_or_else(PoisonError::into_inner);
        let is_long = now.since.is_some_and(|since| since.elapsed() >= QUIET);
        now.urgent.take().or_else(|| is_long.then(|| Notice { what: now.what.clone(), hint: None }))
    }
}
