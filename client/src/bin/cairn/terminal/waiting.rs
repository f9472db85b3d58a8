//! Prints a notice while no node replies. JSON output has no notice.

use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use cairn_client::connection::{Client, Contact};

use crate::terminal::output::Output;

/// Delay before the notice is printed.
const QUIET: Duration = Duration::from_secs(2);
/// Interval between checks of whether [`QUIET`] has elapsed.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The current wait. `since` is `None` if no request is pending.
#[derive(Debug, Default)]
struct Now {
    since: Option<Instant>,
    what: String,
}

/// Reports a long wait for a reply, once.
#[derive(Debug, Default)]
pub(crate) struct Waiting(Arc<Mutex<Now>>);

impl Waiting {
    /// Returns `client` with an observer that tracks its pending requests.
    pub(crate) fn on(&self, client: Client) -> Client {
        let now = Arc::clone(&self.0);
        client.telling(Arc::new(move |contact| {
            let mut now = now.lock().unwrap_or_else(PoisonError::into_inner);
            match contact {
                Contact::Answered => *now = Now::default(),
                Contact::Failed(error) => now.what.clone_from(&error.message),
                Contact::Asking(endpoint) => {
                    if now.since.is_none() {
                        *now = Now { since: Some(Instant::now()), what: format!("{endpoint} has not replied yet") };
                    }
                }
            }
        }))
    }

    /// Prints the notice once a wait has lasted [`QUIET`]. Never returns: the future is dropped when the command
    /// ends. `timeout` is the command's time-out, if it has one.
    pub(crate) async fn report(&self, timeout: Option<Duration>, output: &Output) -> Infallible {
        let what = loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let now = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if now.since.is_some_and(|since| since.elapsed() >= QUIET) {
                break now.what.clone();
            }
        };
        let end = timeout.map(humantime::format_duration);
        let end = end.map_or_else(String::new, |end| format!(" (gives up after {end}, see --timeout)"));
        output.note(format_args!("waiting: {what}{end}"));
        std::future::pending().await
    }
}
