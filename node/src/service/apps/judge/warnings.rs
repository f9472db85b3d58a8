//! Finds the reasons why an application or its writes are less safe than they seem.

use std::time::Duration;

use cairn_client_protocol::api::apps::{App, AppState, Check, Warning, WarningKind};
use cairn_client_protocol::status_file::{PathProblem, overdue_after};
use cairn_store::level::Level;
use cairn_store::node::NodeName;
use cairn_store::safety::Cause;

use super::Case;
use crate::commit_log::Surplus;
use crate::core::applications::Gaps;

/// Maximum number of machines that one warning names.
const PLACES_MAX: usize = 4;
/// Time for which an owner that is up may fail to reply to this node.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Returns the warnings, the most urgent first.
pub(super) fn of(case: &Case<'_>, app: &App, gaps: Gaps) -> Vec<Warning> {
    let all = [
        surplus_records(case),
        covered_path(case),
        bypass(case, app),
        unfenced(case, app).or_else(|| unfenced_store(case)),
        not_serving(case, app).or_else(|| cut_off(case, app, gaps)),
        single_copy(case),
        no_version(case, app, gaps),
        unsaved_volume(case),
        standby_not_ready(app),
        release_differs(app),
        awaited_files(case).or_else(|| unused_files(case)),
        moved_aside(case),
        changed_files(case),
        fragile_quorum(case, app),
        rarely_syncs(case),
        settings_differ(case),
    ];
    all.into_iter().flatten().collect()
}

/// The last report of a keeper counts at any age, because the export needs that node stopped.
fn surplus_records(case: &Case<'_>) -> Option<Warning> {
    let segment = case.segment?.id;
    let kept = case.judge.reports.iter().filter_map(|(node, report)| Some((*node, report.surplus.get(&segment)?)));
    let (node, Surplus { records, dir, files }) = kept.max_by_key(|(_, surplus)| surplus.records)?;
    let (name, node) = (case.name, case.judge.state.name_of(node)?);
    // One record can be the fsync that was in progress.
    let finding = match records {
        1 => format!("may lack a synced write: its commit log on {node} has one more record"),
        _ => format!("lacks synced writes: its commit log on {node} has {records} more records"),
    };
    let message = format!(
        "{name} {finding}; stop that node, run `cairnd export {name} --dir {dir} --surplus --out FILE`, then remove {files}"
    );
    Some(Warning { kind: WarningKind::SurplusRecords, message, fails_health: true })
}

/// Returns the problem, the path and the node of each agent that cannot use its files.
fn path_problems<'a>(case: &'a Case<'_>) -> impl Iterator<Item = (PathProblem, &'a str, &'a NodeName)> {
    case.agents.iter().filter_map(|agent| {
        let (problem, path) = agent.status.evidence.path_problem.as_ref()?;
        Some((*problem, path.as_str(), case.judge.state.name_of(agent.node)?))
    })
}

fn covered_path(case: &Case<'_>) -> Option<Warning> {
    let (_, path, node) = path_problems(case).find(|(problem, ..)| *problem == PathProblem::Covered)?;
    let message = format!(
        "{path} on {node} no longer leads to the files of {}; undo the mount or the move, and restart that agent",
        case.name
    );
    Some(Warning { kind: WarningKind::CoveredPath, message, fails_health: true })
}

fn awaited_files(case: &Case<'_>) -> Option<Warning> {
    let node = case.awaited_node()?;
    let message = format!(
        "{name} waits for the files on {node}, which have not been saved yet; start the agent there, or end the wait \
         with `cairn rm {name}`",
        name = case.name
    );
    Some(Warning { kind: WarningKind::UnusedFiles, message, fails_health: false })
}

fn unused_files(case: &Case<'_>) -> Option<Warning> {
    let name = case.name;
    let describe = |(problem, path, node)| match problem {
        PathProblem::NeverSaved => Some(format!(
            "{name} does not use the files in {path} on {node}, which were never saved; move them away. Only if \
             they should replace the present data, run `cairn rollback {name} --files {path}` there"
        )),
        PathProblem::NameRemoved => Some(format!(
            "{name} does not start on {node}, because {path} is left from before the name was removed; see its agent's log"
        )),
        PathProblem::OtherCluster => Some(format!(
            "{name} does not start on {node}, because {path} belongs to another cluster that still runs; see its agent's log"
        )),
        PathProblem::Covered | PathProblem::Other => None,
    };
    let message = path_problems(case).find_map(describe)?;
    Some(Warning { kind: WarningKind::UnusedFiles, message, fails_health: false })
}

fn bypass(case: &Case<'_>, app: &App) -> Option<Warning> {
    let file = case.owning_agent()?.status.evidence.bypass.as_ref()?;
    let message = format!(
        "a process on {} bypasses the mount of {}, so its writes to {file} may be lost; stop or restart that process",
        app.node.as_ref()?,
        case.name
    );
    Some(Warning { kind: WarningKind::Bypass, message, fails_health: true })
}

/// Fails health only once the first save is overdue, which it never is for an agent that saves on request. A rolling
/// upgrade waits for health, so the upgrade must be finished too.
fn no_version(case: &Case<'_>, app: &App, gaps: Gaps) -> Option<Warning> {
    let has_run = app.state == AppState::Running || gaps.version.is_some();
    let agent = case.owning_agent().filter(|_| has_run && app.head.is_none())?;
    // The gap outlasts a restart of the command, and the uptime a restart of this node.
    let lasted = gaps.version.map(|since| case.judge.now.saturating_sub(since)).max(app.running_for);
    let why = match (&agent.status.reason, agent.status.every) {
        (Some(reason), _) => reason,
        (None, Some(_)) => "its agent has found nothing to save yet; check that the command writes to --state",
        (None, None) => "its agent saves only on request",
    };
    Some(Warning {
        kind: WarningKind::NoVersion,
        message: format!("{} has no version: {why}", case.name),
        fails_health: case.judge.state.level > Level::THIRD
            && agent.status.every.is_some_and(|every| lasted > Some(overdue_after(every))),
    })
}

fn moved_aside(case: &Case<'_>) -> Option<Warning> {
    let path_on = |node| case.judge.report_of(node)?.moved_aside.get(case.name);
    let place = |node| Some(format!("{} on {}", path_on(node)?, case.judge.state.name_of(node)?));
    let places = case.judge.executors().filter_map(place).take(PLACES_MAX).reduce(|all, one| all + " and " + &one)?;
    let message = format!(
        "files of {name} that may have unsaved changes were moved aside to {places}; inspect them, then remove them. \
         Only if they should replace the present data, run `cairn rollback {name} --files PATH`",
        name = case.name
    );
    Some(Warning { kind: WarningKind::MovedAside, message, fails_health: false })
}

/// Names the last change during a stop, for seven days. A later rollback has settled that change.
fn changed_files(case: &Case<'_>) -> Option<Warning> {
    let (state, name) = (case.judge.state, case.name);
    let last = state.safety_pins_of(case.segment?).rfind(|(_, pin)| pin.cause >= Cause::Changed);
    let (version, _) = last.filter(|(_, pin)| pin.cause == Cause::Changed && state.time < pin.until)?;
    let message = format!(
        "the files of {name} were changed during a stop; undo that with `cairn rollback {name} --version {version}`, \
         or accept it with `cairn unpin {name} --version {version}`"
    );
    Some(Warning { kind: WarningKind::ChangedFiles, message, fails_health: false })
}

fn fragile_quorum(case: &Case<'_>, app: &App) -> Option<Warning> {
    if app.standbys.is_empty() {
        return None;
    }
    let judge = case.judge;
    let up = || judge.voters.iter().copied().filter(|voter| judge.state.is_up(*voter));
    let survivors = |lost| up().filter(|voter| !judge.share_machine(*voter, lost)).count();
    let vital = up().find(|lost| survivors(*lost) <= judge.voters.len() / 2)?;
    let message = format!(
        "{} has a standby, but would stop with the machine of {}, which the quorum needs; run voters on three machines",
        case.name,
        judge.state.name_of(vital)?
    );
    Some(Warning { kind: WarningKind::FragileQuorum, message, fails_health: false })
}

fn rarely_syncs(case: &Case<'_>) -> Option<Warning> {
    case.owning_agent()?.status.evidence.rarely_syncs.then(|| Warning {
        kind: WarningKind::RarelySyncs,
        message: format!(
            "{} writes but hardly ever syncs, so --sync does not protect its commits; make it fsync each commit",
            case.name
        ),
        fails_health: false,
    })
}

/// Like [`no_version`], this must not hold up a rolling upgrade.
fn unfenced(case: &Case<'_>, app: &App) -> Option<Warning> {
    let agent = case.agents.iter().find(|agent| agent.status.setup.is_unfenced && !app.standbys.is_empty())?;
    let message = format!(
        "{} could run twice, because nothing fences its containers on {}; give that agent their `docker run` command, or --compose",
        case.name,
        case.judge.state.name_of(agent.node)?
    );
    Some(Warning { kind: WarningKind::Unfenced, message, fails_health: case.judge.state.level > Level::THIRD })
}

fn unfenced_store(case: &Case<'_>) -> Option<Warning> {
    (case.judge.has_unfenced_store && !case.agents.is_empty()).then(|| Warning {
        kind: WarningKind::Unfenced,
        message: format!(
            "{} could run twice, because its bucket has conditional_put=disabled; use a store with conditional writes",
            case.name
        ),
        fails_health: true,
    })
}

fn unsaved_volume(case: &Case<'_>) -> Option<Warning> {
    let volume = case.owning_agent()?.status.evidence.unsaved_volume.as_ref()?;
    let message = format!(
        "{} does not save {volume}; move that into the state, or mark it with --disposable if it is not needed",
        case.name
    );
    Some(Warning { kind: WarningKind::UnsavedVolume, message, fails_health: false })
}

/// A new agent grants the application its time to start again. That must not look like a recovery.
fn not_serving(case: &Case<'_>, app: &App) -> Option<Warning> {
    let has_not_recovered =
        app.health == Some(Check::Starting) && case.owning_agent().is_some_and(|agent| case.has_given_up(agent));
    let reason = app.disruption.as_ref().map(|disruption| disruption.reason.as_str());
    let reason =
        reason.or(has_not_recovered.then_some("its health check has not passed since it last failed there"))?;
    let message = format!("{} does not serve on {}: {reason}", app.name, app.node.as_ref()?);
    Some(Warning { kind: WarningKind::NotServing, message, fails_health: true })
}

/// The owner of a witness cluster keeps its lease if only the link to the other large machine is cut.
fn cut_off(case: &Case<'_>, app: &App, gaps: Gaps) -> Option<Warning> {
    gaps.report.filter(|since| case.judge.now.saturating_sub(*since) >= SILENCE_MAX)?;
    let message = format!(
        "{} may not serve: {} is up, but has not replied to this node for {} s; check the link between them",
        app.name,
        app.node.as_ref()?,
        SILENCE_MAX.as_secs()
    );
    Some(Warning { kind: WarningKind::NotServing, message, fails_health: true })
}

fn standby_not_ready(app: &App) -> Option<Warning> {
    let (node, why) = app.standbys.iter().find_map(|standby| Some((&standby.node, standby.obstacle()?)))?;
    let message = format!("the standby of {} on {node} is not ready: {why}", app.name);
    Some(Warning { kind: WarningKind::StandbyNotReady, message, fails_health: false })
}

fn release_differs(app: &App) -> Option<Warning> {
    let standby = app.standbys.iter().find(|standby| app.has_other_release(standby))?;
    let message = format!(
        "the program or the images of {} differ on {} and {}; install the same release on each machine",
        app.name,
        app.node.as_ref()?,
        standby.node
    );
    Some(Warning { kind: WarningKind::ReleaseDiffers, message, fails_health: false })
}

fn settings_differ(case: &Case<'_>) -> Option<Warning> {
    let mut services = case.agents.iter().filter_map(|agent| Some((agent.node, agent.status.setup.checksum?)));
    let (one, first) = services.next()?;
    let (other, _) = services.find(|(_, checksum)| *checksum != first)?;
    let message = format!(
        "{} has different settings on {} and {}; run the same `cairn service add` on each machine",
        case.name,
        case.judge.state.name_of(one)?,
        case.judge.state.name_of(other)?
    );
    Some(Warning { kind: WarningKind::SettingsDiffer, message, fails_health: false })
}

fn single_copy(case: &Case<'_>) -> Option<Warning> {
    let state = case.judge.state;
    let owner = case.owning_agent().filter(|agent| agent.status.setup.allows_single_copy)?.node;
    let segment = case.segment?.id;
    // A keeper's copy of a fold may be recorded late.
    let mut keepers = state.logs.get(&segment).into_iter().flat_map(|log| &log.keepers);
    let is_kept = keepers.any(|node| *node != owner && state.is_up(*node));
    state.head_of(segment).filter(|head| !is_kept && !head.is_elsewhere(Some(owner), |node| state.is_up(node)))?;
    let message = format!(
        "{} continues with a single copy on {}, and cannot fail over; bring another node back",
        case.name,
        state.name_of(owner)?
    );
    Some(Warning { kind: WarningKind::SingleCopy, message, fails_health: true })
}
