//! Status of the failover agents on this machine. Health checks and metrics use it to report agents that cannot save.
//!
//! `cairnd` reads the status files ([`cairn_client_protocol::status_file`]) and calls [`Agents::replace`]. Other members
//! request the status when they assess the applications.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::apps::Starts;
use cairn_client_protocol::status_file::AgentStatus;
use cairn_store::name::Name;
use cairn_store::time::WallTime;
use uuid::Uuid;

/// Status of each running agent, by the id of its status file.
pub type Statuses = BTreeMap<Uuid, AgentStatus>;

/// The agents on this machine.
#[derive(Debug, Default)]
pub struct Agents(Mutex<StatusScan>);

#[derive(Debug, Default)]
struct StatusScan {
    /// `None` until the files have been read once.
    statuses: Option<Statuses>,
    /// Failed saves since this node started, by error code.
    failed_saves: BTreeMap<String, u64>,
    starts: Starts,
}

impl StatusScan {
    fn running(&self) -> impl Iterator<Item = &AgentStatus> {
        self.statuses.iter().flat_map(BTreeMap::values).filter(|status| status.has_agent())
    }
}

/// Aggregate figures of all agents.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// Number of running agents.
    pub running: u64,
    /// Number of agents whose save is overdue.
    pub overdue: u64,
    /// The longest time for which a changed state has not been saved. Zero if every change is saved.
    pub unsaved: Duration,
    /// Failed saves since this node started, by error code. Includes agents that have exited.
    pub failed_saves: BTreeMap<String, u64>,
    /// Takeovers and restarts since this node started. Includes agents that have exited.
    pub starts: Starts,
}

impl Agents {
    /// Replaces the status of all agents.
    pub fn replace(&self, statuses: Statuses) {
        let mut seen = self.lock();
        // Failures found by the first read predate this process and are not counted.
        if let Some(known) = seen.statuses.take() {
            for (id, agent) in &statuses {
                let [before, now] = [known.get(id), Some(agent)].map(|it| it.and_then(starts_of).unwrap_or_default());
                let total = &mut seen.starts;
                total.takeovers = total.takeovers.saturating_add(now.takeovers.saturating_sub(before.takeovers));
                total.restarts = total.restarts.saturating_add(now.restarts.saturating_sub(before.restarts));
            }
            for (code, count) in new_failures(&known, &statuses) {
                let total = seen.failed_saves.entry(code).or_default();
                *total = total.saturating_add(count);
            }
        }
        seen.statuses = Some(statuses);
    }

    /// Returns the status of each agent, as other members receive it. `amend` adds this node's own knowledge.
    pub fn to_json(&self, amend: impl Fn(&mut AgentStatus)) -> Vec<String> {
        let mut agents: Vec<_> = self.lock().statuses.iter().flat_map(BTreeMap::values).cloned().collect();
        agents.iter_mut().for_each(amend);
        agents.iter().filter_map(|agent| agent.to_json().ok()).collect()
    }

    /// Returns whether an agent for `name` is running, as the owner or as a standby.
    pub fn runs(&self, name: &Name) -> bool {
        self.lock().running().any(|agent| agent.name == *name)
    }

    /// Returns whether a cluster manager's agent for `name` is running. An agent of 0.2.0 does not report its kind.
    pub fn may_be_managed(&self, name: &Name) -> bool {
        self.lock().running().any(|agent| agent.name == *name && agent.activity.is_none_or(|it| it.is_managed))
    }

    /// Returns the aggregate figures.
    pub fn totals(&self, now: WallTime) -> Totals {
        let seen = self.lock();
        let agents = || seen.running();
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        Totals {
            running: count(agents().count()),
            overdue: count(agents().filter(|agent| agent.is_overdue(now)).count()),
            unsaved: agents().map(|agent| agent.unsaved_for(now)).max().unwrap_or_default(),
            failed_saves: seen.failed_saves.clone(),
            starts: seen.starts,
        }
    }

    fn lock(&self) -> MutexGuard<'_, StatusScan> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn starts_of(agent: &AgentStatus) -> Option<Starts> {
    agent.activity?.starts
}

/// Returns the number of saves that failed between `before` and `now`, by error code.
fn new_failures(before: &Statuses, now: &Statuses) -> BTreeMap<String, u64> {
    let mut new = BTreeMap::new();
    for (id, agent) in now {
        for (code, count) in &agent.failed_saves {
            let known = before.get(id).and_then(|agent| agent.failed_saves.get(code)).copied().unwrap_or(0);
            let total: &mut u64 = new.entry(code.clone()).or_default();
            *total = total.saturating_add(count.saturating_sub(known));
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An agent that saves every second and has not saved a change since `unsaved_since`, in seconds.
    fn agent(name: &str, unsaved_since: Option<u64>, failed: &[(&str, u64)]) -> AgentStatus {
        AgentStatus {
            unsaved_since: unsaved_since.map(|at| WallTime(at * 1000)),
            failed_saves: failed.iter().map(|(code, count)| ((*code).to_owned(), *count)).collect(),
            reason: (!failed.is_empty()).then(|| "no quorum".into()),
            ..AgentStatus::new(name.parse().unwrap(), Some(Duration::from_secs(1)))
        }
    }

    fn statuses(agents: impl IntoIterator<Item = AgentStatus>) -> Statuses {
        (0..).map(Uuid::from_u128).zip(agents).collect()
    }

    #[test]
    fn totals_count_overdue_agents_and_the_oldest_unsaved_change() {
        let (agents, now) = (Agents::default(), WallTime(100_000));
        agents.replace(statuses([agent("idle", None, &[]), agent("late", Some(90), &[("io", 1)])]));
        assert_eq!(agents.totals(now).overdue, 0);

        let some =
            [("b", 60), ("a", 50), ("e", 69), ("d", 61), ("c", 60)].map(|(name, at)| agent(name, Some(at), &[]));
        agents.replace(statuses(some.into_iter().chain([agent("f", Some(40), &[("unavailable", 2)])])));
        let totals = agents.totals(now);
        assert_eq!((totals.running, totals.overdue, totals.unsaved), (6, 6, Duration::from_secs(60)));
    }

    #[test]
    fn files_that_were_moved_aside_are_reported_but_are_no_agent() {
        let (agents, name) = (Agents::default(), "app".parse::<Name>().unwrap());
        agents.replace(statuses([AgentStatus::of_files(name.clone(), "/a".as_ref())]));
        assert_eq!(
            (agents.to_json(|_| {}).len(), agents.runs(&name), agents.totals(WallTime(0)).running),
            (1, false, 0)
        );
    }

    #[test]
    fn starts_are_counted_once_and_outlive_their_agent() {
        let agents = Agents::default();
        let of = |takeovers, restarts| {
            let starts = Some(Starts { takeovers, restarts });
            let activity = cairn_client_protocol::status_file::Activity { starts, ..Default::default() };
            statuses([AgentStatus { activity: Some(activity), ..agent("a", None, &[]) }])
        };
        for scan in [of(5, 5), of(6, 5), of(6, 7), statuses([]), of(1, 0)] {
            agents.replace(scan);
        }
        assert_eq!(agents.totals(WallTime(0)).starts, Starts { takeovers: 2, restarts: 2 });
    }

    #[test]
    fn failed_saves_are_counted_once_and_outlive_their_agent() {
        let agents = Agents::default();
        let count = || agents.totals(WallTime(0)).failed_saves.into_iter().collect::<Vec<_>>();
        let of = |io| agent("a", None, &[("io", io)]);
        agents.replace(statuses([of(5)]));
        assert_eq!(count(), [], "the failures predate this process");
        agents.replace(statuses([of(7), of(1)]));
        agents.replace(statuses([of(7), of(1)]));
        assert_eq!(count(), [("io".to_owned(), 3)]);
        agents.replace(statuses([]));
        agents.replace(statuses([agent("a", None, &[("denied", 1)])]));
        assert_eq!(count(), [("denied".to_owned(), 1), ("io".to_owned(), 3)]);
    }
}
