//! The inputs that all phases share, and the actions that they emit.

use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::application::{OwnerReport, Report};
use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Note, Topic};
use super::event::Task;
use super::memory::Memory;
use super::settings::Settings;

/// Delay before retrying after a cluster or file system error.
pub(super) const RETRY_BACKOFF: Backoff = Backoff::constant(Duration::from_secs(1));
/// Time for which a takeover or a rollback that makes no progress is retried.
pub(super) const STALLED_MAX: Duration = Duration::from_secs(30);
/// Time without a change after which no other process is taken to write the state of a command that has exited with 0.
pub(super) const QUIET_AFTER_EXIT: Duration = Duration::from_millis(250);
/// The same after any other end. The command may have been a mere client of the program, like `docker run`.
pub(super) const QUIET_AFTER_ABORT: Duration = Duration::from_secs(1);

/// The context in which a phase handles an event.
pub(super) struct Context<'a> {
    pub(super) now: Duration,
    pub(super) settings: &'a Settings,
    pub(super) memory: &'a mut Memory,
    /// The epoch to include in notes.
    pub(super) epoch: Option<Epoch>,
    actions: Vec<Action>,
}

impl<'a> Context<'a> {
    pub(super) fn new(now: Duration, settings: &'a Settings, memory: &'a mut Memory, epoch: Option<Epoch>) -> Self {
        Self { now, settings, memory, epoch, actions: Vec::new() }
    }

    pub(super) fn into_actions(self) -> Vec<Action> {
        self.actions
    }

    pub(super) fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Records an event of the current ownership in the cluster.
    pub(super) fn report(&mut self, report: OwnerReport) {
        self.act(Action::Report(Report::Owner(self.epoch.unwrap_or_default(), report)));
    }

    /// Writes the mark, if it changed.
    pub(super) fn write(&mut self) {
        if let Some(mark) = self.memory.take_unwritten() {
            self.act(Action::Write(mark));
        }
    }

    pub(super) fn say(&mut self, topic: Topic, version: Option<Version>, text: impl Into<String>) {
        self.note(topic, version, text.into(), false);
    }

    /// Like [`Context::say`], but suppressed if it repeats the previous note of this topic.
    pub(super) fn say_once(&mut self, topic: Topic, version: Option<Version>, text: impl Into<String>) {
        self.note(topic, version, text.into(), true);
    }

    fn note(&mut self, topic: Topic, version: Option<Version>, text: String, once: bool) {
        if let Topic::Waiting | Topic::SaveFailed | Topic::Lost = topic {
            self.memory.trouble = Some(text.clone());
        }
        self.act(Action::Say(Note { topic, epoch: self.epoch, version, text, once }));
    }

    /// Gives up a task because the agent is exiting. The release at its exit still completes a hand-over.
    pub(super) fn abandon(&mut self, task: Option<Task>) {
        if let Some(Task::RollBack(_)) = task {
            self.act(Action::Decline("its agent is exiting".into()));
        }
    }

    /// Returns whether to retry after this error. A standby retries all transient errors, including local disk
    /// errors.
    pub(super) fn may_pass(&self, fault: &Fault) -> bool {
        let passing = match fault {
            Fault::File(_) => true,
            Fault::Request(error) => !matches!(error.code, Code::Invalid | Code::Denied | Code::Conflict),
        };
        fault.retryable() || (self.settings.standby || self.settings.managed) && passing
    }
}
