//! The facts about the command that the agent reports to its node. The machine's own decisions do not depend on them.

use std::time::Duration;

use cairn_client_protocol::api::apps::{Check, Starts, Takeover, TrackRecord};
use cairn_client_protocol::status_file::{PathProblem, Stage};

use super::event::Event;
use super::role::Role;
use super::settings::Settings;

/// The command, as the events show it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The agent's stage.
    pub stage: Stage,
    /// Start of the running command. Under a cluster manager, it is the time of the promotion.
    pub started_at: Option<Duration>,
    /// The result of the running command's health check, if it has one.
    pub health: Option<Check>,
    /// Whether the command is frozen until its lease is revived.
    pub is_frozen: bool,
    /// Length of the last pause in this ownership.
    pub pause: Option<Duration>,
    /// Whether a request or a load has failed since the last load that succeeded.
    pub is_stalled: bool,
    /// Whether the agent is losing or has lost its lease, and will claim the name again for its unsaved files.
    pub is_returning: bool,
    /// Whether a cluster manager decides when the agent takes over.
    pub is_managed: bool,
    /// Whether the agent is on its way to exit.
    pub is_exiting: bool,
    /// The takeover with which the last ownership has begun.
    pub takeover: Option<Takeover>,
    /// The reason why a standby does not use the files at its path.
    pub path_problem: Option<PathProblem>,
    /// The agent's takeovers and restarts.
    pub starts: Starts,
    /// The application's history on this machine.
    pub track_record: TrackRecord,
}

impl Observed {
    /// Records an event, before the phase handles it.
    pub(super) fn record(&mut self, now: Duration, settings: &Settings, event: &Event) {
        match (event, self.health) {
            (Event::Started(_), _) => {
                self.started_at = Some(now);
                self.health = settings.health_every.map(|_| Check::Starting);
            }
            (Event::Ended(..), _) => {
                self.started_at = None;
                self.health = None;
                self.is_frozen = false;
            }
            (Event::Frozen, _) => self.is_frozen = true,
            (Event::Thawed, _) => self.is_frozen = false,
            (Event::Checked(Ok(())), Some(_)) => self.health = Some(Check::Passing),
            (Event::Checked(Err(_)), Some(Check::Passing)) => self.health = Some(Check::Failing),
            (Event::Cut(_, pause), _) if !pause.is_zero() => self.pause = Some(*pause),
            (Event::Failed(_), _) => self.is_stalled = true,
            (Event::Received { .. }, _) => self.is_stalled = false,
            _ => {}
        }
    }

    /// Records the role that an event has resulted in.
    pub(super) fn set_role(&mut self, now: Duration, settings: &Settings, role: Role, is_stopping: bool) {
        if settings.managed {
            self.started_at = (role == Role::Promoted).then_some(self.started_at.unwrap_or(now));
        }
        match role {
            Role::Unpromoted => *self = Self { is_stalled: self.is_stalled, ..Self::default() },
            Role::Promoted if is_stopping => self.stage = Stage::Stopping,
            Role::Promoted if self.started_at.is_some() && !self.is_frozen => self.stage = Stage::Running,
            Role::Promoted | Role::Promoting => self.stage = Stage::Starting,
            Role::Demoting | Role::Lost => self.stage = Stage::Stopping,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::Ended;

    #[test]
    fn health_belongs_to_one_run_of_the_command() {
        let settings = Settings { health_every: Some(Duration::from_secs(1)), ..Settings::default() };
        let mut observed = Observed::default();
        let steps = [
            (Event::Started(1), Stage::Running, Some(Check::Starting)),
            (Event::Checked(Err("busy".into())), Stage::Running, Some(Check::Starting)),
            (Event::Checked(Ok(())), Stage::Running, Some(Check::Passing)),
            (Event::Checked(Err("busy".into())), Stage::Running, Some(Check::Failing)),
            (Event::Frozen, Stage::Starting, Some(Check::Failing)),
            (Event::Thawed, Stage::Running, Some(Check::Failing)),
            (Event::Ended(Ended::default(), None), Stage::Starting, None),
            (Event::Checked(Ok(())), Stage::Starting, None),
        ];
        for (event, stage, health) in steps {
            observed.record(Duration::ZERO, &settings, &event);
            observed.set_role(Duration::ZERO, &settings, Role::Promoted, false);
            assert_eq!((observed.stage, observed.health), (stage, health), "{event:?}");
        }
    }

    #[test]
    fn managed_application_runs_from_its_promotion() {
        let settings = Settings { managed: true, ..Settings::default() };
        let mut observed = Observed::default();
        for (second, role) in [(1, Role::Promoting), (2, Role::Promoted), (3, Role::Promoted)] {
            observed.set_role(Duration::from_secs(second), &settings, role, false);
        }
        assert_eq!((observed.stage, observed.started_at), (Stage::Running, Some(Duration::from_secs(2))));
    }
}
