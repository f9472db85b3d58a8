//! Checks every reply against the commit order. A call spans the revisions from the newest one that any node had
//! applied at the request to the newest one at the reply. A write must have been committed in that range, and a read
//! must return a state from it.
//!
//! Given the commit order, this is all that linearisability requires: revisions order all effects, and the bounds are
//! real time. The check also finds errors that no history shows: a version that no client saved, a name that no
//! client removed, or a refused save that was committed anyway.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::meta::{Change, Event};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};

use crate::chronicle::Chronicle;
use crate::history::{Ask, Call, FirstAsked, History, Moment, Reply, machine_of};

/// The state of a name after an entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct NameState {
    registered: bool,
    owner: Option<NodeName>,
    epoch: Epoch,
    head: Version,
    versions: BTreeMap<Version, Option<Digest>>,
    pinned: BTreeSet<Version>,
}

impl NameState {
    /// Whether `version` exists and its digest, if known, is `digest`.
    fn has(&self, version: Version, digest: &Digest) -> bool {
        self.versions.get(&version).is_some_and(|known| known.is_none_or(|known| known == *digest))
    }
}

/// The history of one name. Each state holds from its revision until the next one.
struct Timeline<'a> {
    events: Vec<&'a Event>,
    states: Vec<(u64, NameState)>,
}

impl<'a> Timeline<'a> {
    fn of(events: Vec<&'a Event>, chronicle: &Chronicle) -> Self {
        let mut states = vec![(0, NameState::default())];
        let mut now = NameState::default();
        for event in &events {
            now.owner = event.owner.and_then(|node| chronicle.name_of(node).cloned());
            now.epoch = event.epoch;
            match (event.change, event.version) {
                (Change::Created, _) => {
                    now = NameState { registered: true, owner: now.owner, epoch: now.epoch, ..NameState::default() };
                }
                (Change::Version, Some(version)) => {
                    let record = chronicle.version(&event.name, event.epoch, version);
                    now.head = version;
                    now.versions.insert(version, record.map(|record| record.digest));
                }
                (Change::Pinned, Some(version)) => drop(now.pinned.insert(version)),
                (Change::Unpinned, Some(version)) => drop(now.pinned.remove(&version)),
                (Change::Removed, Some(version)) => {
                    now.versions.remove(&version);
                    now.pinned.remove(&version);
                }
                (Change::Removed, None) => now = NameState { epoch: now.epoch, ..NameState::default() },
                _ => {}
            }
            // The changes of one entry are atomic, so the states between them never existed.
            states.pop_if(|(revision, _)| *revision == event.revision);
            states.push((event.revision, now.clone()));
        }
        Self { events, states }
    }

    /// Returns the state just before `revision`.
    fn before(&self, revision: u64) -> Option<&NameState> {
        let count = self.states.partition_point(|(at, _)| *at < revision);
        self.states.get(count.checked_sub(1)?).map(|(_, state)| state)
    }

    /// Returns every state that held at some moment of a call.
    fn during(&self, from: Moment, to: Moment) -> impl Iterator<Item = &NameState> {
        let begin = self.states.partition_point(|(revision, _)| *revision <= from.revision).saturating_sub(1);
        let later = self.states.get(begin..).unwrap_or_default().iter();
        later.take_while(move |(revision, _)| *revision <= to.revision).map(|(_, state)| state)
    }

    /// Returns the changes that were committed during a call.
    fn changes(&self, from: Moment, to: Moment) -> impl Iterator<Item = &'a Event> {
        let within = move |event: &&&Event| event.revision > from.revision && event.revision <= to.revision;
        self.events.iter().filter(within).copied()
    }
}

/// Returns the replies and changes that contradict the commit order.
pub fn violations(history: &History, chronicle: &Chronicle) -> Vec<String> {
    let mut events: BTreeMap<&Name, Vec<&Event>> = BTreeMap::new();
    chronicle.events().for_each(|event| events.entry(&event.name).or_default().push(event));
    let (first_asked, committed) = (history.first_asked(), chronicle.committed());
    let unasked = chronicle.drained().filter(|node| !history.drained.contains(*node));
    let mut wrong: Vec<String> = unasked.map(|node| format!("{node} was drained without a request")).collect();
    let calls = history.by_name();
    let names: BTreeSet<&Name> = calls.keys().chain(events.keys()).copied().collect();
    for name in names.into_iter().filter(|name| !history.of_agents.contains(*name)) {
        let timeline = Timeline::of(events.remove(name).unwrap_or_default(), chronicle);
        let calls = calls.get(name).map(Vec::as_slice).unwrap_or_default();
        // A request also counts as done if a retry may have succeeded after an earlier refusal was forgotten.
        let is_done = |call: &&&Call| {
            let answer = call.result();
            answer.is_success() || (answer.may_have_happened() && call.is_late(first_asked.of(call)))
        };
        let done: BTreeSet<_> = calls.iter().filter(is_done).map(|call| call.request).collect();
        for call in calls {
            let Some((to, reply)) = &call.reply else { continue };
            let from = first_asked.of(call);
            let explained = match (&call.ask, reply) {
                // A refused save must not be committed, unless another attempt succeeded, or so much log time has
                // passed that the first attempt is forgotten.
                (Ask::Save { digest, .. }, Reply::Refused(_) | Reply::Absent)
                    if committed.contains_key(digest)
                        && !done.contains(&call.request)
                        && from.is_remembered_at(*to) =>
                {
                    Err("it was committed".into())
                }
                _ => explain(call, reply, &timeline, from, *to, chronicle),
            };
            if let Err(what) = explained {
                let (revision, until) = (from.revision, to.revision);
                wrong.push(format!(
                    "{name}: {:?} on {} at {:?} returned {reply:?}, but {what} (revisions {revision} to {until})",
                    call.ask, call.node, call.asked.at,
                ));
            }
        }
        wrong.extend(unexplained(name, &timeline, calls, &first_asked, history, chronicle));
    }
    wrong
}

fn explain(
    call: &Call,
    reply: &Reply,
    timeline: &Timeline<'_>,
    from: Moment,
    to: Moment,
    chronicle: &Chronicle,
) -> Result<(), String> {
    let some = |found: bool, what: &str| if found { Ok(()) } else { Err(what.to_owned()) };
    let by = |event: &Event, node: &NodeName| event.owner.and_then(|owner| chronicle.name_of(owner)) == Some(node);
    match (&call.ask, reply) {
        (
            Ask::Save { digest, if_version, epoch: wanted, .. },
            Reply::Saved { version, epoch, digest: reported, owner, .. },
        ) => {
            // The reply has no name for an owner that has been removed since.
            let same = owner.as_ref().is_none_or(|owner| machine_of(&call.node) == machine_of(owner));
            some(digest == reported && same, "the reply belongs to another save")?;
            some(if_version.is_none_or(|head| *version == head.next()), "the save required another head")?;
            some(wanted.is_none_or(|wanted| *epoch == wanted), "the save required another epoch")?;
            let mut commits = timeline.changes(from, to).filter(|event| event.change == Change::Version);
            let by_owner = |event: &Event| owner.as_ref().is_none_or(|owner| by(event, owner));
            let this = |event: &Event| event.version == Some(*version) && event.epoch == *epoch && by_owner(event);
            some(commits.any(this), "no such commit occurred during the call")?;
            let record = chronicle.version(&call.name, *epoch, *version);
            some(record.is_none_or(|record| record.digest == *digest), "that version has different bytes")
        }
        (
            Ask::Load { claim: true, .. },
            Reply::Loaded { version, epoch, digest, owner: Some(owner), claimed: true, .. },
        ) => {
            let known = |state: &NameState| state.has(*version, digest);
            some(timeline.during(from, to).any(known), "that version has different bytes or did not exist")?;
            let mut claims = timeline.changes(from, to).filter(|event| event.change == Change::Owner);
            // A retry returns the versions that the new owner has saved since.
            let this = |event: &Event| event.version <= Some(*version) && event.epoch == *epoch && by(event, owner);
            some(claims.any(this), "no such claim occurred during the call")
        }
        (Ask::Load { stale: false, version: wanted, .. }, Reply::Loaded { version, epoch, digest, owner, .. }) => {
            let this = |state: &NameState| {
                let newest = wanted.is_some() || state.head == *version;
                let owned = state.epoch == *epoch && state.owner == *owner;
                owned && newest && state.has(*version, digest)
            };
            some(timeline.during(from, to).any(this), "that state never held during the call")
        }
        (Ask::Load { stale: true, .. }, Reply::Loaded { version, digest, .. }) => {
            let this = |(_, state): &(u64, NameState)| state.has(*version, digest);
            some(timeline.states.iter().any(this), "that version never existed")
        }
        (Ask::Load { stale: false, version, .. }, Reply::Absent) => {
            let absent = |state: &NameState| match version {
                Some(version) => !state.versions.contains_key(version),
                None => state.versions.is_empty(),
            };
            some(timeline.during(from, to).any(absent), "it existed throughout the call")
        }
        (Ask::Claim, Reply::Claimed { epoch, head, owner }) => {
            let mut claims = timeline.changes(from, to).filter(|event| event.change == Change::Owner);
            let this = |event: &Event| event.version == *head && event.epoch == *epoch && by(event, owner);
            some(claims.any(this), "no such claim occurred during the call")
        }
        (Ask::Release { epoch }, Reply::Done) => {
            let mut releases = timeline.changes(from, to).filter(|event| event.change == Change::Owner);
            some(
                releases.any(|event| event.owner.is_none() && event.epoch == *epoch),
                "no release occurred during the call",
            )
        }
        (Ask::Remove { version }, Reply::Done) => {
            let mut removals = timeline.changes(from, to).filter(|event| event.change == Change::Removed);
            some(removals.any(|event| event.version == *version), "no removal occurred during the call")
        }
        (Ask::Pin { version }, Reply::Done) => {
            let pinned = |state: &NameState| state.pinned.contains(version);
            some(timeline.during(from, to).any(pinned), "it was never pinned during the call")
        }
        (Ask::Unpin { version }, Reply::Done) => {
            let free = |state: &NameState| match version {
                Some(version) => !state.pinned.contains(version),
                None => state.pinned.is_empty(),
            };
            some(timeline.during(from, to).any(free), "it was pinned throughout the call")
        }
        (
            Ask::Pin { version } | Ask::Unpin { version: Some(version) } | Ask::Remove { version: Some(version) },
            Reply::Absent,
        ) => {
            let absent = |state: &NameState| !state.versions.contains_key(version);
            some(timeline.during(from, to).any(absent), "it existed throughout the call")
        }
        (
            Ask::Claim | Ask::Release { .. } | Ask::Unpin { version: None } | Ask::Remove { version: None },
            Reply::Absent,
        ) => some(timeline.during(from, to).any(|state| !state.registered), "it existed throughout the call"),
        _ => Ok(()),
    }
}

/// Returns a violation for each change that no client requested.
fn unexplained(
    name: &Name,
    timeline: &Timeline<'_>,
    calls: &[&Call],
    first_asked: &FirstAsked,
    history: &History,
    chronicle: &Chronicle,
) -> Vec<String> {
    let mut wrong = Vec::new();
    let possible = |call: &&&Call, event: &Event| {
        first_result(call, first_asked.of(call), history).may_have_happened()
            && first_asked.of(call).revision < event.revision
    };
    let mut takeovers = Takeovers::of(calls);
    for event in &timeline.events {
        let mut asked = calls.iter().filter(|call| possible(call, event));
        let owner = event.owner.and_then(|owner| chronicle.name_of(owner));
        let before = timeline.before(event.revision);
        let explained = match (event.change, event.version) {
            (Change::Version, Some(version)) => {
                let record = chronicle.version(name, event.epoch, version);
                asked.any(|call| match &call.ask {
                    Ask::Save { digest, .. } => record.is_none_or(|record| record.digest == *digest),
                    _ => false,
                })
            }
            (Change::Owner, _) => match owner {
                Some(owner) => takeovers.explain(event, owner, |call| possible(&call, event)),
                None => {
                    let owner = before.and_then(|state| state.owner.as_ref());
                    let drained = |owner| chronicle.was_draining(owner, event.revision, event.revision);
                    asked.any(|call| call.ask == Ask::Release { epoch: event.epoch }) || owner.is_some_and(drained)
                }
            },
            (Change::Pinned, Some(version)) => asked.any(|call| call.ask == Ask::Pin { version }),
            (Change::Unpinned, Some(version)) => asked.any(|call| is_unpin(&call.ask, version)),
            (Change::Removed, Some(version)) => {
                let unpinned = asked.clone().any(|call| is_unpin(&call.ask, version));
                let pinned = before.is_some_and(|state| state.pinned.contains(&version));
                let by_hand = asked.clone().any(|call| call.ask == Ask::Remove { version: Some(version) });
                // The same entry may commit the next version.
                let head = before.map_or(Version::NONE, |state| state.head).next();
                let lowered = calls.iter().filter_map(|call| history.lowered_by(call));
                let saved = asked.filter_map(|call| keep_of_newer(call, first_asked.of(call), history, version));
                let is_surplus = saved.chain(lowered).any(|keep| version.0 + u64::from(keep) <= head.0);
                by_hand || ((!pinned || unpinned) && is_surplus)
            }
            (Change::Removed, None) => {
                // A name without a version may be removed automatically if its first save failed or never finished.
                before.is_none_or(|state| state.versions.is_empty())
                    || asked.any(|call| matches!(call.ask, Ask::Remove { version: None }))
            }
            _ => true,
        };
        if !explained {
            wrong.push(format!("{name}: no client requested {event:?}"));
        }
    }
    wrong
}

fn is_unpin(ask: &Ask, version: Version) -> bool {
    matches!(ask, Ask::Unpin { version: one } if one.is_none_or(|one| one == version))
}

/// Returns the result of the first execution of a request that was first sent at `asked`. It is unknown if the reply
/// may describe a second one: the cluster has forgotten the request, or the node was replaced during the call.
fn first_result<'a>(call: &'a Call, asked: Moment, history: &History) -> &'a Reply {
    if call.is_late(asked) || history.doubled.contains(&call.request) { &Reply::Unknown } else { call.result() }
}

/// Returns the `keep` of a save that may have committed a newer version than `version`.
fn keep_of_newer(call: &Call, asked: Moment, history: &History, version: Version) -> Option<u32> {
    match (&call.ask, first_result(call, asked, history)) {
        (Ask::Save { keep, .. }, Reply::Saved { version: made, .. }) if *made > version => Some(*keep),
        (Ask::Save { keep, .. }, Reply::Unknown) => Some(*keep),
        _ => None,
    }
}

/// Matches changes of owner to claims. While its reply is remembered, a request claims at most once per node. After a
/// machine's disks are replaced, a retry to the same address reaches a different node.
struct Takeovers<'a> {
    acknowledged: BTreeMap<Epoch, &'a NodeName>,
    calls: Vec<&'a Call>,
    used: BTreeSet<(RequestId, NodeName)>,
    /// Requests that may have been executed again, because a retry came after the reply was forgotten.
    forgotten: BTreeSet<RequestId>,
}

impl<'a> Takeovers<'a> {
    fn of(calls: &[&'a Call]) -> Self {
        let takes = |call: &&&Call| matches!(call.ask, Ask::Claim | Ask::Load { claim: true, .. });
        let calls: Vec<&Call> = calls.iter().filter(takes).copied().collect();
        let claims = calls.iter().filter_map(|call| match call.result() {
            Reply::Claimed { epoch, owner, .. } => Some((call.request, *epoch, owner)),
            Reply::Loaded { epoch, owner: Some(owner), claimed: true, .. } => Some((call.request, *epoch, owner)),
            _ => None,
        });
        let claims: Vec<_> = claims.collect();
        let mut first: BTreeMap<RequestId, Moment> = BTreeMap::new();
        let mut forgotten = BTreeSet::new();
        for call in &calls {
            let since = *first.entry(call.request).or_insert(call.asked);
            if !since.is_remembered_at(call.reply.as_ref().map_or(call.asked, |(at, _)| *at)) {
                forgotten.insert(call.request);
            }
        }
        Self {
            forgotten,
            acknowledged: claims.iter().map(|(_, epoch, owner)| (*epoch, *owner)).collect(),
            used: claims.iter().map(|(request, _, owner)| (*request, NodeName::clone(owner))).collect(),
            calls,
        }
    }

    fn explain(&mut self, event: &Event, owner: &NodeName, possible: impl Fn(&&Call) -> bool) -> bool {
        if self.acknowledged.get(&event.epoch).is_some_and(|known| *known == owner) {
            return true;
        }
        let used = |call: &Call| self.used.contains(&(call.request, owner.clone()));
        let free = |call: &&&Call| self.forgotten.contains(&call.request) || !used(call);
        let here = |call: &&&Call| machine_of(&call.node) == machine_of(owner);
        match self.calls.iter().filter(here).filter(free).find(|call| possible(call)) {
            Some(call) => {
                self.used.insert((call.request, owner.clone()));
                true
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_store::id::SegmentId;
    use cairn_store::segment::Ack;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn save_that_reports_an_older_version_explains_a_removal_only_after_a_clock_jump() {
        let keep_after = |jumped| {
            let (asked, digest, segment) = (Moment::default(), Digest::of(b"state"), SegmentId(Uuid::nil()));
            let saved = Reply::Saved { segment, version: Version(1), epoch: Epoch(4), digest, owner: None };
            let call = Call {
                node: "n1".parse().unwrap(),
                request: RequestId(Uuid::nil()),
                name: "hot/1".parse().unwrap(),
                ask: Ask::Save { digest, replicas: 2, ack: Ack::All, keep: 2, if_version: None, epoch: None },
                asked,
                reply: Some((Moment { jumped, ..asked }, saved)),
            };
            keep_of_newer(&call, asked, &History::default(), Version(12))
        };
        assert_eq!(keep_after(Duration::ZERO), None);
        assert_eq!(keep_after(Duration::from_hours(24)), Some(2));
    }
}
