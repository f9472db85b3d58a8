//! Running: the command runs under the lease, and its state is saved periodically.
//!
//! ```text
//! up ──failed──► down ──back-off over──► (an older version is written to the path) ──► up
//!  │ └─stopped by the guard: lease not renewed─► uncertain ──renewed after all──► down
//!  │ └─or frozen by the guard ──renewed or revived──► up
//!  └─done, or asked to exit─► saving
//! ```
//!
//! `failure` has the step from `up` to `down`, and `relaunch` has the steps back.

mod failure;
mod relaunch;

use std::time::Duration;

use cairn_client_protocol::backoff::Backoff;
use cairn_store::application::OwnerReport;
use cairn_store::segment::Version;
use cairn_store::steering::GIVEN_FILES;
use rustix::process::Signal;

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF};
use super::event::{Ended, Event, Lease, Order, Print, Task, Unsaved};
use super::mark::Held;
use super::own::Own;
use super::restarts::{From, Restarts};
use super::saves::{Goal, SaveProgress};
use super::transition::{Departure, LastSave, Next};
use super::up::Up;

/// The phase in which the agent supervises the command.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) own: Own,
    restarts: Restarts,
    command: CommandState,
    /// The signal with which the command is being stopped before the agent's exit, or for `task`.
    ending: Option<i32>,
    /// The task that follows the command's end. Without one, the agent exits then.
    task: Option<Task>,
    /// The version to which this agent rolled back.
    older: Option<Version>,
    /// Time since which loading an older version has been failing.
    stalled_since: Option<Duration>,
    /// Delays of a restart that the cluster or the disk holds up. `restarts` has those for a failed command.
    backoff: Backoff,
    /// The end of the last run, while the agent finds out whether any standby is still worth trying.
    exhausted: Option<Ended>,
}

#[derive(Debug)]
enum CommandState {
    /// A cluster manager runs the application.
    Elsewhere,
    Up(Up),
    /// The command is restarted at this time, from this state.
    Down(Duration, From),
    /// The segment is being checked before a restart, because the command may have saved a version itself.
    Looking(From),
    /// An older version is being written to the path.
    GoingBack(From),
    /// The command was stopped because the lease was not renewed in time. The name may soon have another owner.
    Uncertain(Finish),
}

/// The result of a command's run.
#[derive(Clone, Debug)]
struct Finish {
    ended: Ended,
    /// Whether the command exited cleanly, by itself or on request.
    orderly: bool,
    print: Option<Print>,
}

impl Finish {
    /// Returns whether the state is complete. A command terminated by a signal may have been in the middle of a
    /// write.
    fn is_finished(&self) -> bool {
        self.orderly && self.ended.signal.is_none()
    }
}

impl Running {
    pub(super) fn start(context: &mut Context<'_>, own: Own) -> Self {
        let (settings, version) = (context.settings, own.saves.on_trial.or(own.saves.version));
        let restarts = Restarts::new(settings.restarts);
        let mut running = Self {
            own,
            restarts,
            command: CommandState::Elsewhere,
            ending: None,
            task: None,
            older: None,
            stalled_since: None,
            backoff: RETRY_BACKOFF,
            exhausted: None,
        };
        running.own.saves.schedule_first(context);
        if settings.managed {
            running.own.saves.mark(context, Held::Running);
            context.report(OwnerReport::Started(None));
        } else {
            running.launch(context, version);
        }
        running
    }

    fn launch(&mut self, context: &mut Context<'_>, version: Option<Version>) {
        self.own.saves.mark(context, Held::Running);
        context.memory.unsaved_stop = None;
        context.memory.serving.begin_run(context.now);
        self.exhausted = None;
        let exact = self.own.saves.is_at_path();
        self.own.saves.good.set_base(version, exact);
        self.own.saves.cuts.start_run(context.settings, self.own.saves.version);
        self.own.saves.checkpoints.start_run();
        self.own.saves.has_worked = context.settings.health_every.is_none();
        if self.own.saves.on_trial.is_some() {
            // The command gets an interval in which to fail before its older state is saved.
            self.own.saves.schedule(context);
        }
        self.command = CommandState::Up(Up::new(context));
        context.report(OwnerReport::Started(version.filter(|_| exact)));
        context.act(Action::Start(version));
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.ending.is_some()
    }

    pub(super) fn is_exiting(&self) -> bool {
        self.ending.is_some() && self.task.is_none()
    }

    /// Returns whether the command is frozen, stopping or stopped only for want of a lease.
    pub(super) fn is_losing_lease(&self) -> bool {
        let is_late = matches!(self.command, CommandState::Up(Up { late: true, .. }) | CommandState::Uncertain(_));
        is_late && !self.is_exiting()
    }

    /// Returns whether the command is running undisturbed, or waiting for its restart.
    pub(super) fn takes_tasks(&self) -> bool {
        matches!(
            &self.command,
            CommandState::Down(..) | CommandState::Up(Up { kill_at: None, lost: None, late: false, .. })
        )
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        let lease_end = self.own.lease.map(|lease| lease.kill_at);
        let command = match &self.command {
            CommandState::Up(up) => up.wake_at(),
            CommandState::Down(at, _) if self.is_leased(*at) && self.own.saves.is_idle() => Some(*at),
            CommandState::Down(..) | CommandState::Uncertain(_) | CommandState::Elsewhere => lease_end,
            _ => None,
        };
        let save = self.own.saves.wake_at().filter(|_| self.saves_at_interval());
        [command, save].into_iter().flatten().min()
    }

    /// Returns whether periodic saves are active. Once the command is asked to stop, only its last state is saved.
    fn saves_at_interval(&self) -> bool {
        match &self.command {
            CommandState::Elsewhere => true,
            CommandState::Up(up) => up.kill_at.is_none() && up.lost.is_none() && !up.late,
            _ => false,
        }
    }

    /// Returns whether enough of the lease remains to start a command at this time.
    fn is_leased(&self, at: Duration) -> bool {
        self.own.lease.is_none_or(|lease| at < lease.renew_at)
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        match (&mut self.command, event) {
            (_, Event::Order(order)) => return self.ordered(context, order),
            (_, Event::Tick) => return self.tick(context),
            (_, Event::Renewed(lease)) => {
                self.own.lease = Some(lease);
                if context.memory.serving.has_served(context.now) {
                    context.memory.set_served(self.own.epoch);
                    context.write();
                }
                return self.tick(context);
            }
            (_, Event::LeaseLost(fault)) => return self.lost(context, fault.to_string()),
            (_, Event::Synced(Err(Unsaved::Lost(fault)))) => return self.lost(context, fault.to_string()),
            (
                _,
                Event::Synced(Err(Unsaved::Failed(fault) | Unsaved::NotCopied(fault) | Unsaved::Overtaken(fault))),
            ) => {
                self.own.saves.report_failure(context, "an fsync is waiting", &fault);
            }
            (_, Event::Synced(Ok(version))) => {
                self.own.saves.version = self.own.saves.version.max(Some(version));
                self.own.saves.unsaved.clear(context.now);
            }
            (CommandState::Up(up), Event::Started(pid)) => {
                up.since = context.now;
                context.say(Topic::Started, self.own.saves.version, format!("the command started as process {pid}"));
                self.own.saves.tick(context);
            }
            (CommandState::Up(_), Event::NotStarted(why)) => {
                let why = format!("it could not be started: {why}");
                return self.give_up(1, &why);
            }
            (CommandState::Up(up), Event::Late) => {
                up.late = true;
                up.kill_at.get_or_insert(context.now + context.settings.grace);
                context.say(Topic::Stopping, None, "the lease was not renewed in time: stopping the command");
            }
            (CommandState::Up(up), Event::Frozen) => {
                up.late = true;
                up.health.excuse(context);
                context.say(Topic::Waiting, None, "the lease was not renewed in time: the command is frozen");
            }
            (CommandState::Up(up), Event::Thawed) => {
                up.thaw(context);
                context.say(Topic::Claimed, None, "the lease was renewed: the command continues");
            }
            (CommandState::Up(up), Event::Checked(result)) => {
                self.own.saves.has_worked |= result.is_ok();
                if context.memory.serving.is_updating() {
                    up.health.excuse(context);
                }
                if let Some(why) = up.health.checked(context, result) {
                    context.say(Topic::Stopping, self.own.saves.version, format!("{why}: stopping the command"));
                    up.signal(context, Signal::TERM.as_raw());
                }
            }
            (_, Event::Disrupted(found)) => {
                let text = found.map(|found| format!("warning: the application does not serve: {}", found.reason));
                context.say(Topic::Waiting, None, text.unwrap_or_else(|| "the application serves again".into()));
            }
            (CommandState::Up(_), Event::Ended(ended, print)) => return self.ended(context, ended, print),
            (
                CommandState::Looking(from) | CommandState::GoingBack(from),
                event @ (Event::Seen(..) | Event::Reviewed(_) | Event::WentBack(_) | Event::Failed(_)),
            ) => {
                let from = *from;
                return self.relaunch(context, from, event);
            }
            (_, event) => {
                let progress = self.own.saves.handle(context, event);
                if let SaveProgress::Lost(fault) = progress {
                    return self.lost(context, fault.to_string());
                }
                if progress != SaveProgress::Pending {
                    if self.is_stopping() && self.own.saves.resume(context) {
                        // The last snapshot was requested while another one was in progress.
                        return Next::Stay(self);
                    }
                    if let SaveProgress::Failed(fault) = progress {
                        self.decline_unsaved_move(context, &format!("failed: {fault}"));
                    }
                    self.send_postponed_signal(context);
                    return self.tick(context);
                }
            }
        }
        Next::Stay(self)
    }

    fn tick(mut self, context: &mut Context<'_>) -> Next<Self> {
        if matches!(&self.command, CommandState::Up(up) if up.kill_at.is_some_and(|at| at <= context.now)) {
            self.decline_unsaved_move(context, "timed out");
        }
        let is_leased = self.is_leased(context.now);
        let is_over = self.own.lease.is_some_and(|lease| lease.kill_at <= context.now);
        match &mut self.command {
            CommandState::Up(up) => up.tick(context, &mut self.own),
            CommandState::Down(..) if is_over => return self.lost(context, "it could not be renewed in time".into()),
            CommandState::Down(at, from) if *at <= context.now && self.own.saves.is_idle() => {
                if is_leased {
                    self.command = CommandState::Looking(*from);
                    context.act(Action::Look { wait: false, path: false });
                } else {
                    // Wait for a renewal.
                    *at = context.now;
                }
            }
            CommandState::Uncertain(_) => return self.settle_lease(context),
            CommandState::Elsewhere if is_over => {
                return self.lost(context, "the lease could not be renewed in time".into());
            }
            _ => {}
        }
        if self.saves_at_interval() {
            self.own.saves.tick(context);
        }
        Next::Stay(self)
    }

    fn ordered(mut self, context: &mut Context<'_>, order: Order) -> Next<Self> {
        let was_exiting = self.is_exiting();
        if let Order::End(_) = order {
            context.abandon(self.task.take());
        }
        match (&mut self.command, order) {
            (CommandState::Elsewhere, Order::End(_)) => {
                return Next::save(self.own, LastSave::Exit(Goal::Finished, Exit::Done));
            }
            (CommandState::Elsewhere, Order::Demote) => return Next::save(self.own, LastSave::Demote),
            (CommandState::Up(_) | CommandState::Elsewhere, Order::Save) => self.own.saves.request(context),
            (CommandState::Up(_), Order::Pass(number)) => context.act(Action::Signal(number)),
            (CommandState::Up(up), Order::End(number)) => {
                if !was_exiting {
                    let text = format!("{} received: this agent is exiting", name_of(number));
                    context.say(Topic::Ending, self.own.saves.version, text);
                }
                up.stop(context, &mut self.own, number, self.ending.replace(number).is_none());
            }
            (CommandState::Up(up), Order::Execute(task)) => {
                context.say(
                    Topic::Stopping,
                    self.own.saves.version,
                    format!("{}: stopping the command", purpose(task)),
                );
                (self.ending, self.task) = (Some(Signal::TERM.as_raw()), Some(task));
                self.own.saves.is_moving = !matches!(task, Task::RollBack(_));
                up.stop(context, &mut self.own, Signal::TERM.as_raw(), true);
            }
            (CommandState::Down(..), Order::Execute(task)) => {
                return Next::save(self.own, LastSave::Task(Goal::Killed, task));
            }
            (CommandState::Uncertain(_), Order::End(_)) => {
                let why = "the cluster was unreachable, and a signal asked this agent to exit";
                return Next::lost(self.own.epoch, why, true);
            }
            // The state of a crashed command is saved only if it is known to be consistent.
            (_, Order::End(_)) => return Next::save(self.own, LastSave::Exit(Goal::Killed, Exit::Done)),
            _ => {}
        }
        Next::Stay(self)
    }

    /// Keeps a healthy command running if the last snapshot before a move has not been saved.
    fn decline_unsaved_move(&mut self, context: &mut Context<'_>, how: &str) {
        if let (CommandState::Up(up), Some(Task::HandOver | Task::Evacuate | Task::Relocate { .. })) =
            (&mut self.command, self.task)
            && up.resume()
        {
            (self.ending, self.task, self.own.saves.is_moving) = (None, None, false);
            context.act(Action::Decline(format!("it stays where it is, because the last snapshot {how}")));
        }
    }

    /// Asks the command to stop, once the last snapshot has been saved or has failed.
    fn send_postponed_signal(&mut self, context: &mut Context<'_>) {
        if let CommandState::Up(up) = &mut self.command {
            up.send_postponed_signal(context);
        }
    }

    fn lost(mut self, context: &mut Context<'_>, why: String) -> Next<Self> {
        if let CommandState::Up(up) = &mut self.command {
            if up.lost.is_none() {
                up.lost = Some(why);
                context.act(Action::Kill);
            }
            return Next::Stay(self);
        }
        if context.settings.managed {
            return Next::leave(Departure::LostUnderManager { why });
        }
        Next::lost(self.own.epoch, &why, self.is_exiting())
    }

    /// Decides the next step after the command has exited.
    fn ended(mut self, context: &mut Context<'_>, ended: Ended, print: Option<Print>) -> Next<Self> {
        let CommandState::Up(up) = std::mem::replace(&mut self.command, CommandState::Elsewhere) else {
            return Next::Stay(self);
        };
        let was_disrupted = context.memory.serving.end_run();
        let orderly = !up.killed && !up.health.failed() && !ended.is_crash(context.settings.stop_signal);
        let finish = Finish { ended, orderly, print };
        if let Some(print) = print.filter(|_| up.late || up.lost.is_some()) {
            context.memory.unsaved_stop = self.own.saves.unsaved_stop(print, orderly, finish.is_finished());
        }
        if let Some(why) = &up.lost {
            return Next::lost(self.own.epoch, why, self.is_exiting());
        }
        if up.late {
            self.command = CommandState::Uncertain(finish);
            return self.settle_lease(context);
        }
        let asked = self.ending.is_some();
        if asked || ended.code == Some(0) && orderly {
            self.own.saves.has_worked |= !asked;
            return self.finish(context, &finish);
        }
        self.crashed(context, &up, &finish, was_disrupted)
    }

    /// Handles a command that completed or was asked to stop.
    fn finish(mut self, context: &mut Context<'_>, finish: &Finish) -> Next<Self> {
        let (ended, version) = (&finish.ended, self.own.saves.version);
        let how = ended.describe();
        context.say(Topic::Ended, version, format!("the command {how}"));
        self.own.saves.is_aborted = ended.code != Some(0);
        if !finish.orderly {
            let why = format!("the command {how} and did not shut down cleanly");
            self.own.saves.set_crashed(finish.print);
            return self.save_last(Goal::Killed, failed(1, why));
        }
        if finish.is_finished() {
            self.own.saves.mark(context, Held::Finished);
        } else {
            self.own.saves.set_interrupted();
        }
        let stayed = ended.left == 0 || self.ending.is_some();
        let exit = if stayed {
            Exit::Done
        } else {
            failed(1, format!("the command {how}: it has to stay in the foreground"))
        };
        self.save_last(Goal::Finished, exit)
    }

    /// Saves the state of a command that was stopped, and then executes the task or exits.
    fn save_last(mut self, goal: Goal, exit: Exit) -> Next<Self> {
        self.own.saves.is_stopped = true;
        Next::save(self.own, self.task.map_or(LastSave::Exit(goal, exit), |task| LastSave::Task(goal, task)))
    }

    /// Decides the next step after the guard stopped the command, depending on whether the lease was renewed.
    fn settle_lease(mut self, context: &mut Context<'_>) -> Next<Self> {
        let CommandState::Uncertain(finish) = &self.command else { return Next::Stay(self) };
        let Lease { stop_at, kill_at, .. } = self.own.lease.unwrap_or_default();
        if kill_at <= context.now {
            // Another node may own it by now.
            return Next::lost(self.own.epoch, "it could not be renewed in time", self.is_exiting());
        }
        if stop_at <= context.now {
            return Next::Stay(self);
        }
        let finish = finish.clone();
        if self.ending.is_some() {
            return self.finish(context, &finish);
        }
        if finish.is_finished() {
            self.own.saves.mark(context, Held::Finished);
        } else {
            self.own.saves.set_crashed(finish.print);
        }
        let text = format!("the command {}; the lease was renewed after all", finish.ended.describe());
        context.say(Topic::Restarting, self.own.saves.version, text);
        self.command = CommandState::Down(context.now + self.backoff.next_delay(), From::Here);
        Next::Stay(self)
    }
}

fn failed(code: u8, message: String) -> Exit {
    let hint = "check the command's output; a standby will take over if there is one";
    Exit::Failed { code, message, hint: hint.into() }
}

fn purpose(task: Task) -> String {
    match task {
        Task::HandOver => "an operator is moving the name to another node".into(),
        Task::Evacuate => "this machine's node cannot save, so the name is handed over to a standby".into(),
        Task::Relocate { .. } => {
            "the application does not serve here, so the name is handed over to a standby".into()
        }
        Task::RollBack(GIVEN_FILES) => "an operator is replacing the state with given files".into(),
        Task::RollBack(version) => format!("an operator is rolling back to version {version}"),
    }
}

fn name_of(number: i32) -> &'static str {
    if number == Signal::INT.as_raw() { "SIGINT" } else { "SIGTERM" }
}
