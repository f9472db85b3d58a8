//! Decides from successive inspections whether an application's containers serve, without IO.

use std::collections::BTreeMap;
use std::time::Duration;

use cairn_client_protocol::api::apps::{Disruption, DisruptionKind};

use crate::engine::Container;

/// Number of restarts from which a container keeps crashing.
const CRASHES_MIN: u32 = 3;
/// Shortest run after which such a container counts as recovered.
const RECOVERED_MIN: Duration = Duration::from_secs(10);
/// Run after which its earlier crashes are forgotten.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(120);
/// Run after which a container is a server, and no job that prepares the start of the others.
const SERVER_AFTER: Duration = Duration::from_secs(30);

/// The history of each container, by its id.
#[derive(Default)]
pub(super) struct Condition(BTreeMap<String, Record>);

#[derive(Default)]
struct Record {
    /// The start of the run in which the engine's check has passed.
    passed_in: Option<String>,
    restart_count: u64,
    crashes: Option<Crashes>,
    /// The first check that has found it running.
    running_since: Option<Duration>,
    /// Whether it is a server that has crashed, and has no policy that restarts it.
    is_dead: bool,
    /// Whether its policy has given up on it. It may be a server, or a job that fails on every machine.
    has_no_restarts_left: bool,
}

#[derive(Clone, Copy)]
struct Crashes {
    count: u32,
    first: Duration,
    last: Duration,
}

/// Returns whether a container may yet become healthy by itself.
pub(super) fn is_on_its_way(container: &Container) -> bool {
    container.state.restarting || matches!(health_of(container), Some("starting" | "unhealthy"))
}

fn health_of(container: &Container) -> Option<&str> {
    container.state.health.as_ref().filter(|_| container.state.running).map(|health| health.status.as_str())
}

impl Condition {
    /// Returns the reason why the containers serve no clients. A recovery hides the faults of others, which often only
    /// wait for it.
    pub(super) fn update(&mut self, now: Duration, containers: &[Container]) -> Option<Disruption> {
        self.0.retain(|id, _| containers.iter().any(|container| container.id == *id));
        let (mut found, mut is_any_recovering) = (None, false);
        for container in containers {
            let record = self.0.entry(container.id.clone()).or_default();
            record.update(now, container);
            let (kind, what) = match (health_of(container), record.has_passed(container)) {
                _ if record.keeps_crashing(now, container) => (DisruptionKind::Crashes, "keeps crashing"),
                _ if record.is_dead => (DisruptionKind::Crashes, "has crashed, and is not restarted"),
                (Some("unhealthy"), true) => (DisruptionKind::Unhealthy, "is unhealthy"),
                (Some("unhealthy"), false) => (DisruptionKind::NotReady, "has not been healthy since its start"),
                (health, _) => {
                    is_any_recovering |= health == Some("starting");
                    continue;
                }
            };
            is_any_recovering |= kind == DisruptionKind::NotReady;
            found.get_or_insert_with(|| Disruption::new(kind, format!("the container {} {what}", container.name())));
        }
        if let Some(found) = found {
            return Some(if is_any_recovering {
                Disruption { kind: DisruptionKind::NotReady, ..found }
            } else {
                found
            });
        }
        let spent =
            containers.iter().find(|it| self.0.get(&it.id).is_some_and(|record| record.has_no_restarts_left))?;
        Some(Disruption::new(
            DisruptionKind::NotReady,
            format!("the container {} has used up its restarts", spent.name()),
        ))
    }
}

impl Record {
    fn update(&mut self, now: Duration, container: &Container) {
        if health_of(container) == Some("healthy") {
            self.passed_in = Some(container.state.started_at.clone());
        }
        // The engine counts from zero again when a user starts the container, which may have exited again since.
        if container.restart_count < self.restart_count {
            (self.crashes, self.has_no_restarts_left) = (None, false);
        }
        let restarts = container
            .restart_count
            .saturating_sub(std::mem::replace(&mut self.restart_count, container.restart_count));
        self.crashes.take_if(|crashes| !container.state.restarting && crashes.last + FORGOTTEN_AFTER <= now);
        let has_failed = container.ending.map(|ending| ending.code != 0 && !ending.is_requested);
        // A policy also restarts a worker that has finished its work.
        if restarts > 0 && has_failed != Some(false) {
            let crashes = self.crashes.get_or_insert(Crashes { count: 0, first: now, last: now });
            (crashes.count, crashes.last) =
                (crashes.count.saturating_add(restarts.try_into().unwrap_or(u32::MAX)), now);
        }
        if container.state.running {
            self.running_since.get_or_insert(now);
            self.is_dead = false;
            self.has_no_restarts_left = false;
        } else if has_failed == Some(true) {
            self.is_dead = self.running_since.take().is_some_and(|since| since + SERVER_AFTER <= now);
            self.has_no_restarts_left = self.crashes.is_some();
        } else {
            self.running_since = None;
        }
    }

    fn has_passed(&self, container: &Container) -> bool {
        self.passed_in.as_ref() == Some(&container.state.started_at)
    }

    /// A container has recovered once it has run for twice the usual time between its crashes.
    fn keeps_crashing(&self, now: Duration, container: &Container) -> bool {
        self.crashes.filter(|crashes| crashes.count >= CRASHES_MIN && container.state.running).is_some_and(
            |crashes| {
                let usual = crashes.last.saturating_sub(crashes.first) / (crashes.count - 1);
                container.state.restarting || now < crashes.last + (2 * usual).max(RECOVERED_MIN)
            },
        )
    }
}

#[cfg(test)]
mod tests {
    use DisruptionKind::{Crashes, NotReady, Unhealthy};
    use serde_json::json;

    use super::*;
    use crate::engine::Ending;

    /// Parses `STATUS RESTARTS [ENDING]`, where the status is a health, `running`, `restarting` or `exited`.
    fn container((id, text): (usize, &str)) -> Container {
        let words: Vec<&str> = text.split_whitespace().collect();
        let state = json!({
            "Running": words[0] != "exited", "Restarting": words[0] == "restarting", "StartedAt": words[1],
            "Health": { "Status": words[0] },
        });
        let container = json!({
            "Id": id.to_string(), "Name": "/db", "Image": "", "Config": {}, "Mounts": [], "State": state,
            "RestartCount": words[1].parse::<u64>().unwrap(),
        });
        let mut container: Container = serde_json::from_value(container).unwrap();
        container.ending =
            words.get(2).map(|how| Ending { code: (*how != "finished").into(), is_requested: *how == "stopped" });
        container
    }

    /// Each step has its second, its containers, and the expected kind.
    #[track_caller]
    fn check(steps: &[(u64, &str, Option<DisruptionKind>)]) {
        let mut condition = Condition::default();
        for (second, text, expected) in steps {
            let containers: Vec<_> = text.split(',').enumerate().map(container).collect();
            let found = condition.update(Duration::from_secs(*second), &containers);
            assert_eq!(found.map(|found| found.kind), *expected, "at {second} s");
        }
    }

    #[test]
    fn check_that_has_not_passed_since_the_last_start_allows_no_move() {
        check(&[
            (0, "starting 0", None),
            (10, "unhealthy 0", Some(NotReady)),
            (20, "healthy 0", None),
            (30, "unhealthy 0", Some(Unhealthy)),
            (40, "unhealthy 1", Some(NotReady)),
        ]);
    }

    #[test]
    fn container_that_crashes_during_a_recovery_allows_no_move() {
        check(&[(0, "starting 0, restarting 5", Some(NotReady)), (9, "healthy 0, restarting 6", Some(Crashes))]);
        check(&[(0, "starting 5, running 0", Some(Crashes))]);
    }

    #[test]
    fn crashes_count_from_the_third_until_a_longer_run() {
        check(&[
            (0, "running 2", None),
            (1, "running 8", Some(Crashes)),
            (11, "running 8", None),
            (200, "running 9", None),
        ]);
        check(&[
            (0, "running 1", None),
            (20, "running 2", None),
            (40, "running 3", Some(Crashes)),
            (79, "running 3", Some(Crashes)),
            (80, "running 3", None),
        ]);
    }

    #[test]
    fn container_that_has_used_up_its_restarts_allows_no_move_unless_it_was_a_server() {
        check(&[(0, "exited 3 failed", Some(NotReady)), (600, "exited 3", Some(NotReady)), (610, "running 0", None)]);
        check(&[(0, "running 0", None), (5, "exited 1 failed", Some(NotReady))]);
        check(&[(0, "running 0", None), (60, "exited 1 failed", Some(Crashes))]);
        check(&[(0, "exited 3 failed, restarting 5", Some(Crashes))]);
        // A job has succeeded between two inspections, or at its last attempt.
        check(&[(0, "exited 3 failed", Some(NotReady)), (600, "exited 0 finished", None)]);
        check(&[(0, "running 2 failed", None), (5, "exited 2 finished", None)]);
    }

    #[test]
    fn workers_jobs_and_stopped_containers_have_not_crashed() {
        check(&[
            (0, "running 1 finished", None),
            (60, "running 2 finished", None),
            (120, "running 3 finished", None),
        ]);
        check(&[(0, "running 0, exited 0 failed", None), (5, "exited 0 failed, exited 0", None)]);
        for (how, expected) in [("stopped", None), ("finished", None), ("failed", Some(Crashes))] {
            check(&[(0, "running 0", None), (60, &format!("exited 0 {how}"), expected), (70, "exited 0", expected)]);
        }
    }
}
