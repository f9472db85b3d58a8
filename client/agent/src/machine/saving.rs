//! Saving: the command has exited, and its last state is saved before the name is released.
//!
//! Another process may still write the state, as a container does whose `docker run` was killed. The agent then saves
//! again, for [`WRITER_WAIT`]. If the writer stays, the agent declines its task, or exits without a release.

use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_store::application::OwnerReport;
use cairn_store::segment::Ack;

use super::action::{Action, Exit, Topic};
use super::context::{Context, QUIET_AFTER_ABORT, QUIET_AFTER_EXIT};
use super::event::{Event, Order, OtherWriter, Task};
use super::own::Own;
use super::saves::{GONE, Goal, SIDE_FILE, SaveProgress};
use super::settings::Capture;
use super::transition::{Departure, LastSave, Next, Transition};

/// Delay before the last save is retried.
const LAST_SAVE_BACKOFF: Backoff = Backoff::constant(Duration::from_millis(500));
/// Interval between the further attempts of an agent that must not give up its last save.
const MUST_SAVE_INTERVAL: Duration = Duration::from_secs(5);
/// Time for which another writer of the state may take to end.
const WRITER_WAIT: Duration = Duration::from_secs(3);

/// The last save of an ownership.
#[derive(Debug)]
pub(super) struct Saving {
    pub(super) own: Own,
    goal: Goal,
    /// The agent's result if the last state is saved.
    exit: Exit,
    /// Time at which the save is abandoned.
    until: Duration,
    retry_at: Option<Duration>,
    backoff: Backoff,
    /// Whether to return to standby afterwards.
    demoted: bool,
    /// Whether the command failed too often. The newest version then takes precedence over unsaved state.
    gave_up: bool,
    /// The task that follows the save.
    task: Option<Task>,
    /// Whether a task was declined, so that the command starts again.
    is_declined: bool,
    /// The reason why the last attempt has not saved the state, if it has not.
    unsaved: Option<String>,
    /// Time since which another process has been writing the state.
    writer_since: Option<Duration>,
}

impl Saving {
    pub(super) fn start(context: &mut Context<'_>, mut own: Own, last_save: LastSave) -> Self {
        let demoted = matches!(last_save, LastSave::Demote);
        let gave_up = matches!(last_save, LastSave::GiveUp(_));
        let task = if let LastSave::Task(_, task) = last_save { Some(task) } else { None };
        if matches!(last_save, LastSave::Exit(..) | LastSave::Demote) {
            context.report(OwnerReport::Stopped);
        }
        let (goal, exit) = match last_save {
            LastSave::Exit(goal, exit) | LastSave::AfterOutage(goal, exit) => (goal, exit),
            LastSave::GiveUp(exit) => (Goal::Killed, exit),
            LastSave::Demote => (Goal::Finished, Exit::Done),
            LastSave::Task(goal, _) => (goal, Exit::Done),
        };
        own.saves.begin(context, goal);
        let until = context.now + context.settings.last_save;
        Self {
            own,
            goal,
            exit,
            until,
            retry_at: None,
            backoff: LAST_SAVE_BACKOFF,
            demoted,
            gave_up,
            task,
            is_declined: false,
            unsaved: None,
            writer_since: None,
        }
    }

    /// Returns whether the agent exits after this save.
    pub(super) fn is_exiting(&self) -> bool {
        !self.demoted && self.task.is_none() && !self.is_declined
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        self.retry_at
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        match event {
            Event::Renewed(lease) => self.own.lease = Some(lease),
            Event::LeaseLost(fault) => return self.lost(&fault),
            Event::Order(Order::End(_)) => {
                self.demoted = false;
                self.is_declined = false;
                context.abandon(self.task.take());
            }
            Event::Order(Order::Cancel) => return self.leave(context, Some("the order timed out".into())),
            Event::OtherWriter(writer) => return self.searched(context, writer),
            Event::Tick if self.retry_at.is_some_and(|at| at <= context.now) => {
                self.retry_at = None;
                self.own.saves.begin(context, self.goal);
            }
            event => match self.own.saves.handle(context, event) {
                SaveProgress::Pending => {}
                SaveProgress::Done => {
                    // A command that did not exit with 0 may not have merged its side file into the state.
                    let is_partial = self.is_abrupt() && !self.gave_up && self.own.saves.has_side_file();
                    self.find_writer(context, is_partial.then(|| SIDE_FILE.into()));
                }
                SaveProgress::Held(why) => self.find_writer(context, Some(why)),
                SaveProgress::Lost(fault) => return self.lost(&fault),
                SaveProgress::Failed(fault) => return self.failed(context, &fault),
            },
        }
        Next::Stay(self)
    }

    /// Returns whether the command has ended in another way than with exit code 0.
    fn is_abrupt(&self) -> bool {
        self.goal == Goal::Killed || self.own.saves.is_aborted
    }

    /// Ends an attempt to save with a search for other writers.
    fn find_writer(&mut self, context: &mut Context<'_>, unsaved: Option<String>) {
        let is_likely = self.is_abrupt() || self.writer_since.is_some();
        let quiet = if is_likely { QUIET_AFTER_ABORT } else { QUIET_AFTER_EXIT };
        // The hook may write to the state after each save.
        context.act(Action::FindWriter { quiet, since_save: unsaved.is_none() && !context.settings.after_save });
        self.unsaved = unsaved;
    }

    fn searched(mut self, context: &mut Context<'_>, writer: Option<OtherWriter>) -> Next<Self> {
        if let Some(OtherWriter { description, is_idle, may_be_program }) = writer {
            let may_be_program = may_be_program && self.is_abrupt();
            if !is_idle || may_be_program {
                return self.wait_for_writer(context, description, may_be_program);
            }
            // A viewer of a database opens it for writing too, and must not fail a stop or a task.
            let text = format!("warning: {description}, and its later writes are not saved");
            context.say(Topic::Ended, self.own.saves.version, text);
        }
        self.writer_since = None;
        let unsaved = self.unsaved.take();
        self.leave(context, unsaved)
    }

    fn wait_for_writer(mut self, context: &mut Context<'_>, why: String, may_be_program: bool) -> Next<Self> {
        self.own.saves.unsaved.hold(context, &why);
        if context.now < *self.writer_since.get_or_insert(context.now) + WRITER_WAIT {
            self.retry_at = Some(context.now + self.backoff.next_delay());
            return Next::Stay(self);
        }
        // The program must not run twice on the same files.
        let restart = may_be_program.then_some("; the command restarts once that process has ended");
        if self.task.take().is_some() {
            let text = format!("it stays where it is, because {why}{}", restart.unwrap_or_default());
            context.say(Topic::Waiting, self.own.saves.version, &text);
            context.act(Action::Decline(text));
            self.is_declined = true;
        }
        if self.is_declined && may_be_program {
            self.retry_at = Some(context.now + MUST_SAVE_INTERVAL);
            return Next::Stay(self);
        }
        self.leave(context, Some(why))
    }

    fn lost(self, fault: &Fault) -> Next<Self> {
        let why = format!("the last save was refused: {fault}");
        Next::lost(self.own.epoch, &why, self.is_exiting())
    }

    fn failed(mut self, context: &mut Context<'_>, fault: &Fault) -> Next<Self> {
        if self.accept_fewer_copies(context, fault) {
            self.own.saves.begin(context, self.goal);
        } else if may_pass(fault) && context.now < self.until && self.task.is_none() {
            self.retry_at = Some(context.now + self.backoff.next_delay());
        } else {
            self.find_writer(context, Some(fault.to_string()));
        }
        Next::Stay(self)
    }

    /// Lowers the acknowledgement level after a durability error, and returns whether it did. Saving the last state
    /// on this node alone and replicating it later is better than not saving it.
    fn accept_fewer_copies(&mut self, context: &Context<'_>, fault: &Fault) -> bool {
        let fewer = match self.own.saves.ack.unwrap_or(context.settings.ack) {
            Ack::All | Ack::Quorum => Ack::One,
            // A standby could not start from a version without a replica, and must not start from an older one.
            Ack::One if context.settings.capture != Capture::Sync => Ack::Local,
            Ack::One | Ack::Local | Ack::Global => return false,
        };
        let too_few = matches!(fault, Fault::Request(error) if error.code == Code::Durability);
        if too_few {
            self.own.saves.ack = Some(fewer);
        }
        too_few
    }

    /// Releases the name. `unsaved` is the reason why the last state was not saved, if it was not.
    fn leave(mut self, context: &mut Context<'_>, unsaved: Option<String>) -> Next<Self> {
        if self.is_declined {
            return Next::Enter(Transition::Restarted(self.own));
        }
        if unsaved.is_none() {
            self.note_saved(context);
        }
        if let Some(task) = self.task {
            return self.execute(context, task, unsaved);
        }
        let Some(why) = unsaved else {
            return Next::leave(if self.demoted { Departure::Standby } else { Departure::Exit(self.exit) });
        };
        if context.settings.must_save {
            let text = format!("keeping the lease, because the last state is not saved: {why}");
            context.say_once(Topic::Waiting, self.own.saves.version, text);
            self.retry_at = Some(context.now + MUST_SAVE_INTERVAL);
            return Next::Stay(self);
        }
        let has_writer = self.writer_since.is_some();
        let depart = |exit| if has_writer { Next::exit(exit) } else { Next::leave(Departure::Exit(exit)) };
        if self.gave_up || self.own.saves.is_unproven_trial(self.goal) {
            context.memory.set_outdated(self.own.epoch);
            context.write();
            return depart(self.exit);
        }
        let unsaved = format!("the last state could not be saved: {why}");
        if self.demoted {
            // The application has exited, but its state exists only here. The cluster manager must decide.
            context.say(Topic::SaveFailed, self.own.saves.version, unsaved);
            self.own.saves.ack = None;
            return Next::Enter(Transition::Running(self.own));
        }
        let path = context.settings.state.display();
        let hint = if why == GONE {
            format!("check that {path} is mounted; the next start otherwise loads the newest version")
        } else {
            let first = if has_writer { "end that process before the lease expires; the state" } else { "it" };
            format!("{first} is at {path}; start an agent on this machine to continue from it")
        };
        let exit = match self.exit {
            Exit::Done | Exit::NodeReplaced => Exit::Failed { code: 1, message: unsaved, hint },
            Exit::Failed { code, message, .. } => {
                Exit::Failed { code, message: format!("{message}; {unsaved}"), hint }
            }
            Exit::Fault(Fault::Request(error)) => Exit::Fault(error.hint(format!("{unsaved}; {hint}")).into()),
            fault @ Exit::Fault(_) => fault,
        };
        depart(exit)
    }

    /// Records that the path holds a saved state, or warns that the newest version lacks some writes.
    fn note_saved(&self, context: &mut Context<'_>) {
        let saves = &self.own.saves;
        if let Some(print) = saves.saved_files() {
            context.memory.set_left(self.own.epoch, print, saves.is_bare());
            context.write();
        } else if let Some(version) = saves.version.filter(|_| saves.is_snapshot()) {
            let text = format!(
                "warning: version {version} is a snapshot from before the command ended, and the command left no \
                 newer state at {}: writes after that snapshot are lost",
                context.settings.state.display()
            );
            context.say(Topic::Ended, saves.version, text);
        } else if saves.has_side_file() {
            context.say(Topic::Ended, saves.version, format!("warning: some writes may not be saved: {SIDE_FILE}"));
        }
    }

    /// Continues with a task. A hand-over must lose nothing, whereas a rollback discards the state anyway.
    fn execute(self, context: &mut Context<'_>, task: Task, unsaved: Option<String>) -> Next<Self> {
        let unsaved = unsaved.map(|why| format!("the last state could not be saved: {why}"));
        if let Some(unsaved) = &unsaved {
            context.say(Topic::SaveFailed, self.own.saves.version, unsaved);
        }
        if let Task::Evacuate | Task::Relocate { .. } = task {
            return match (unsaved, context.settings.standby) {
                (Some(_), _) => {
                    context.say(
                        Topic::Restarting,
                        self.own.saves.version,
                        "the hand-over was given up: it stays here",
                    );
                    Next::Enter(Transition::Restarted(self.own))
                }
                (None, true) => {
                    context.memory.evacuated_at = Some(context.now);
                    if let Task::Relocate { is_application_at_fault: true } = task {
                        context.memory.set_given_up(self.own.epoch);
                        context.write();
                    }
                    Next::leave(Departure::Standby)
                }
                (None, false) => Next::leave(Departure::Exit(Exit::Done)),
            };
        }
        let refusal =
            unsaved.filter(|_| task == Task::HandOver).map(|why| format!("it stays where it is, because {why}"));
        Next::Enter(Transition::Executing(self.own, refusal.map_or(Ok(task), Err)))
    }
}

/// Returns whether the same save may succeed later.
fn may_pass(fault: &Fault) -> bool {
    !matches!(fault, Fault::Request(error) if matches!(error.code, Code::Invalid | Code::Conflict))
}
