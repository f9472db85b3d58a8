//! The agent's messages: one line each on stderr, and the status for systemd. Standard output belongs to the command.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use cairn_client_agent::machine::{Note, Topic};
use cairn_client_terminal::output::Format;
use cairn_client_terminal::{standalone, streams};
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use sd_notify::NotifyState;
use serde::Serialize;

#[derive(Serialize)]
struct Line<'a> {
    at: String,
    event: Topic,
    name: &'a Name,
    epoch: Option<Epoch>,
    version: Option<Version>,
    message: &'a str,
}

/// Maximum number of queued lines. Further lines are dropped, so that a slow reader never blocks the agent.
const LINES_MAX: usize = 1024;
/// Maximum number of different causes reported for one wait.
const WAITS_MAX: usize = 16;
/// By default, at most one successful save, and one load of a standby, is reported in this interval.
const SAVES_EVERY: Duration = Duration::from_secs(3600);
/// Longest wait for queued lines to be written when the agent exits.
const END_MAX: Duration = Duration::from_secs(1);

/// The messages of one agent.
pub struct Notes {
    name: Name,
    format: Format,
    is_standalone: bool,
    lines: Option<SyncSender<String>>,
    /// Disconnects once the last line has been written.
    written: Mutex<Receiver<()>>,
    printed: Mutex<Printed>,
    /// Earliest time at which the next save is reported.
    next_save: Mutex<Option<Instant>>,
    /// The same for a load that follows another.
    next_load: Mutex<Option<Instant>>,
}

impl Notes {
    /// Starts the thread that prints the messages about `name`.
    pub fn new(name: Name, format: Format) -> Self {
        let (lines, queue) = sync_channel::<String>(LINES_MAX);
        let (writing, written) = sync_channel::<()>(0);
        std::thread::spawn(move || {
            let _writing = writing;
            for line in queue {
                // A failed write to stderr cannot be reported.
                let _ = writeln!(streams::stderr(), "{line}");
            }
        });
        Self {
            name,
            format,
            is_standalone: false,
            lines: Some(lines),
            written: Mutex::new(written),
            printed: Mutex::default(),
            next_save: Mutex::default(),
            next_load: Mutex::default(),
        }
    }

    /// Words the messages for a user without a cluster.
    pub(super) fn standalone(mut self) -> Self {
        self.is_standalone = true;
        self
    }

    pub(super) fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    fn worded(&self, text: &str) -> String {
        if self.is_standalone { standalone::reword(text) } else { text.into() }
    }

    pub(super) fn is_for_people(&self) -> bool {
        self.format == Format::Table
    }

    /// Notifies systemd that the agent is ready or stopping.
    pub(super) fn notify(&self, state: NotifyState<'_>) {
        // Best effort: the agent may not be running under systemd.
        let _ = sd_notify::notify(&[state]);
    }

    /// Prints a message from the state machine.
    pub(super) fn print(&self, note: Note) {
        let Note { topic, epoch, version, text, once } = note;
        if matches!(topic, Topic::Claimed | Topic::SaveFailed) {
            // The first save of an ownership, or after a failure, shows that the files are safe again.
            self.next_save.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
        if !matches!(topic, Topic::Applied | Topic::StandingBy) {
            self.next_load.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
        if once {
            self.say_once(topic, epoch, version, &text);
        } else if self.is_due(topic) {
            self.say(topic, epoch, version, &text);
        } else {
            self.printed().forget_troubles();
            Self::show_status(&self.worded(&text));
        }
    }

    /// Prints a message unconditionally.
    pub(super) fn say(&self, topic: Topic, epoch: Option<Epoch>, version: Option<Version>, text: &str) {
        self.printed().forget_troubles();
        self.write(topic, epoch, version, text);
    }

    /// Returns whether to report this message. Without JSON output or log level `info`, saves and loads are limited to one
    /// per [`SAVES_EVERY`].
    fn is_due(&self, topic: Topic) -> bool {
        let next = match topic {
            Topic::Saved => &self.next_save,
            Topic::Applied => &self.next_load,
            _ => return true,
        };
        if self.format != Format::Table || tracing::enabled!(tracing::Level::INFO) {
            return true;
        }
        let mut next = next.lock().unwrap_or_else(PoisonError::into_inner);
        let due = next.is_none_or(|at| at <= Instant::now());
        if due {
            *next = Some(Instant::now() + SAVES_EVERY);
        }
        due
    }

    fn printed(&self) -> MutexGuard<'_, Printed> {
        self.printed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn show_status(text: &str) {
        let _ = sd_notify::notify(&[NotifyState::Status(&views::escaped(text))]);
    }

    fn write(&self, event: Topic, epoch: Option<Epoch>, version: Option<Version>, message: &str) {
        let message = &self.worded(message);
        Self::show_status(message);
        let text = match self.format {
            Format::Table => format!("cairn run {}: {}", self.name, views::escaped(message)),
            _ => serde_json::to_string(&Line { at: views::now(), event, name: &self.name, epoch, version, message })
                .unwrap_or_else(|error| error.to_string()),
        };
        if let Some(lines) = &self.lines {
            let _ = lines.try_send(text);
        }
    }

    /// Prints a message unless it is a repetition.
    pub(super) fn say_once(&self, topic: Topic, epoch: Option<Epoch>, version: Option<Version>, text: &str) {
        if self.printed().is_new(topic, text) {
            self.write(topic, epoch, version, text);
        }
    }
}

impl Drop for Notes {
    fn drop(&mut self) {
        self.lines = None;
        let written = self.written.lock().unwrap_or_else(PoisonError::into_inner);
        let _ = written.recv_timeout(END_MAX);
    }
}

/// The printed messages whose repetitions are suppressed.
#[derive(Default)]
struct Printed {
    /// The last message of each topic other than a wait or a failed save.
    last: BTreeMap<Topic, String>,
    /// All causes of the current wait, and of the failed saves. Retries may alternate between them.
    waits: BTreeSet<String>,
}

impl Printed {
    /// Records a message, and returns whether to print it.
    fn is_new(&mut self, topic: Topic, text: &str) -> bool {
        // Messages that differ only in their figures, such as the remaining time of a lease, have the same cause.
        let cause = text.split(' ').filter(|word| !word.starts_with(|c: char| c.is_ascii_digit())).collect();
        match topic {
            Topic::Waiting | Topic::SaveFailed => self.waits.len() < WAITS_MAX && self.waits.insert(cause),
            _ => self.last.insert(topic, text.into()).is_none_or(|before| before != text),
        }
    }

    /// Forgets reported problems, so that they are printed again if they recur.
    fn forget_troubles(&mut self) {
        self.waits.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_of_a_wait_is_printed_once() {
        let mut printed = Printed::default();
        let texts = ["leased for 4s 200ms", "leased for 3s", "no leader", "leased for 1s", "no leader"];
        assert_eq!(texts.map(|text| printed.is_new(Topic::Waiting, text)), [true, false, true, false, false]);
        printed.forget_troubles();
        assert!(printed.is_new(Topic::Waiting, "no leader"));
    }
}
