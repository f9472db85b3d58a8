//! Derives the versions of a name that must exist, using only the replies that clients received.

use std::collections::BTreeMap;

use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;

use crate::history::{Ask, Call, FirstAsked, History, Moment, Reply};

/// A version that was acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acknowledged {
    /// Digest of the saved bytes, as the client computed it.
    pub digest: Digest,
    /// The owner named in the reply.
    pub owner: Option<NodeName>,
    /// Number of other nodes that had to hold a copy.
    pub needed: u8,
    /// How the version may have been deleted since.
    deletion: Deletion,
}

/// How a version may have been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Deletion {
    /// It cannot have been deleted, because it is pinned.
    Never,
    /// By retention, which had to keep at least the newest `keep` versions.
    ByRetention { keep: u32 },
    /// By an explicit removal.
    ByHand,
}

/// The acknowledged versions under the newest registration of a name.
#[derive(Clone, Debug, Default)]
pub struct Expected {
    /// Id of the registration. `None` if no save was acknowledged.
    pub segment: Option<SegmentId>,
    /// The acknowledged versions.
    pub versions: BTreeMap<Version, Acknowledged>,
    /// Whether the registration may have been removed since.
    removable: bool,
}

/// A name as the cluster lists it.
#[derive(Clone, Debug)]
pub struct Listed {
    /// Id of the registration.
    pub segment: SegmentId,
    /// The newest version.
    pub head: Version,
    /// The digest of every retained version.
    pub versions: BTreeMap<Version, Digest>,
}

impl Expected {
    /// Derives the expectation from all calls about one name.
    pub fn of(calls: &[&Call], history: &History) -> Self {
        let evidence = Evidence { calls, history, first_asked: history.first_asked() };
        let saves: Vec<Saved<'_>> = calls.iter().filter_map(|call| Saved::of(call)).collect();
        // The newest registration is that of the save that started last.
        let Some(newest) = saves.iter().max_by_key(|saved| evidence.first_asked.of(saved.call)) else {
            return Self::default();
        };
        let mut versions = BTreeMap::new();
        for saved in saves.iter().filter(|saved| saved.segment == newest.segment) {
            let digest = saved.digest;
            let owner = saved.owner.clone();
            let deletion = evidence.deletion(saved);
            versions.entry(saved.version).or_insert(Acknowledged { digest, owner, needed: saved.needed, deletion });
        }
        // A removal that completed before that save started can only have ended an earlier registration.
        let last = evidence.first_asked.of(newest.call);
        let removable = evidence.may_have(last, |ask| *ask == Ask::Remove { version: None });
        Self { segment: Some(newest.segment), versions, removable }
    }

    /// Compares the expectation with the cluster's listing, which is `None` if the name is not listed. Returns the
    /// versions that must load, and the violations that the listing already shows.
    pub fn due(&self, name: &Name, listed: Option<&Listed>) -> (Vec<(Version, Digest)>, Vec<String>) {
        let Some(segment) = self.segment else { return (Vec::new(), Vec::new()) };
        let newest = self.versions.last_key_value().map_or(Version::NONE, |(version, _)| *version);
        let Some(listed) = listed.filter(|listed| listed.segment == segment) else {
            let lost = format!("A: version {newest} of {name} was acknowledged, but the name does not exist");
            return (Vec::new(), if self.removable { Vec::new() } else { vec![lost] });
        };
        let head = listed.head;
        let mut wrong = Vec::new();
        if head < newest {
            wrong.push(format!("A: version {newest} of {name} was acknowledged, but the newest version is {head}"));
        }
        let kept = self.versions.iter().filter(|(version, acknowledged)| match acknowledged.deletion {
            Deletion::Never => true,
            Deletion::ByRetention { keep } => version.0 + u64::from(keep) > head.0,
            Deletion::ByHand => false,
        });
        let due: Vec<_> = kept.map(|(version, acknowledged)| (*version, acknowledged.digest)).collect();
        for (version, digest) in &due {
            match listed.versions.get(version) {
                Some(found) if found == digest => {}
                Some(found) => wrong.push(format!("A: version {version} of {name} changed from {digest} to {found}")),
                None => wrong.push(format!("A: version {version} of {name} was acknowledged, but is not retained")),
            }
        }
        (due, wrong)
    }
}

/// An acknowledged save.
struct Saved<'a> {
    call: &'a Call,
    segment: SegmentId,
    version: Version,
    digest: Digest,
    owner: &'a Option<NodeName>,
    needed: u8,
}

impl<'a> Saved<'a> {
    fn of(call: &'a Call) -> Option<Self> {
        let (Ask::Save { digest, ack, replicas, .. }, Reply::Saved { segment, version, owner, .. }) =
            (&call.ask, call.result())
        else {
            return None;
        };
        let needed = ack.needed(*replicas);
        Some(Self { call, segment: *segment, version: *version, digest: *digest, owner, needed })
    }
}

/// All calls about a name.
struct Evidence<'a> {
    calls: &'a [&'a Call],
    history: &'a History,
    first_asked: FirstAsked,
}

impl Evidence<'_> {
    /// Returns the moment by which a call had certainly taken effect. `None` if it still may, or if a retry came
    /// after the reply was forgotten and may have taken effect again.
    fn over(&self, call: &Call) -> Option<Moment> {
        let tries = || self.calls.iter().filter(|other| other.request == call.request);
        let replies = tries().filter_map(|other| other.reply.as_ref());
        let done = replies.filter(|(_, reply)| reply.is_success()).map(|(at, _)| *at).min()?;
        let remembered =
            |other: &&Call| done.is_remembered_at(other.reply.as_ref().map_or(other.asked, |(at, _)| *at));
        tries().all(remembered).then_some(done)
    }

    /// Whether a request that matches `is` may have taken effect at or after `since`.
    fn may_have(&self, since: Moment, is: impl Fn(&Ask) -> bool) -> bool {
        let mut such = self.calls.iter().filter(|call| is(&call.ask) && self.may_have_happened(call));
        such.any(|call| self.over(call).is_none_or(|at| at >= since))
    }

    /// Whether a call may have changed the state, regardless of its final reply.
    fn may_have_happened(&self, call: &Call) -> bool {
        call.result().may_have_happened() || call.is_late(self.first_asked.of(call))
    }

    fn deletion(&self, saved: &Saved<'_>) -> Deletion {
        let version = saved.version;
        if self.may_have(self.first_asked.of(saved.call), |ask| *ask == Ask::Remove { version: Some(version) }) {
            Deletion::ByHand
        } else if self.is_pinned(saved) {
            Deletion::Never
        } else {
            // Only a save that may have created a newer version, or has found no space, affects retention.
            let keeps = self.calls.iter().filter_map(|call| match (&call.ask, call.result()) {
                (Ask::Save { keep, .. }, Reply::Saved { version: made, .. }) if *made > version => Some(*keep),
                (Ask::Save { keep, .. }, reply) if !reply.is_success() && self.may_have_happened(call) => Some(*keep),
                _ => self.history.lowered_by(call),
            });
            Deletion::ByRetention { keep: keeps.min().unwrap_or(u32::MAX) }
        }
    }

    /// Whether a pin was acknowledged after the save, and has certainly not been removed.
    fn is_pinned(&self, saved: &Saved<'_>) -> bool {
        let version = saved.version;
        let since = saved.call.reply.as_ref().map_or(saved.call.asked, |(at, _)| *at);
        let is_unpin = |ask: &Ask| matches!(ask, Ask::Unpin { version: one } if one.is_none_or(|it| it == version));
        let mut pins = self.calls.iter().filter(|call| {
            call.ask == Ask::Pin { version } && *call.result() == Reply::Done && self.first_asked.of(call) >= since
        });
        pins.any(|pin| !self.may_have(self.first_asked.of(pin), is_unpin))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use cairn_store::id::RequestId;
    use cairn_store::segment::{Ack, Epoch};
    use uuid::Uuid;

    fn at(ms: u64) -> Moment {
        Moment { at: Duration::from_millis(ms), ..Moment::default() }
    }

    fn call(ask: Ask, asked: u64, reply: Option<(u64, Reply)>) -> Call {
        let reply = reply.map(|(ms, reply)| (at(ms), reply));
        let (node, name) = ("n1".parse().unwrap(), "small/1".parse().unwrap());
        Call { node, request: RequestId(Uuid::from_u128(asked.into())), name, ask, asked: at(asked), reply }
    }

    fn bytes(version: u64) -> Digest {
        Digest::of(&version.to_le_bytes())
    }

    fn save(segment: u128, version: u64, asked: u64) -> Call {
        let digest = bytes(version);
        let ask = Ask::Save { digest, replicas: 2, ack: Ack::All, keep: 2, if_version: None, epoch: None };
        let segment = SegmentId(Uuid::from_u128(segment));
        let owner = Some("n1".parse().unwrap());
        let reply = Reply::Saved { segment, version: Version(version), epoch: Epoch(1), digest, owner };
        call(ask, asked, Some((asked + 5, reply)))
    }

    fn remove(asked: u64, done: Option<u64>) -> Call {
        call(Ask::Remove { version: None }, asked, done.map(|ms| (ms, Reply::Done)))
    }

    fn done(ask: Ask, asked: u64) -> Call {
        call(ask, asked, Some((asked + 5, Reply::Done)))
    }

    fn expected(calls: Vec<Call>) -> Expected {
        let history = History { calls, ..History::default() };
        Expected::of(&history.calls.iter().collect::<Vec<_>>(), &history)
    }

    fn wrong(calls: Vec<Call>, listed: Option<&[u64]>) -> Vec<String> {
        let listed = listed.map(|versions| Listed {
            segment: SegmentId(Uuid::from_u128(1)),
            head: versions.last().copied().map(Version).unwrap_or_default(),
            versions: versions.iter().map(|version| (Version(*version), bytes(*version))).collect(),
        });
        expected(calls).due(&"small/1".parse().unwrap(), listed.as_ref()).1
    }

    #[test]
    fn registration_that_may_have_been_removed_is_not_required() {
        assert!(!expected(vec![save(1, 1, 0), save(1, 2, 10)]).removable);
        assert!(expected(vec![save(1, 1, 0), remove(10, Some(20))]).removable);
        assert!(
            expected(vec![save(1, 1, 0), remove(10, None), save(2, 1, 40)]).removable,
            "the removal may still take effect"
        );
        let again = expected(vec![save(1, 1, 0), remove(10, Some(20)), save(2, 1, 30)]);
        assert!(!again.removable);
        assert_eq!(again.segment, Some(SegmentId(Uuid::from_u128(2))));
        assert_eq!(again.versions.len(), 1);
    }

    #[test]
    fn missing_name_is_a_violation_unless_it_was_removed() {
        assert_eq!(wrong(vec![save(1, 1, 0)], None).len(), 1);
        assert!(wrong(vec![save(1, 1, 0), remove(10, None)], None).is_empty());
        assert!(wrong(Vec::new(), None).is_empty());
    }

    #[test]
    fn retention_may_delete_only_versions_beyond_keep() {
        let three = || vec![save(1, 1, 0), save(1, 2, 10), save(1, 3, 20)];
        assert!(wrong(three(), Some(&[2, 3])).is_empty());
        assert!(wrong(three(), Some(&[1, 2, 3])).is_empty());
        assert_eq!(wrong(three(), Some(&[3])).len(), 1, "two versions must be kept");
        assert_eq!(wrong(three(), Some(&[1, 2])).len(), 2, "version 3 is missing and the head is too old");
        let taken = |asked| done(Ask::Remove { version: Some(Version(2)) }, asked);
        assert!(wrong([three(), vec![taken(30)]].concat(), Some(&[3])).is_empty());
        // The first attempt may have removed the version, and its reply may have been forgotten.
        let absent = |ms| call(Ask::Remove { version: Some(Version(2)) }, 30, Some((ms, Reply::Absent)));
        assert_eq!(wrong([three(), vec![absent(40)]].concat(), Some(&[3])).len(), 1);
        assert!(wrong([three(), vec![absent(40_000)]].concat(), Some(&[3])).is_empty());
    }

    #[test]
    fn pinned_version_is_required_until_it_may_have_been_unpinned() {
        let three = || vec![save(1, 1, 0), save(1, 2, 10), save(1, 3, 20)];
        let pin = || done(Ask::Pin { version: Version(1) }, 12);
        let unpin = |version, asked| done(Ask::Unpin { version }, asked);
        assert_eq!(wrong([three(), vec![pin()]].concat(), Some(&[2, 3])).len(), 1);
        assert!(wrong([three(), vec![pin(), unpin(None, 40)]].concat(), Some(&[2, 3])).is_empty());
        assert!(wrong([three(), vec![pin(), unpin(Some(Version(1)), 40)]].concat(), Some(&[2, 3])).is_empty());
        assert_eq!(wrong([three(), vec![pin(), unpin(Some(Version(2)), 40)]].concat(), Some(&[2, 3])).len(), 1);
        assert_eq!(
            wrong([three(), vec![pin(), unpin(None, 6)]].concat(), Some(&[2, 3])).len(),
            1,
            "the unpin came first"
        );
    }
}
