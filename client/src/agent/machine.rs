//! The state machine: dispatches events to the current phase, and holds the state that outlives a phase.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_store::digest::Digest;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Exit, Note, Topic};
use super::claimed::Claimed;
use super::event::{Event, Lease, Order};
use super::expecting::Expecting;
use super::mark::{Held, Mark};
use super::role::Role;
use super::running::Running;
use super::saves::{Saves, Status};
use super::saving::Saving;
use super::settings::Settings;
use super::standby::Standby;
use crate::api::{Code, Error};
use crate::fault::Fault;

/// Delay before retrying after a cluster or file system error.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A failover agent's life cycle.
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    memory: Memory,
    phase: Phase,
}

/// The current phase of an agent.
#[derive(Debug)]
pub(super) enum Phase {
    /// The agent does not own the name.
    Standby(Standby),
    /// The agent owns the name and is writing the newest version to the path.
    Claimed(Claimed),
    /// A cluster manager has promoted the agent, but there is no state yet.
    Expecting(Expecting),
    /// The command is running or about to be restarted. Its state is saved periodically.
    Running(Box<Running>),
    /// The command has exited, and its last state is being saved.
    Saving(Saving),
    /// The name is being released, or was lost.
    Leaving(Leaving),
    /// The agent has exited.
    Done,
}

impl Machine {
    /// Returns a new machine and its first actions. `mark` is the mark that an earlier agent left next to the path.
    pub fn start(now: Duration, settings: Settings, name: Name, mark: Option<Mark>) -> (Self, Vec<Action>) {
        let resumed = settings.managed && settings.resumed;
        let memory = Memory { name, written: mark.clone(), mark, resumed, trouble: None };
        let mut machine = Self { settings, memory, phase: Phase::Done };
        let actions = machine.step(now, |context, _| Phase::Standby(Standby::start(context)));
        (machine, actions)
    }

    /// Handles an event and returns the resulting actions.
    pub fn handle(&mut self, now: Duration, event: Event) -> Vec<Action> {
        if let Event::Order(Order::Promote | Order::Demote) = event {
            self.memory.trouble = None;
        }
        self.step(now, |context, phase| phase.handle(context, event))
    }

    fn step(&mut self, now: Duration, next: impl FnOnce(&mut Context<'_>, Phase) -> Phase) -> Vec<Action> {
        let mut actions = Vec::new();
        let epoch = self.owned().map(|(epoch, _)| epoch);
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        let (settings, memory) = (&self.settings, &mut self.memory);
        let mut context = Context { now, settings, memory, epoch, actions: &mut actions };
        self.phase = next(&mut context, phase);
        actions
    }

    /// Returns when to call [`Machine::handle`] with [`Event::Tick`], unless another event occurs first.
    pub fn wake_at(&self) -> Option<Duration> {
        match &self.phase {
            Phase::Standby(standby) => standby.wake_at(),
            Phase::Claimed(claimed) => claimed.wake_at(),
            Phase::Expecting(expecting) => expecting.wake_at(),
            Phase::Running(running) => running.wake_at(),
            Phase::Saving(saving) => saving.wake_at(),
            Phase::Leaving(_) | Phase::Done => None,
        }
    }

    /// Returns the name of the phase: `standby`, `claimed`, `running`, `stopping`, `saving` or `done`.
    pub fn phase(&self) -> &'static str {
        match &self.phase {
            Phase::Standby(_) => "standby",
            Phase::Claimed(_) => "claimed",
            Phase::Running(running) if running.is_stopping() => "stopping",
            Phase::Running(_) | Phase::Expecting(_) => "running",
            Phase::Saving(_) | Phase::Leaving(_) => "saving",
            Phase::Done => "done",
        }
    }

    /// Returns the epoch and the newest version, or `None` if the agent does not own the name.
    pub fn owned(&self) -> Option<(Epoch, Option<Version>)> {
        let own = match &self.phase {
            Phase::Claimed(claimed) => &claimed.own,
            Phase::Running(running) => &running.own,
            Phase::Saving(saving) => &saving.own,
            _ => return None,
        };
        Some((own.epoch, own.saves.version))
    }

    /// Returns the role to report to a cluster manager.
    pub fn role(&self) -> Role {
        match &self.phase {
            Phase::Standby(standby) if standby.is_promoted() => Role::Promoting,
            Phase::Standby(_) | Phase::Done => Role::Unpromoted,
            Phase::Claimed(_) => Role::Promoting,
            Phase::Expecting(expecting) if expecting.is_leaving() => Role::Demoting,
            Phase::Expecting(_) | Phase::Running(_) => Role::Promoted,
            Phase::Leaving(Leaving(After::Demotion)) => Role::Lost,
            Phase::Saving(_) | Phase::Leaving(_) => Role::Demoting,
        }
    }

    /// Returns the reason why a cluster manager's last order has not completed, or why the ownership ended.
    pub fn trouble(&self) -> Option<&str> {
        self.memory.trouble.as_deref()
    }

    /// Returns the newest version that a standby has written to the path.
    pub fn received(&self) -> Option<Version> {
        match &self.phase {
            Phase::Standby(standby) => standby.received(),
            _ => None,
        }
    }

    /// Returns the status to report to this agent's node.
    pub fn status(&self) -> Status {
        match &self.phase {
            Phase::Running(running) => running.own.saves.unsaved.status(),
            Phase::Saving(saving) => saving.own.saves.unsaved.status(),
            _ => Status::default(),
        }
    }
}

impl Phase {
    pub(super) fn handle(self, context: &mut Context<'_>, event: Event) -> Self {
        match self {
            Self::Standby(standby) => standby.handle(context, event),
            Self::Claimed(claimed) => claimed.handle(context, event),
            Self::Expecting(expecting) => expecting.handle(context, event),
            Self::Running(running) => running.handle(context, event),
            Self::Saving(saving) => saving.handle(context, event),
            Self::Leaving(leaving) => leaving.handle(context, event),
            Self::Done => Self::Done,
        }
    }
}

/// The state that outlives an ownership: the name, and the mark next to the path.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) name: Name,
    pub(super) mark: Option<Mark>,
    written: Option<Mark>,
    /// Whether the first standby claims the name again. See [`Settings::resumed`].
    pub(super) resumed: bool,
    trouble: Option<String>,
}

impl Memory {
    /// Returns the versions that this agent has pinned.
    pub(super) fn pins(&self) -> BTreeSet<Version> {
        self.mark.as_ref().map(|mark| mark.pins.clone()).unwrap_or_default()
    }

    pub(super) fn set_pins(&mut self, pins: BTreeSet<Version>) {
        if let Some(mark) = &mut self.mark {
            mark.pins = pins;
        }
    }

    /// Records the newest pinned version that is known to be good.
    pub(super) fn set_good(&mut self, good: Option<Version>) {
        if let Some(mark) = &mut self.mark {
            mark.good = good;
        }
    }

    /// Records that the newest version takes precedence over the state at the path.
    pub(super) fn set_outdated(&mut self, epoch: Epoch) {
        self.set(epoch, Held::Copy, None);
    }

    /// Records that the state at the path belongs to this epoch and was last written by a command.
    pub(super) fn set_held(&mut self, epoch: Epoch, held: Held) {
        self.set(epoch, held, None);
    }

    /// Records that a version is about to replace the state at the path.
    pub(super) fn expect_copy(&mut self, epoch: Epoch) {
        if self.mark.as_ref().is_none_or(|mark| mark.held != Held::Copy) {
            self.set(epoch, Held::Copy, None);
        }
    }

    /// Records that a version was written to the path.
    pub(super) fn set_copy(&mut self, digest: Option<Digest>) {
        if let Some(mark) = self.mark.as_mut().filter(|mark| mark.held == Held::Copy && digest.is_some()) {
            mark.digest = digest;
        }
    }

    /// Records that a claim is being sent in this epoch, so the next epoch may be this agent's.
    pub(super) fn set_claiming(&mut self, epoch: Option<Epoch>) {
        if let Some(mark) = &mut self.mark {
            (mark.epoch, mark.claiming) = (epoch.unwrap_or(mark.epoch), true);
        }
    }

    /// Records that the name is owned in this epoch and the state at the path is still the newest.
    pub(super) fn set_claimed(&mut self, epoch: Epoch) {
        if let Some(mark) = &mut self.mark {
            (mark.epoch, mark.claiming) = (epoch, false);
        }
    }

    /// Records the path's fingerprint when a snapshot was saved. Until it changes, the path is older than the newest
    /// version.
    pub(super) fn set_snapshot(&mut self, content: u64) {
        if let Some(mark) = &mut self.mark {
            mark.snapshot = Some(content);
        }
    }

    fn set(&mut self, epoch: Epoch, held: Held, digest: Option<Digest>) {
        let before = self.mark.take();
        let (good, snapshot, pins) = before.map(|mark| (mark.good, mark.snapshot, mark.pins)).unwrap_or_default();
        let name = self.name.clone();
        self.mark = Some(Mark { name, epoch, claiming: false, held, digest, good, snapshot, pins });
    }
}

/// The context in which a phase handles an event.
pub(super) struct Context<'a> {
    pub(super) now: Duration,
    pub(super) settings: &'a Settings,
    pub(super) memory: &'a mut Memory,
    /// The epoch to include in notes.
    pub(super) epoch: Option<Epoch>,
    actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    pub(super) fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    /// Writes the mark, if it changed.
    pub(super) fn write(&mut self) {
        if self.memory.mark != self.memory.written
            && let Some(mark) = self.memory.mark.clone()
        {
            self.memory.written = Some(mark.clone());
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

    pub(super) fn exit(&mut self, exit: Exit) -> Phase {
        self.act(Action::Exit(exit));
        Phase::Done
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

/// The state of one ownership.
#[derive(Debug)]
pub(super) struct Own {
    pub(super) epoch: Epoch,
    /// `None` if the name was claimed without a lease.
    pub(super) lease: Option<Lease>,
    pub(super) saves: Saves,
}

/// The phase in which the name is being released, or was lost.
#[derive(Debug)]
pub(super) struct Leaving(After);

/// The next step after the ownership ends.
#[derive(Debug)]
enum After {
    /// Return to standby.
    Standby,
    /// Wait for the demotion. The application is still running, and the cluster manager must stop it first.
    Demotion,
    Exit(Exit),
    /// Exit after a lost lease. The name's current owner determines the error code.
    Explain {
        epoch: Epoch,
        message: String,
        hint: &'static str,
    },
}

impl Leaving {
    /// Releases the name, then exits.
    pub(super) fn exit(context: &mut Context<'_>, exit: Exit) -> Phase {
        context.act(Action::Release(context.epoch.unwrap_or_default()));
        Phase::Leaving(Self(After::Exit(exit)))
    }

    /// Releases the name, then returns to standby.
    pub(super) fn stand_by(context: &mut Context<'_>) -> Phase {
        context.act(Action::Release(context.epoch.unwrap_or_default()));
        Phase::Leaving(Self(After::Standby))
    }

    /// Reports a lost ownership under a cluster manager. The application's state stays at the path until the demotion.
    pub(super) fn lost_under_manager(context: &mut Context<'_>, why: &str) -> Phase {
        context.say(Topic::Lost, None, format!("{} is no longer owned by this node: {why}", context.memory.name));
        Phase::Leaving(Self(After::Demotion))
    }

    /// Reports a lost lease. A standby agent returns to standby, unless it was already `asked` to exit.
    pub(super) fn lost(context: &mut Context<'_>, epoch: Epoch, why: &str, asked: bool) -> Phase {
        let message = format!("the lease is lost: {why}");
        context.say(Topic::Lost, None, message.clone());
        if (context.settings.standby || context.settings.managed) && !asked {
            return Phase::Standby(Standby::start(context));
        }
        let hint = match asked {
            true => "check the path for unsaved changes, which exist only there",
            false => "use --standby to wait for the next takeover; the command was stopped",
        };
        context.act(Action::Look { wait: false, path: false });
        Phase::Leaving(Self(After::Explain { epoch, message, hint }))
    }

    fn handle(self, context: &mut Context<'_>, event: Event) -> Phase {
        match (self.0, event) {
            (After::Explain { epoch, message, hint }, Event::Seen(seen, _)) => {
                let error = match seen {
                    None => Error::new(Code::NotFound, message),
                    Some(seen) if seen.epoch != epoch || seen.owner.is_none() => Error::new(Code::Conflict, message),
                    // The cluster was unreachable, and is reachable again.
                    Some(_) => Error::unavailable(message),
                };
                context.exit(Exit::Fault(error.hint(hint).into()))
            }
            (After::Explain { message, hint, .. }, Event::Failed(_)) => {
                context.exit(Exit::Fault(Error::unavailable(message).hint(hint).into()))
            }
            (After::Demotion, Event::Order(Order::Demote)) => Phase::Standby(Standby::start(context)),
            (After::Demotion, Event::Order(Order::End(_))) => context.exit(Exit::Done),
            (after @ (After::Standby | After::Exit(_)), Event::Released(released)) => {
                let text = match released {
                    Ok(()) => "the lease was released".into(),
                    Err(fault) => format!("the lease could not be released and will expire: {fault}"),
                };
                context.say(Topic::Released, None, text);
                match after {
                    After::Exit(exit) => context.exit(exit),
                    _ => Phase::Standby(Standby::start(context)),
                }
            }
            (after, _) => Phase::Leaving(Self(after)),
        }
    }
}
