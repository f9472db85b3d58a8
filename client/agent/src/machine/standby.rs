//! Standby: the agent does not own the name.
//!
//! While another node holds the lease, each new version is loaded to this node and written to the path. When the
//! lease has ended, the agent claims the name in its [`Turn`].

mod refusal;

use std::ops::ControlFlow;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::Fault;
use cairn_client_protocol::status_file::PathProblem;
use cairn_store::application::Report;
use cairn_store::segment::{Epoch, Version};

use super::action::{Action, Exit, Topic};
use super::context::{Context, RETRY_BACKOFF};
use super::event::{Event, Here, Order, Refusal, Seen};
use super::mark::Held;
use super::pins::{Good, STEADY};
use super::transition::{Next, Transition};
use super::turn::{Turn, Turns};

/// Delay before an agent without state registers a new name, so that an agent with state can register it first.
const REGISTER_DELAY: Duration = Duration::from_secs(1);
/// Interval at which the name is checked while its former owner has a head start.
const DEFER_INTERVAL: Duration = Duration::from_millis(200);
/// Delays before retrying a claim that was refused although no other node holds the lease. They start short, because a
/// move to another node ends within moments.
const REFUSED_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(200), Duration::from_secs(3));
/// Time for which a name that was released for a move is reserved for its target.
const MOVE_MAX: Duration = Duration::from_secs(10);
/// Number of refused claims after which an agent without `--standby` gives up.
const REFUSALS_MAX: u32 = 5;

/// The phase in which the agent waits to take over.
#[derive(Debug)]
pub(super) struct Standby {
    step: StandbyStep,
    turns: Turns,
    /// Whether the path may have unsaved files of this agent's last ownership.
    has_own_files: bool,
    /// A pending order to exit or to release the name. It waits for the reply to a claim, and for the state of a
    /// killed agent to be saved.
    leaving: Option<Order>,
    /// Whether this agent should claim the name. Under a cluster manager, that requires a promotion.
    promoted: bool,
    /// Whether the previous agent was killed while promoted. Its state is saved first.
    resumed: bool,
    /// Whether the next check must not wait for a change.
    ordered: bool,
    /// The newest version that was written to the path.
    received: Option<Version>,
    /// Time since which requests have been failing.
    failing_since: Option<Duration>,
    backoff: Backoff,
    /// The epoch in which the name is free while this agent has no state for it, and the time when that was first seen.
    free_since: Option<(Option<Epoch>, Duration)>,
    /// Whether the name that is being claimed has had another owner.
    has_run_elsewhere: bool,
    /// Time until which a refused claim is not reported, because the name may have been released for a move.
    quiet_until: Option<Duration>,
    /// The last epoch in which this agent has reported that it stands by.
    joined: Option<Epoch>,
    refusals: u32,
    /// The epoch in which another node has a newer pin than this agent, and the time when that was first seen.
    newer: Option<(Epoch, Duration)>,
    /// The epoch of the last refused claim.
    refused: Option<Option<Epoch>>,
    refused_backoff: Backoff,
    /// Whether a rule, and not a faster node, was the reason for that refusal.
    is_barred: bool,
    path_problem: Option<PathProblem>,
}

#[derive(Debug)]
enum StandbyStep {
    Looking,
    /// The newest version is being loaded while another node owns the name.
    Following,
    /// The claim is delayed until this time, so that another node can claim first.
    Yielding(Duration, Option<Seen>, Here),
    /// The newest version is being loaded before the claim.
    Preparing(Epoch, Here),
    Claiming(Option<Epoch>, Here),
    /// A step failed and is retried at this time.
    Pausing(Duration),
    /// A pin from this agent's previous ownership is being removed.
    Unpinning,
}

impl Standby {
    pub(super) fn start(context: &mut Context<'_>) -> Self {
        context.epoch = None;
        context.act(Action::Look { wait: false, path: true });
        let resumed = std::mem::take(&mut context.memory.resumed);
        Self {
            step: StandbyStep::Looking,
            leaving: None,
            turns: Turns::default(),
            has_own_files: context.memory.mark.as_ref().is_some_and(|mark| mark.held != Held::Copy),
            is_barred: false,
            path_problem: None,
            promoted: !context.settings.managed || resumed,
            resumed,
            ordered: false,
            received: None,
            failing_since: None,
            backoff: RETRY_BACKOFF,
            free_since: None,
            has_run_elsewhere: false,
            quiet_until: None,
            joined: None,
            refusals: 0,
            newer: None,
            refused: None,
            refused_backoff: REFUSED_BACKOFF,
        }
    }

    pub(super) fn is_promoted(&self) -> bool {
        self.promoted
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.resumed
    }

    /// Returns whether other standbys should leave the name to this one.
    pub(super) fn is_returning(&self) -> bool {
        self.promoted && self.has_own_files && !self.is_barred
    }

    pub(super) fn path_problem(&self) -> Option<PathProblem> {
        self.path_problem
    }

    pub(super) fn received(&self) -> Option<Version> {
        self.received
    }

    pub(super) fn wake_at(&self) -> Option<Duration> {
        match self.step {
            StandbyStep::Yielding(at, ..) | StandbyStep::Pausing(at) => Some(at),
            _ => None,
        }
    }

    pub(super) fn handle(mut self, context: &mut Context<'_>, event: Event) -> Next<Self> {
        if let Event::Order(order) = event {
            return self.ordered(context, order);
        }
        match (std::mem::replace(&mut self.step, StandbyStep::Looking), event) {
            (StandbyStep::Looking, Event::Seen(seen, here)) => return self.seen(context, seen, here),
            (
                step @ (StandbyStep::Following | StandbyStep::Preparing(..)),
                Event::Received { version, digest, .. },
            ) if !self.promoted || matches!(step, StandbyStep::Following) => {
                self.received = version;
                context.memory.set_copy(digest);
                context.write();
                self.look(context, true);
            }
            (StandbyStep::Unpinning, Event::Unpinned(version)) => {
                let mut pins = context.memory.pins();
                pins.remove(&version);
                context.memory.set_pins(pins);
                context.write();
                self.look(context, false);
            }
            // The pin remains, which only costs space.
            (StandbyStep::Unpinning, Event::NotPinned(_)) => self.look(context, true),
            (StandbyStep::Yielding(at, seen, here), Event::Tick) if at <= context.now => {
                self.prepare(context, seen, here)
            }
            (StandbyStep::Pausing(at), Event::Tick) if at <= context.now => self.look(context, false),
            (StandbyStep::Preparing(epoch, here), Event::Received { digest, .. }) => {
                context.memory.set_copy(digest);
                context.write();
                self.claim(context, Some(epoch), here);
            }
            (StandbyStep::Claiming(if_epoch, here), Event::Claimed { epoch, head, .. }) => {
                let here = if if_epoch.is_none() { here.after_registration(head.is_some()) } else { here };
                if matches!(here, Here::Ours { .. }) {
                    context.memory.set_claimed(epoch);
                    context.write();
                }
                if self.has_run_elsewhere && head.is_none() && here == Here::Nothing {
                    let text = format!(
                        "warning: {} has run before but no version was saved, so it starts empty. Any state is still on \
                         the machine where it ran",
                        context.memory.name
                    );
                    context.say(Topic::Claimed, None, text);
                }
                return Next::Forward(Transition::Claimed { epoch, head, here }, self.leaving);
            }
            (StandbyStep::Claiming(epoch, _), Event::Refused(fault)) => return self.refused(context, epoch, fault),
            (_, Event::NodeReplaced) => {
                return match self.leaving {
                    Some(order @ Order::End(_)) => self.leave(context, order),
                    _ => Next::exit(Exit::NodeReplaced),
                };
            }
            (_, Event::Failed(fault)) => return self.failed(context, fault),
            (step, _) => self.step = step,
        }
        Next::Stay(self)
    }

    fn ordered(mut self, context: &mut Context<'_>, order: Order) -> Next<Self> {
        let is_claiming = matches!(self.step, StandbyStep::Claiming(..));
        match order {
            Order::End(_) | Order::Demote if is_claiming || self.resumed => self.leaving = Some(order),
            // The order timed out. The state remains at the path, unsaved.
            Order::Cancel if self.resumed => {
                if let Some(Order::End(_)) = self.leaving.take() {
                    let hint = format!("it is at {}", context.settings.state.display());
                    let message = "the state that a killed agent left could not be saved".into();
                    return Next::exit(Exit::Failed { code: 1, message, hint });
                }
            }
            Order::Cancel if is_claiming => {
                self.leaving.get_or_insert(Order::Demote);
            }
            Order::End(_) => return self.leave(context, order),
            Order::Promote if !self.promoted => {
                self.promoted = true;
                self.ordered = true;
                if matches!(self.step, StandbyStep::Looking | StandbyStep::Pausing(_)) {
                    self.look(context, false);
                }
            }
            Order::Promote => self.leaving = self.leaving.filter(|order| *order != Order::Demote),
            Order::Demote | Order::Cancel => self.promoted = !context.settings.managed,
            Order::Save | Order::Pass(_) | Order::Execute(_) => {}
        }
        Next::Stay(self)
    }

    /// Exits, or stops trying to claim the name. This agent does not own it and has nothing to save.
    fn leave(mut self, context: &mut Context<'_>, order: Order) -> Next<Self> {
        if let Order::End(_) = order {
            context.say(Topic::Ended, None, "exited while on standby");
            return Next::exit(Exit::Done);
        }
        self.promoted = false;
        self.look(context, false);
        Next::Stay(self)
    }

    fn look(&mut self, context: &mut Context<'_>, wait: bool) {
        self.step = StandbyStep::Looking;
        let wait = wait && !std::mem::take(&mut self.ordered);
        context.act(Action::Look { wait, path: true });
    }

    /// Decides what to do about the name.
    fn seen(mut self, context: &mut Context<'_>, seen: Option<Seen>, here: Here) -> Next<Self> {
        self.failing_since = None;
        self.backoff.reset();
        let is_resumable = matches!(here, Here::Ours { .. }) || seen.as_ref().is_some_and(|seen| seen.ours);
        if self.resumed && !is_resumable {
            // There is neither a state to save nor an ownership to release.
            (self.resumed, self.promoted) = (false, false);
        }
        if let Some(order) = self.leaving.take_if(|_| !self.resumed) {
            return self.leave(context, order);
        }
        self.has_own_files = matches!(here, Here::Ours { .. });
        let turn = if self.promoted { self.turns.next(context.now, seen.as_ref(), here) } else { Turn::Follow };
        self.path_problem = refusal::problem(context, here, seen.as_ref(), &turn);
        if let Here::Refused(why) = here
            && (turn != Turn::Follow || why == Refusal::Covered)
        {
            return self.refuse(context, why);
        }
        match (turn, &seen) {
            (Turn::Follow, Some(other)) if !context.settings.standby && !context.settings.managed => {
                let error = leased(context, other, here);
                return Next::exit(Exit::Fault(error.into()));
            }
            (Turn::Follow, other) => self.follow(context, other.as_ref(), here),
            (Turn::Defer, _) => {
                let text = "standing by: the lease has expired, but its holder may have unsaved files and goes first";
                context.say_once(Topic::StandingBy, None, text);
                self.step = StandbyStep::Pausing(context.now + DEFER_INTERVAL);
            }
            // A full node can still claim, and would be faster than the standby to which it has handed over.
            (Turn::Claim(_), _) if context.memory.evacuated_at.is_some_and(|at| context.now < at + MOVE_MAX) => {
                self.step = StandbyStep::Pausing(context.now + DEFER_INTERVAL);
            }
            (Turn::Claim(_), None) if context.settings.managed && here == Here::Nothing => {
                return Next::Enter(Transition::Expecting);
            }
            (Turn::Claim(delay), _) => {
                let register_at = self.register_at(context, seen.as_ref(), here);
                if register_at > context.now {
                    // Check the name again after the delay: another agent may have registered it.
                    self.step = StandbyStep::Pausing(register_at);
                } else if context.settings.standby && !delay.is_zero() {
                    self.step = StandbyStep::Yielding(context.now + delay, seen, here);
                } else {
                    self.prepare(context, seen, here);
                }
            }
        }
        Next::Stay(self)
    }

    fn refuse(mut self, context: &mut Context<'_>, why: Refusal) -> Next<Self> {
        match refusal::refuse(context, why) {
            ControlFlow::Continue(retry_at) => self.step = StandbyStep::Pausing(retry_at),
            ControlFlow::Break(exit) => return Next::exit(exit),
        }
        Next::Stay(self)
    }

    /// Returns when an agent without state may register a name that has no version.
    fn register_at(&mut self, context: &Context<'_>, seen: Option<&Seen>, here: Here) -> Duration {
        let is_new = seen.is_none_or(|seen| seen.head.is_none() && !seen.ours);
        if !is_new || here != Here::Nothing || context.settings.managed {
            self.free_since = None;
            return context.now;
        }
        // An agent that has just registered the name is about to claim it.
        let epoch = seen.map(|seen| seen.epoch);
        self.free_since.take_if(|(free_in, _)| *free_in != epoch);
        let (_, since) = *self.free_since.get_or_insert((epoch, context.now));
        since + REGISTER_DELAY
    }

    /// Loads the newest version while another node owns the name.
    fn follow(&mut self, context: &mut Context<'_>, seen: Option<&Seen>, here: Here) {
        self.quiet_until = None;
        let Some(seen) = seen else { return self.look(context, true) };
        if self.joined.replace(seen.epoch) != Some(seen.epoch) {
            context.act(Action::Report(Report::Joined));
        }
        match Good::outdated(&context.memory.pins(), &seen.pinned) {
            None => self.newer = None,
            Some(version) => {
                let since =
                    self.newer.filter(|(epoch, _)| *epoch == seen.epoch).map_or(context.now, |(_, since)| since);
                self.newer = Some((seen.epoch, since));
                // Until then, this pin may protect the only version from which the command can start.
                if context.now.saturating_sub(since) >= STEADY {
                    self.step = StandbyStep::Unpinning;
                    return context.act(Action::Unpin(version));
                }
            }
        }
        if self.promoted && context.settings.managed {
            context.say_once(Topic::Waiting, seen.head, leased(context, seen, Here::Nothing).message);
        }
        let owner = seen.owner_name();
        let state = context.settings.state.display();
        let text = match here {
            Here::Foreign if !context.settings.managed => format!(
                "standing by: {owner} owns the name, in epoch {}. {state} holds a state that was not saved under this \
                 name: it is left as it is until this node takes over. To use it instead, run `cairn rollback {} \
                 --files {state}`",
                seen.epoch, context.memory.name
            ),
            _ => format!("standing by: {owner} owns the name, in epoch {}", seen.epoch),
        };
        context.say_once(Topic::StandingBy, seen.head, text);
        self.step = StandbyStep::Following;
        receive(context, seen, may_replace(context, here));
    }

    /// Loads the newest version before the claim, so that the takeover needs no transfer.
    fn prepare(&mut self, context: &mut Context<'_>, seen: Option<Seen>, here: Here) {
        let if_epoch = seen.as_ref().map(|seen| seen.epoch);
        let is_released = seen.as_ref().is_some_and(|seen| seen.owner.is_none());
        self.quiet_until = is_released.then(|| self.quiet_until.unwrap_or(context.now + MOVE_MAX));
        self.has_run_elsewhere = seen.as_ref().is_some_and(|seen| !seen.ours);
        let ours = matches!(here, Here::Ours { .. });
        let Some(seen) = seen.filter(|seen| seen.head.is_some() && !ours) else {
            return self.claim(context, if_epoch, here);
        };
        self.step = StandbyStep::Preparing(seen.epoch, here);
        // The target of a move has only seconds to claim the released name, which is too short to unpack a large
        // directory. A standby that has written earlier versions to the path does that after the claim.
        let is_handed_over = is_released && self.received.is_some() && here == Here::Copy;
        receive(context, &seen, may_replace(context, here) && !is_handed_over);
    }

    fn claim(&mut self, context: &mut Context<'_>, if_epoch: Option<Epoch>, here: Here) {
        if matches!(here, Here::Ours { .. }) {
            // An agent that is killed before the reply can then still recognise its state.
            context.memory.set_claiming(if_epoch);
            context.write();
        }
        self.step = StandbyStep::Claiming(if_epoch, here);
        context.act(Action::Claim { if_epoch });
    }

    fn refused(mut self, context: &mut Context<'_>, epoch: Option<Epoch>, fault: Fault) -> Next<Self> {
        if let Some(order) = self.leaving.take_if(|_| !self.resumed) {
            return self.leave(context, order);
        }
        // A second refusal in the same epoch cannot be due to another node claiming first.
        let again = self.refused.replace(epoch) == Some(epoch);
        self.refusals += 1;
        self.is_barred = again;
        if !context.settings.standby && !context.settings.managed {
            if again {
                return Next::exit(Exit::Fault(fault));
            }
            if self.refusals >= REFUSALS_MAX {
                let message = format!("other nodes keep claiming {}", context.memory.name);
                let error = Error::new(Code::Conflict, message);
                let hint = "use --standby on every node, so that they wait for each other";
                return Next::exit(Exit::Fault(error.hint(hint).into()));
            }
        }
        if again {
            if self.quiet_until.is_none_or(|until| until <= context.now) {
                context.say_once(Topic::Waiting, None, format!("cannot claim the name: {fault}"));
            }
            self.step = StandbyStep::Pausing(context.now + self.refused_backoff.next_delay());
        } else {
            self.refused_backoff.reset();
            self.look(context, false);
        }
        Next::Stay(self)
    }

    /// Handles a failed request. A standby retries all transient errors, including local disk errors.
    fn failed(mut self, context: &mut Context<'_>, fault: Fault) -> Next<Self> {
        if let Some(order) = self.leaving.take_if(|_| !self.resumed) {
            return self.leave(context, order);
        }
        let since = *self.failing_since.get_or_insert(context.now);
        let over = context.settings.timeout.is_some_and(|timeout| context.now.saturating_sub(since) >= timeout);
        if context.settings.managed && self.promoted && !context.may_pass(&fault) {
            // The promotion fails, and the agent returns to standby.
            self.promoted = false;
        } else if over || !context.may_pass(&fault) {
            return Next::exit(Exit::Fault(fault));
        }
        context.say_once(Topic::Waiting, None, format!("retrying after an error: {fault}"));
        self.step = StandbyStep::Pausing(context.now + self.backoff.next_delay());
        Next::Stay(self)
    }
}

/// Loads the newest version to this node and, with `to_path`, to the path.
fn receive(context: &mut Context<'_>, seen: &Seen, to_path: bool) {
    if to_path && seen.head.is_some() {
        // Write the mark first, so that the new state is never mistaken for another application's.
        context.memory.expect_copy(seen.epoch);
        context.write();
    }
    context.act(Action::Receive { to_path });
}

/// Returns whether a standby may move the state at the path aside. Foreign state is moved only on takeover, unless a
/// cluster manager controls the path.
fn may_replace(context: &Context<'_>, here: Here) -> bool {
    context.settings.managed || here != Here::Foreign
}

fn leased(context: &Context<'_>, seen: &Seen, here: Here) -> Error {
    let left = Duration::from_millis(u64::try_from(seen.lease.unwrap_or_default().as_millis()).unwrap_or(u64::MAX));
    let (name, state) = (&context.memory.name, context.settings.state.display());
    let untouched = if here == Here::Nothing { String::new() } else { format!("; {state} was left as it is") };
    let left = humantime::format_duration(left);
    let message =
        format!("{name} is owned by node {} under a lease for another {left}{untouched}", seen.owner_name());
    Error::new(Code::Conflict, message).hint("use --standby to wait and take over when the lease expires")
}
