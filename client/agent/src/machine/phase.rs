//! The state machine: passes each event to the current phase, and starts the next phase when that one ends.

use std::time::Duration;

use cairn_client_protocol::api::apps::Disruption;
use cairn_client_protocol::fault::Fault;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};

use super::abandoning::Abandoning;
use super::action::Action;
use super::changes::Status;
use super::claimed::Claimed;
use super::context::Context;
use super::event::{Event, Order};
use super::executing::Executing;
use super::expecting::Expecting;
use super::incidents::{Incident, Incidents};
use super::leaving::Leaving;
use super::lost::Lost;
use super::mark::Mark;
use super::memory::Memory;
use super::observed::Observed;
use super::role::Role;
use super::running::Running;
use super::saving::Saving;
use super::serving::Relocation;
use super::settings::{Capture, Settings};
use super::standby::Standby;
use super::start::{Circumstances, Promotion};
use super::takeover::TakeoverTimer;
use super::transition::{Next, Transition};

/// A failover agent's life cycle.
#[derive(Debug)]
pub struct Machine {
    settings: Settings,
    memory: Memory,
    phase: Phase,
    observed: Observed,
    takeovers: TakeoverTimer,
    incidents: Incidents,
}

/// The current phase of an agent.
#[derive(Debug)]
enum Phase {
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
    /// The command has stopped, and an operator's task is being executed.
    Executing(Executing),
    /// The local files have lost a write, and the command is being killed.
    Abandoning(Abandoning),
    /// The name is being released, or was lost.
    Leaving(Leaving),
    Lost(Lost),
    /// The agent has exited.
    Done,
}

impl Machine {
    /// Returns a new machine and its first actions. `mark` is the mark that an earlier agent left next to the path.
    pub fn start(now: Duration, settings: Settings, name: Name, mark: Option<Mark>) -> (Self, Vec<Action>) {
        let resumed = settings.managed && settings.resumed;
        let memory = Memory::new(name, mark, resumed);
        let mut machine = Self {
            incidents: Incidents::new(settings.follows_other_machine),
            settings,
            memory,
            phase: Phase::Done,
            observed: Observed::default(),
            takeovers: TakeoverTimer::default(),
        };
        let actions = machine.step(now, |context, _| Phase::enter(context, Transition::Standby));
        (machine, actions)
    }

    /// Handles an event and returns the resulting actions.
    pub fn handle(&mut self, now: Duration, event: Event) -> Vec<Action> {
        self.observed.record(now, &self.settings, &event);
        self.takeovers.record(now, &event);
        self.memory.serving.record(now, &self.settings, &event);
        if matches!(self.phase, Phase::Standby(_)) {
            self.incidents.record_on_standby(&event, self.memory.mark.as_ref());
        }
        match &event {
            Event::Order(Order::Promote | Order::Demote) => self.memory.trouble = None,
            Event::Seen(seen, _) => self.memory.segment = seen.as_ref().map(|seen| seen.segment),
            Event::Claimed { registered: Some(segment), .. } => self.memory.segment = Some(*segment),
            _ => {}
        }
        let is_exiting = self.is_exiting();
        let actions = self.step(now, |context, phase| match event {
            Event::Damaged(fault) => phase.abandon(context, &fault, is_exiting),
            event => phase.handle(context, event),
        });
        self.incidents.record_actions(&actions);
        let is_stopping = matches!(&self.phase, Phase::Running(running) if running.is_stopping());
        // A standby that may claim the name counts as promoting, but owns nothing yet.
        let role = if matches!(self.phase, Phase::Standby(_)) { Role::Unpromoted } else { self.role() };
        self.observed.set_role(now, &self.settings, role, is_stopping);
        actions
    }

    fn step(&mut self, now: Duration, next: impl FnOnce(&mut Context<'_>, Phase) -> Phase) -> Vec<Action> {
        let epoch = self.owned().map(|(epoch, _)| epoch);
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        let mut context = Context::new(now, &self.settings, &mut self.memory, epoch);
        self.phase = next(&mut context, phase);
        context.into_actions()
    }

    /// Returns when to call [`Machine::handle`] with [`Event::Tick`], unless another event occurs first.
    pub fn wake_at(&self) -> Option<Duration> {
        match &self.phase {
            Phase::Standby(standby) => standby.wake_at(),
            Phase::Claimed(claimed) => claimed.wake_at(),
            Phase::Expecting(expecting) => expecting.wake_at(),
            Phase::Running(running) => running.wake_at(),
            Phase::Saving(saving) => saving.wake_at(),
            Phase::Executing(executing) => executing.wake_at(),
            Phase::Lost(lost) => lost.wake_at(),
            Phase::Abandoning(_) | Phase::Leaving(_) | Phase::Done => None,
        }
    }

    /// Returns the name of the phase: `standby`, `claimed`, `running`, `stopping`, `saving` or `done`.
    pub fn phase(&self) -> &'static str {
        match &self.phase {
            Phase::Standby(_) => "standby",
            Phase::Claimed(_) => "claimed",
            Phase::Running(running) if running.is_stopping() => "stopping",
            Phase::Abandoning(_) => "stopping",
            Phase::Running(_) | Phase::Expecting(_) => "running",
            Phase::Saving(_) | Phase::Executing(_) | Phase::Leaving(_) | Phase::Lost(_) => "saving",
            Phase::Done => "done",
        }
    }

    /// Returns whether the agent is on its way to exit.
    pub fn is_exiting(&self) -> bool {
        match &self.phase {
            Phase::Running(running) => running.is_exiting(),
            Phase::Saving(saving) => saving.is_exiting(),
            Phase::Leaving(leaving) => leaving.is_exiting(),
            Phase::Abandoning(_) | Phase::Lost(_) | Phase::Done => true,
            Phase::Standby(_) | Phase::Claimed(_) | Phase::Expecting(_) | Phase::Executing(_) => false,
        }
    }

    /// Returns whether the agent waits to take over, and needs [`Event::NodeReplaced`].
    pub fn stands_by(&self) -> bool {
        self.settings.standby && matches!(self.phase, Phase::Standby(_))
    }

    /// Returns whether the driver may accept an operator's task now. Under a cluster manager it never may.
    pub fn takes_tasks(&self) -> bool {
        matches!(&self.phase, Phase::Running(running) if running.takes_tasks())
    }

    /// Returns the reason why the owner's command serves no clients, if one is known.
    pub fn disruption(&self) -> Option<Disruption> {
        self.memory.serving.disruption().filter(|_| matches!(self.phase, Phase::Running(_)))
    }

    /// Returns the move for which the driver should find a standby.
    pub fn relocation(&self) -> Option<Relocation> {
        self.memory.serving.relocation(&self.settings).filter(|_| self.takes_tasks())
    }

    /// Returns the last of the [starts](Observed::starts).
    pub fn last_incident(&self) -> Option<&Incident> {
        self.incidents.last.as_ref()
    }

    /// Returns the epoch and the newest version, or `None` if the agent does not own the name.
    pub fn owned(&self) -> Option<(Epoch, Option<Version>)> {
        let own = match &self.phase {
            Phase::Claimed(claimed) => &claimed.own,
            Phase::Running(running) => &running.own,
            Phase::Saving(saving) => &saving.own,
            Phase::Executing(executing) => &executing.own,
            Phase::Abandoning(abandoning) => &abandoning.own,
            _ => return None,
        };
        Some((own.epoch, own.saves.version))
    }

    /// Returns the registration of the name that the agent has last seen or made.
    pub fn segment(&self) -> Option<SegmentId> {
        self.memory.segment
    }

    /// Returns the machine's part of the facts for a decision about the state at the path.
    pub fn circumstances(&self) -> Circumstances {
        let promotion = match &self.phase {
            Phase::Standby(standby) if standby.is_resumed() => Some(Promotion::Resumed),
            Phase::Standby(_) if self.settings.managed => Some(Promotion::Fresh),
            _ => None,
        };
        Circumstances {
            promotion,
            unsaved_stop: self.memory.unsaved_stop.map(|stop| stop.content),
            begins_synced: self.settings.capture == Capture::Sync && self.owned().is_none(),
            is_standby: self.settings.standby,
            // A cluster manager runs only one copy, and decides where.
            accepts_orphans: self.settings.accepts_orphans || self.settings.managed,
        }
    }

    /// Returns the role to report to a cluster manager.
    pub fn role(&self) -> Role {
        match &self.phase {
            Phase::Standby(standby) if standby.is_promoted() => Role::Promoting,
            Phase::Standby(_) | Phase::Done => Role::Unpromoted,
            Phase::Claimed(_) | Phase::Executing(_) => Role::Promoting,
            Phase::Expecting(expecting) if expecting.is_leaving() => Role::Demoting,
            Phase::Expecting(_) | Phase::Running(_) => Role::Promoted,
            Phase::Leaving(leaving) if leaving.awaits_demotion() => Role::Lost,
            Phase::Saving(_) | Phase::Abandoning(_) | Phase::Leaving(_) | Phase::Lost(_) => Role::Demoting,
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

    /// Returns the facts about the command to report to this agent's node.
    pub fn observed(&self) -> Observed {
        let is_returning = match &self.phase {
            Phase::Standby(standby) => standby.is_returning(),
            Phase::Running(running) => running.is_losing_lease(),
            Phase::Lost(lost) => lost.is_returning(),
            _ => false,
        };
        Observed {
            is_managed: self.settings.managed,
            is_returning,
            is_exiting: self.is_exiting(),
            takeover: self.takeovers.last,
            starts: self.incidents.counts,
            track_record: self.memory.mark.as_ref().map(|mark| mark.track_record).unwrap_or_default(),
            path_problem: if let Phase::Standby(standby) = &self.phase { standby.path_problem() } else { None },
            ..self.observed
        }
    }

    /// Returns the status to report to this agent's node.
    pub fn status(&self) -> Status {
        match &self.phase {
            Phase::Running(running) => running.own.saves.unsaved.status(),
            Phase::Saving(saving) => saving.own.saves.unsaved.status(),
            Phase::Abandoning(abandoning) => abandoning.own.saves.unsaved.status(),
            _ => Status::default(),
        }
    }
}

impl Phase {
    fn handle(self, context: &mut Context<'_>, event: Event) -> Self {
        match self {
            Self::Standby(standby) => Self::resolve(standby.handle(context, event), context, Self::Standby),
            Self::Claimed(claimed) => Self::resolve(claimed.handle(context, event), context, Self::Claimed),
            Self::Expecting(expecting) => Self::resolve(expecting.handle(context, event), context, Self::Expecting),
            Self::Running(running) => Self::resolve(running.handle(context, event), context, Self::running),
            Self::Saving(saving) => Self::resolve(saving.handle(context, event), context, Self::Saving),
            Self::Executing(executing) => Self::resolve(executing.handle(context, event), context, Self::Executing),
            Self::Abandoning(abandoning) => {
                Self::resolve(abandoning.handle(context, &event), context, Self::Abandoning)
            }
            Self::Leaving(leaving) => Self::resolve(leaving.handle(context, event), context, Self::Leaving),
            Self::Lost(lost) => Self::resolve(lost.handle(context, event), context, Self::Lost),
            Self::Done => Self::Done,
        }
    }

    /// Ends any ownership, because the state is damaged.
    fn abandon(self, context: &mut Context<'_>, fault: &Fault, is_exiting: bool) -> Self {
        let own = match self {
            Self::Claimed(claimed) => claimed.own,
            Self::Running(running) => running.own,
            Self::Saving(saving) => saving.own,
            Self::Executing(executing) => executing.own,
            other => return other,
        };
        Self::resolve(Abandoning::start(context, own, fault, is_exiting), context, Self::Abandoning)
    }

    /// Starts a phase. `Claimed` and `Leaving` end at once if they have nothing to wait for.
    fn enter(context: &mut Context<'_>, transition: Transition) -> Self {
        match transition {
            Transition::Standby => Self::Standby(Standby::start(context)),
            Transition::Claimed { epoch, head, here } => {
                Self::resolve(Claimed::start(context, epoch, head, here), context, Self::Claimed)
            }
            Transition::Resumed { own, head, here } => {
                Self::resolve(Claimed::resume(context, own, head, here), context, Self::Claimed)
            }
            Transition::Restarted(own) => Self::resolve(Claimed::restart(context, own), context, Self::Claimed),
            Transition::Reclaimed { epoch, head, here, exit } => {
                Self::resolve(Claimed::only_save(context, epoch, head, here, exit), context, Self::Claimed)
            }
            Transition::Executing(own, task) => Self::Executing(Executing::start(context, own, task)),
            Transition::Expecting => Self::Expecting(Expecting::start(context)),
            Transition::Running(own) => Self::running(Running::start(context, own)),
            Transition::Saving(own, last_save) => Self::Saving(Saving::start(context, own, last_save)),
            Transition::Leaving(departure) => {
                Self::resolve(Leaving::start(context, departure), context, Self::Leaving)
            }
            Transition::Lost { epoch, message, asked } => Self::Lost(Lost::start(context, epoch, message, asked)),
            Transition::Done(exit) => {
                context.act(Action::Exit(exit));
                Self::Done
            }
        }
    }

    /// Returns the phase that results from `next`. `stay` wraps a phase that continues.
    fn resolve<P>(next: Next<P>, context: &mut Context<'_>, stay: fn(P) -> Self) -> Self {
        match next {
            Next::Stay(phase) => stay(phase),
            Next::Enter(transition) | Next::Forward(transition, None) => Self::enter(context, transition),
            Next::Forward(transition, Some(order)) => {
                Self::enter(context, transition).handle(context, Event::Order(order))
            }
        }
    }

    fn running(running: Running) -> Self {
        Self::Running(Box::new(running))
    }
}
