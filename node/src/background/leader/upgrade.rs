//! Finishes an upgrade: the leader raises the cluster's level once all members run programs that support it.
//!
//! It waits until no member has restarted for a day, because no member can be downgraded afterwards. `cairn cluster
//! upgrade --now` does not wait.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Hello;
use cairn_store::level::Level;
use uuid::Uuid;

use super::duties::propose;
use crate::cluster::identity::has_version_of;
use crate::cluster::members::{members, raise};
use crate::core::Core;

/// Interval at which the leader asks the members which release they run.
const ASK_EVERY: Duration = Duration::from_secs(60);
/// Time without a member restart or a leader change before the level is raised.
const SETTLED_AFTER: Duration = Duration::from_hours(24);

/// Raises the level when it is due. Runs until the node stops.
pub async fn finish_upgrade(core: Arc<Core>) {
    let mut settled = Settled::default();
    while !core.stop.is_set() {
        core.env.clock.sleep(ASK_EVERY).await;
        let state = core.now().state;
        if core.cluster.leading().is_none() || state.cluster.is_none() || state.level >= Level::NEWEST {
            settled = Settled::default();
            continue;
        }
        let asked = core.cluster.hellos(members(&state), core.limits.handshake).await.into_iter();
        let answer = |hello: Hello| (Level::of_program(&hello.version) >= Level::NEWEST).then_some(hello.process);
        let answers: Vec<_> = asked.map(|hello| hello.map(answer)).collect();
        if settled.record(core.env.clock.now(), &answers) && propose(&core, raise(&state)).await {
            tracing::info!(level = %core.now().state.level, "finished the cluster upgrade");
        }
    }
}

/// Rewrites `node.toml` after each raise of the level, in a format version that older releases refuse with a clear
/// message before they touch anything else. If the rewrite fails, they still stop when they apply the raise.
pub async fn bar_older_programs(core: Arc<Core>) {
    let mut view = core.cluster.view.clone();
    let mut level = Level::FIRST;
    while level < Level::NEWEST {
        let Ok(raised) = view.wait_for(|view| view.state.level > level).await.map(|view| view.state.level) else {
            return;
        };
        level = raised;
        if let Err(error) = raise_identity(&core, level).await {
            tracing::warn!(%error, "failed to update the format version of node.toml; will retry at the next start");
        }
    }
}

/// Gives `node.toml` the version of `level`. A later version stays: a restarted node applies earlier raises again.
async fn raise_identity(core: &Core, level: Level) -> Result<(), String> {
    let text = core.cluster.identity.to_toml_at(level).map_err(|error| error.to_string())?;
    let written = core.env.on_disk(move |disk| match disk.read_identity()? {
        Some(current) if has_version_of(&current, level) => Ok(()),
        _ => disk.rewrite_identity(&text),
    });
    written.await.map_err(|error| error.to_string())
}

/// A member's reply: its process id, or `None` if its release does not support the next level.
type Answer = Option<Uuid>;

/// The last reply of each member, and the time at which one last changed.
#[derive(Debug, Default)]
struct Settled {
    answers: Vec<Option<Answer>>,
    since: Duration,
}

impl Settled {
    /// Records a round of replies, ignoring missing ones. Returns whether all members replied that they support the
    /// next level, and no reply has changed for `SETTLED_AFTER`.
    fn record(&mut self, now: Duration, answers: &[Option<Answer>]) -> bool {
        let mut pairs = self.answers.iter().zip(answers);
        let is_same = pairs.all(|(known, answer)| known.is_none() || answer.is_none() || known == answer);
        if !is_same || self.answers.len() != answers.len() {
            (self.answers, self.since) = (vec![None; answers.len()], now);
        }
        for (known, answer) in self.answers.iter_mut().zip(answers) {
            *known = answer.or(*known);
        }
        answers.iter().all(|answer| answer.flatten().is_some()) && now.saturating_sub(self.since) >= SETTLED_AFTER
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_restart_resets_the_one_day_wait() {
        let (mut settled, hours) = (Settled::default(), |hours: u64| Duration::from_secs(hours * 3600));
        let runs = |number| Some(Some(Uuid::from_u128(number)));
        assert!(!settled.record(hours(1), &[runs(1), Some(None)]), "an older program");
        assert!(!settled.record(hours(30), &[runs(1), runs(2)]));
        assert!(!settled.record(hours(53), &[runs(1), runs(2)]));
        assert!(!settled.record(hours(55), &[runs(1), runs(3)]), "a member has restarted");
        assert!(!settled.record(hours(80), &[runs(1), None]), "a member does not answer");
        assert!(settled.record(hours(81), &[runs(1), runs(3)]), "the member is back without a restart");
        assert!(!settled.record(hours(82), &[runs(1), runs(3), runs(4)]), "a node has joined");
    }

    #[test]
    fn upgrade_that_stops_half_way_waits_for_a_month_and_then_finishes() {
        let (mut settled, days) = (Settled::default(), |days: u64| Duration::from_secs(days * 24 * 3600));
        let runs = |number| Some(Some(Uuid::from_u128(number)));
        for day in 0..31 {
            assert!(!settled.record(days(day), &[runs(1), Some(None), Some(None)]), "day {day}");
        }
        assert!(!settled.record(days(31), &[runs(1), runs(2), runs(3)]));
        assert!(settled.record(days(32), &[runs(1), runs(2), runs(3)]));
    }
}
