//! Decides whether a failing command may go back to an older version, and to which.
//!
//! A command also fails because of a busy port or a missing library, and going back loses work. Only a version that may
//! have half a checkpoint is therefore skipped at once. Any other must first have failed for [`FAILING_MIN`], and on a
//! standby if there is one.

use std::time::Duration;

use cairn_client_protocol::api::agent::Situation;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

use super::origin::Origin;

/// Time for which the newest state must have failed before it is abandoned.
const FAILING_MIN: Duration = Duration::from_secs(60);

/// The versions of a name, and the failures of its command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct History {
    /// The retained versions, in any order.
    pub versions: Vec<Kept>,
    /// The failures and the standbys.
    pub situation: Situation,
    /// Whether this machine lacks the program or an image, so that the command would fail on any version.
    pub is_obstructed: bool,
}

/// A retained version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Its number.
    pub version: Version,
    /// The time of its commit.
    pub created: WallTime,
    /// The way in which it was taken.
    pub origin: Origin,
    /// Whether it is pinned, and by whom.
    pub pin: Pin,
}

/// The evidence of a pin that a version is good, from weak to strong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pin {
    /// The version is not pinned.
    None,
    /// A user has pinned it, for any reason.
    User,
    /// Only agents have pinned it, in order to go back to it.
    Agent,
}

/// The limits of one step back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reach {
    /// The oldest version that has been tried.
    pub(super) below: Version,
    /// The weakest pin with which a version is worth trying.
    pub(super) pin_min: Pin,
    /// Most good work to give up. The work of the failing runs does not count.
    pub(super) span: Duration,
}

impl History {
    /// Returns the version to go back to, or the reason to keep the present state.
    pub(super) fn choose(&self, reach: Reach) -> Result<Version, &'static str> {
        if self.is_obstructed {
            return Err("this machine could start it on no version");
        }
        let head = self.versions.iter().max_by_key(|kept| kept.version).ok_or("there is no version")?;
        if let Some(closed) = self.before_halves().filter(|closed| *closed < reach.below.min(head.version)) {
            return Ok(closed);
        }
        let Situation { failing_for, first_failed, has_failed_elsewhere, has_standby, .. } = self.situation;
        if failing_for < FAILING_MIN {
            return Err("it has failed for less than a minute");
        }
        if has_standby && !has_failed_elsewhere {
            return Err("no standby has tried it yet");
        }
        // Later versions are only the states that the failures have left.
        let below = first_failed.map_or(reach.below, |first| first.next().min(reach.below));
        let older = self.newest(|kept| kept.version < below && kept.pin >= reach.pin_min);
        let older = older.ok_or("no older version is left")?;
        let worked = self.situation.worked_until.map_or(u64::MAX, |until| until.0.saturating_sub(older.created.0));
        let lost = Duration::from_millis(head.created.0.abs_diff(older.created.0).min(worked));
        if lost < reach.span { Ok(older.version) } else { Err("no older version is within --fall-back") }
    }

    /// Returns the newest version that cannot have half a checkpoint, if it is no cut. One from before the run of a cut
    /// does not count: that run may be a database's, which looks like a checkpoint while it creates its files.
    fn before_halves(&self) -> Option<Version> {
        let floor = self.versions.iter().filter_map(|kept| kept.origin.cut_after()).max();
        let kept = self.newest(|kept| !kept.origin.may_be_half() || Some(kept.version) == self.situation.proven)?;
        (kept.origin.cut_after().is_none() && Some(kept.version) > floor).then_some(kept.version)
    }

    /// Returns the newest accepted version that lacks no write which an agent with `--sync` has acknowledged. A safety
    /// pin never makes a version eligible.
    fn newest(&self, accepts: impl Fn(&Kept) -> bool) -> Option<&Kept> {
        let synced = self.versions.iter().filter(|kept| kept.origin == Origin::Synced).map(|kept| kept.version).max();
        self.versions
            .iter()
            .filter(|kept| {
                Some(kept.version) >= synced && !self.situation.barred.contains(&kept.version) && accepts(kept)
            })
            .max_by_key(|kept| kept.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: Origin = Origin::Plain;
    const CUT: Origin = Origin::Cut(Version(3));
    const HALF: Origin = Origin::HalfCut(Version(3));

    /// Version N was saved at minute N.
    fn choose(versions: &[(u64, Origin)], situation: &Situation) -> Option<u64> {
        let kept = |&(n, origin): &(u64, Origin)| Kept {
            version: Version(n),
            created: WallTime(n * 60_000),
            origin,
            pin: Pin::None,
        };
        let history = History {
            versions: versions.iter().map(kept).collect(),
            situation: situation.clone(),
            is_obstructed: false,
        };
        let below = history.versions.last().unwrap().version;
        history.choose(Reach { below, pin_min: Pin::None, span: Duration::from_secs(600) }).ok().map(|found| found.0)
    }

    fn failing(seconds: u64) -> Situation {
        Situation { failing_for: Duration::from_secs(seconds), ..Situation::default() }
    }

    #[test]
    fn only_half_checkpoints_are_skipped_at_once_and_only_for_closed_files() {
        let now = failing(0);
        assert_eq!(choose(&[(4, PLAIN), (5, PLAIN), (90, HALF), (91, Origin::HalfCopy)], &now), Some(5));
        assert_eq!(choose(&[(4, PLAIN), (5, PLAIN)], &now), None);
        assert_eq!(choose(&[(4, PLAIN), (5, CUT)], &now), None);
        assert_eq!(choose(&[(3, PLAIN), (4, HALF)], &now), None);
        assert_eq!(choose(&[(4, PLAIN), (5, CUT), (6, HALF)], &now), None);
        assert_eq!(choose(&[(4, PLAIN), (5, HALF)], &Situation { proven: Some(Version(5)), ..now }), None);
    }

    #[test]
    fn machine_without_the_program_abandons_no_version() {
        let kept = |n| Kept { version: Version(n), created: WallTime(n), origin: PLAIN, pin: Pin::None };
        let chosen = [false, true].map(|is_obstructed| {
            let history = History { versions: vec![kept(4), kept(5)], situation: failing(60), is_obstructed };
            history.choose(Reach { below: Version(5), pin_min: Pin::None, span: Duration::MAX }).ok()
        });
        assert_eq!(chosen, [Some(Version(4)), None]);
    }

    #[test]
    fn step_back_passes_the_versions_with_a_weaker_pin() {
        let kept = |(n, pin)| Kept { version: Version(n), created: WallTime(n), origin: PLAIN, pin };
        let versions = [(3, Pin::Agent), (4, Pin::User), (5, Pin::None), (6, Pin::Agent)].map(kept).into();
        let history = History { versions, situation: failing(60), is_obstructed: false };
        let chosen = [Pin::None, Pin::User, Pin::Agent]
            .map(|pin_min| history.choose(Reach { below: Version(6), pin_min, span: Duration::MAX }).unwrap().0);
        assert_eq!(chosen, [5, 4, 3]);
    }

    #[test]
    fn synced_version_is_never_abandoned() {
        assert_eq!(choose(&[(4, PLAIN), (5, Origin::Synced)], &failing(60)), None);
        assert_eq!(choose(&[(4, Origin::Synced), (5, CUT)], &failing(60)), Some(4));
    }

    #[test]
    fn barred_version_is_never_chosen() {
        let barred = Situation { barred: [Version(4)].into(), ..failing(60) };
        assert_eq!(choose(&[(3, PLAIN), (4, PLAIN), (5, PLAIN)], &barred), Some(3));
        assert_eq!(choose(&[(4, PLAIN), (5, Origin::HalfCopy)], &barred), None);
    }

    #[test]
    fn other_versions_must_fail_for_a_minute_and_on_a_standby() {
        let versions = [(4, CUT), (5, CUT)];
        let untried = Situation { has_standby: true, ..failing(60) };
        let tried = Situation { has_failed_elsewhere: true, ..untried.clone() };
        let chosen = [failing(59), failing(60), untried, tried].map(|situation| choose(&versions, &situation));
        assert_eq!(chosen, [None, Some(4), None, Some(4)]);
    }

    #[test]
    fn saves_of_failing_runs_do_not_use_up_the_span() {
        let until = |minute: u64| Situation { worked_until: Some(WallTime(minute * 60_000)), ..failing(60) };
        let chosen = [3, 13, 15].map(|minute| choose(&[(4, CUT), (90, CUT)], &until(minute)));
        assert_eq!(chosen, [Some(4), Some(4), None]);
    }

    #[test]
    fn step_back_stays_within_its_span_and_passes_the_states_of_the_failures() {
        assert_eq!(choose(&[(4, PLAIN), (13, PLAIN)], &failing(60)), Some(4));
        assert_eq!(choose(&[(4, PLAIN), (15, PLAIN)], &failing(60)), None);
        let since_5 = Situation { first_failed: Some(Version(5)), ..failing(60) };
        assert_eq!(choose(&[(4, CUT), (5, CUT), (8, CUT), (9, CUT)], &since_5), Some(5));
    }
}
