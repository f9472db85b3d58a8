//! Turns the standing alarms into beginnings and ends, without IO.
//!
//! Each agent follows the alarms, but only the one that the cluster names reports them. A successor repeats the standing
//! ones, because its predecessor may have failed before their delivery.

use std::collections::BTreeMap;

use cairn_client_protocol::api::apps::App;
use serde::{Deserialize, Serialize};

/// The message of each kind of alarm.
pub(super) type Standing = BTreeMap<&'static str, String>;

/// The beginning or the end of an alarm.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) kind: String,
    pub(super) has_ended: bool,
    pub(super) message: String,
}

/// The message of each standing alarm, and whether this agent has reported its beginning.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Alarms(BTreeMap<String, (String, bool)>);

/// Returns the problems of an application that fail `cairn cluster health`.
pub(super) fn of(app: &App) -> Standing {
    let alarms = app.alarms.iter().map(|alarm| (alarm.kind.as_str(), alarm.message.clone()));
    let warnings = app.warnings.iter().filter(|warning| warning.fails_health);
    alarms.chain(warnings.map(|warning| (warning.kind.as_str(), warning.message.clone()))).collect()
}

impl Alarms {
    /// Returns the alarms whose beginning this agent has reported.
    pub(super) fn reported(&self) -> Self {
        Self(self.0.clone().into_iter().filter(|(_, (_, is_reported))| *is_reported).collect())
    }

    pub(super) fn kinds(&self) -> Vec<String> {
        self.0.keys().cloned().collect()
    }

    /// Returns the changes that this agent reports.
    pub(super) fn update(&mut self, standing: Standing, is_notifier: bool) -> Vec<Change> {
        let mut before = std::mem::take(&mut self.0);
        let mut changes = Vec::new();
        for (kind, message) in standing {
            let is_reported = before.remove(kind).is_some_and(|(_, is_reported)| is_reported);
            if is_notifier && !is_reported {
                changes.push(Change { kind: kind.into(), has_ended: false, message: message.clone() });
            }
            self.0.insert(kind.into(), (message, is_reported || is_notifier));
        }
        let ended = before.into_iter().filter(|(_, (_, is_reported))| *is_reported || is_notifier);
        ended.map(|(kind, (message, _))| Change { kind, has_ended: true, message }).chain(changes).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has whether the alarm stands, and whether this agent is the notifier.
    fn reports(steps: &[(bool, bool)]) -> String {
        let mut alarms = Alarms::default();
        let report = |&(stands, is_notifier): &(bool, bool)| {
            let changes = alarms.update(stands.then(|| ("a", String::new())).into_iter().collect(), is_notifier);
            changes.first().map_or('.', |change| if change.has_ended { 'E' } else { 'B' })
        };
        steps.iter().map(report).collect()
    }

    #[test]
    fn each_alarm_has_its_beginning_and_its_end_through_a_change_of_the_notifier() {
        assert_eq!(reports(&[(true, true), (true, true), (false, true), (false, true)]), "B.E.");
        assert_eq!(reports(&[(true, false), (true, false), (false, false)]), "...");
        assert_eq!(reports(&[(true, false), (true, true), (false, true)]), ".BE");
        assert_eq!(reports(&[(true, false), (false, true)]), ".E");
        assert_eq!(reports(&[(true, true), (true, false), (false, false)]), "B.E");
    }
}
