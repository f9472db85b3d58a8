//! F: the same request id gives the same result.

use std::collections::BTreeMap;

use cairn_client_protocol::api::Code;
use cairn_store::id::RequestId;
use cairn_store::node::NodeName;

use crate::history::{Ask, Call, History, Reply};

/// Returns a violation for each request that received two different replies.
pub fn violations(history: &History) -> Vec<String> {
    let mut requests: BTreeMap<(RequestId, &NodeName), Vec<&Call>> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| changes(&call.ask)) {
        requests.entry((call.request, call.replied_by())).or_default().push(call);
    }
    let mut wrong = Vec::new();
    for calls in requests.values() {
        let done = calls.iter().find(|call| call.result().is_success());
        let refused = calls.iter().find(|call| is_finally_refused(call));
        for again in calls {
            let first = [done, refused].into_iter().flatten().find(|first| contradicts(first, again));
            if let Some(first) = first {
                let (request, ask, name) = (again.request, &again.ask, &again.name);
                let one = first.result();
                let other = again.result();
                wrong.push(format!("F: request {request} ({ask:?} of {name}) returned {one:?}, then {other:?}"));
            }
        }
    }
    wrong
}

fn is_finally_refused(call: &Call) -> bool {
    matches!(call.result(), Reply::Refused(code) if call.ask.is_final(*code))
}

/// Whether a reply differs from an earlier reply to the same request that was still remembered.
fn contradicts(first: &Call, again: &Call) -> bool {
    let one = first.result();
    let other = again.result();
    let differs = match other {
        other if other.is_success() => !is_same(one, other),
        // All refusals are equivalent: the request had no effect.
        _ if !one.is_success() => false,
        Reply::Refused(code) => *code != Code::Unavailable,
        // A claimed version may have been deleted by the time the load is retried.
        Reply::Absent => !matches!(again.ask, Ask::Load { .. }),
        _ => false,
    };
    differs && first.asked <= again.asked && is_kept(first, again)
}

/// Whether the first reply is certainly still remembered when the second arrives. The time counts from the first
/// request, because a clock jump may reach log time only after the reply.
fn is_kept(first: &Call, again: &Call) -> bool {
    again.reply.as_ref().is_none_or(|(at, _)| first.asked.is_remembered_at(*at))
}

/// Whether two replies are equivalent. A retried load with a claim may return a version that its node has saved
/// since.
fn is_same(one: &Reply, other: &Reply) -> bool {
    match (one, other) {
        (Reply::Loaded { epoch, owner, .. }, Reply::Loaded { epoch: again, owner: still, .. }) => {
            (epoch, owner) == (again, still)
        }
        // The name of an owner that has been removed since is no longer known.
        (
            Reply::Saved { owner: owner @ Some(_), .. },
            Reply::Saved { segment, version, epoch, digest, owner: None },
        ) => {
            let (segment, version, epoch, digest) = (*segment, *version, *epoch, *digest);
            *one == Reply::Saved { segment, version, epoch, digest, owner: owner.clone() }
        }
        (one, other) => one == other,
    }
}

/// Whether the request changes state. A read may return a different result each time.
fn changes(ask: &Ask) -> bool {
    !matches!(ask, Ask::Load { claim: false, .. })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_store::digest::Digest;
    use cairn_store::id::SegmentId;
    use cairn_store::segment::{Ack, Epoch, Version};
    use uuid::Uuid;

    use super::*;
    use crate::history::Moment;

    fn check(ask: Ask, answers: &[(u64, Reply)]) -> usize {
        let at = |seconds| Moment { at: Duration::from_secs(seconds), ..Moment::default() };
        let call = |(seconds, reply): &(u64, Reply)| Call {
            node: "n1".parse().unwrap(),
            request: RequestId(Uuid::nil()),
            name: "job/a".parse().unwrap(),
            ask: ask.clone(),
            asked: at(*seconds),
            reply: Some((at(*seconds), reply.clone())),
        };
        violations(&History { calls: answers.iter().map(call).collect(), ..History::default() }).len()
    }

    #[test]
    fn request_has_one_result_while_it_is_remembered() {
        let claimed =
            |epoch| Reply::Claimed { epoch: Epoch(epoch), head: Some(Version(1)), owner: "n1".parse().unwrap() };
        let refused = Reply::Refused;
        assert_eq!(check(Ask::Claim, &[(0, claimed(2)), (1, claimed(2)), (2, Reply::Unknown)]), 0);
        assert_eq!(check(Ask::Claim, &[(0, refused(Code::Unavailable)), (1, claimed(2))]), 0, "not a final refusal");
        assert_eq!(check(Ask::Claim, &[(0, claimed(2)), (1, refused(Code::Unavailable))]), 0);
        assert_eq!(check(Ask::Claim, &[(0, claimed(2)), (1, claimed(3))]), 1);
        assert_eq!(check(Ask::Claim, &[(0, claimed(2)), (100, claimed(3))]), 0, "the reply is forgotten");
        assert_eq!(check(Ask::Claim, &[(0, claimed(2)), (1, refused(Code::Conflict))]), 1);
        assert_eq!(check(Ask::Claim, &[(0, refused(Code::Conflict)), (1, claimed(2))]), 1);
        assert_eq!(check(Ask::Claim, &[(0, refused(Code::Conflict)), (1, refused(Code::Invalid))]), 0);
        assert_eq!(check(Ask::Remove { version: None }, &[(0, Reply::Done), (1, Reply::Absent)]), 1);
    }

    #[test]
    fn retry_may_omit_the_name_of_a_removed_owner() {
        let saved = |version, owner: Option<&str>| Reply::Saved {
            segment: SegmentId(Uuid::nil()),
            version: Version(version),
            epoch: Epoch(1),
            digest: Digest::of(b"state"),
            owner: owner.map(|name| name.parse().unwrap()),
        };
        let ask = Ask::Save {
            digest: Digest::of(b"state"),
            replicas: 2,
            ack: Ack::All,
            keep: 2,
            if_version: None,
            epoch: None,
        };
        assert_eq!(check(ask.clone(), &[(0, saved(1, Some("n1"))), (1, saved(1, None))]), 0);
        assert_eq!(check(ask, &[(0, saved(1, Some("n1"))), (1, saved(2, None))]), 1);
    }
}
