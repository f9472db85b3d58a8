//! The reaction to files that a standby does not use.

use std::ops::ControlFlow;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::status_file::PathProblem;

use crate::machine::action::{Exit, Topic};
use crate::machine::context::Context;
use crate::machine::event::{Here, Refusal, Seen};
use crate::machine::turn::Turn;

/// Interval at which an agent that has refused its files decides again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Returns the problem that the status reports.
pub(super) fn problem(context: &Context<'_>, here: Here, seen: Option<&Seen>, turn: &Turn) -> Option<PathProblem> {
    let has_other_files = *turn == Turn::Follow || seen.is_some_and(|seen| seen.head.is_some());
    match here {
        // Under a cluster manager they are moved aside at once, which has its own warning.
        Here::Foreign if has_other_files && !context.settings.managed => Some(PathProblem::NeverSaved),
        Here::Refused(Refusal::NameRemoved) => Some(PathProblem::NameRemoved),
        Here::Refused(Refusal::OtherCluster) => Some(PathProblem::OtherCluster),
        _ => None,
    }
}

/// Explains a refusal. Returns the time of the next decision, or the exit.
pub(super) fn refuse(context: &mut Context<'_>, why: Refusal) -> ControlFlow<Exit, Duration> {
    let (name, state) = (&context.memory.name, context.settings.state.display());
    let force = "or use these files with --force, or by repeating `cairn service add`";
    let (code, message, hint) = match why {
        // The next agent takes its lock there, and reads the mark that belongs to those files.
        Refusal::Covered => {
            let message = format!("{state} leads to other files than at the start of this agent");
            return ControlFlow::Break(Exit::Failed { code: 1, message, hint: "start the agent again".into() });
        }
        Refusal::NameRemoved => (
            Code::NotFound,
            format!("{name} was removed, and {state} may be older than its last version"),
            format!("start it on the machine where it ran last, {force}"),
        ),
        Refusal::OtherCluster => (
            Code::Conflict,
            format!("{state} belongs to another cluster, which still replies and may be running {name}"),
            format!("join this machine to that cluster again, {force}"),
        ),
    };
    if !context.settings.waits_if_refused {
        return ControlFlow::Break(Exit::Fault(Error::new(code, message).hint(hint).into()));
    }
    context.say_once(Topic::Waiting, None, format!("warning: not starting: {message}; {hint}"));
    ControlFlow::Continue(context.now + RECHECK_INTERVAL)
}
