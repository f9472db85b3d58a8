//! Starts and cancels the drain of a node, and reports its progress.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{BLOCKS_MAX, Block, Code, Drain, Error};
use cairn_store::id::SegmentId;
use cairn_store::meta::{Command, Rejection, State};
use cairn_store::node::{Member, NodeName};
use cairn_store::plan::drain::ties;
use cairn_store::plan::repair::{Rule, Step};
use cairn_store::segment::Version;

use crate::cluster::planning::survey_of;
use crate::service::Service;
use crate::service::errors::no_such_node;
use crate::service::repairs::why;

impl Service {
    pub(crate) async fn drain_node(&self, node: NodeName, draining: bool, wait: Duration) -> Result<(), Error> {
        let deadline = self.deadline(wait);
        let state = self.core.cluster.read(deadline).await?.state;
        let member = state.node_named(&node).ok_or_else(|| no_such_node(&node))?;
        let command = Command::Drain { node: member.id, draining }.by(self.caller.who());
        let reply = self.core.cluster.propose(command, deadline).await?;
        reply.map(drop).map_err(|rejection| refused(&node, &rejection))
    }

    pub(crate) async fn drain_progress(
        &self,
        node: NodeName,
        foretell: bool,
        wait: Duration,
    ) -> Result<Drain, Error> {
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        let member = state.node_named(&node).ok_or_else(|| no_such_node(&node))?.clone();
        let begun = member.draining;
        let foretold = || state.preview_drain(member.id).map_err(|rejection| refused(&node, &rejection));
        let asked = if foretell { foretold()? } else { state };
        let after = self.core.limits.repair_after;
        let rule = Rule { histories: self.core.global.lookups.sources(&asked), ..Rule::default() };
        let status = self.blocking(move || drain_status(&asked, &member, after, rule, foretell)).await?;
        // A dry run does not start the drain.
        Ok(Drain { draining: begun, ..status })
    }
}

/// Converts the rejection of a drain or a removal into an error.
pub(crate) fn refused(node: &NodeName, rejection: &Rejection) -> Error {
    match rejection {
        Rejection::NoSuchNode(_) => no_such_node(node),
        Rejection::LastNode => Error::new(Code::Conflict, format!("{node} is the last node that accepts copies"))
            .hint("add a node first with `cairnd join`, or cancel another drain with `cairn node undrain`"),
        Rejection::Recovering => {
            Error::new(Code::Conflict, format!("{node} cannot be drained or removed yet: {rejection}"))
                .hint("see `cairn cluster recovery`, and end the recovery with --end once all copies have been found")
        }
        rejection => Error::new(Code::Conflict, format!("{node}: {rejection}")),
    }
}

fn drain_status(state: &State, member: &Member, after: Duration, rule: Rule, is_dry_run: bool) -> Drain {
    // A dry run must find room for every copy. A running drain is polled, and reports only its next steps.
    let rule = Rule { most: if is_dry_run { usize::MAX } else { BLOCKS_MAX }, ..rule };
    let plan = survey_of(state, after, &rule, member.id);
    let steps: BTreeMap<(SegmentId, Version), &Step> =
        plan.steps.iter().map(|step| ((step.case().segment, step.case().version), step)).collect();
    let stuck: BTreeMap<(SegmentId, Version), &'static str> =
        plan.stuck.iter().map(|stuck| ((stuck.of.segment, stuck.of.version), why(stuck.why))).collect();
    let name_of = |id| state.name_of(id).map_or_else(|| "another node".into(), ToString::to_string);
    let segments = || state.segments.values().map(Arc::as_ref);
    let copies = ties(segments(), member.id, |node| state.stays(node)).map(|tie| {
        let key = (tie.segment, tie.version);
        let reason = match (stuck.get(&key), steps.get(&key)) {
            (Some(why), _) => (*why).to_owned(),
            (None, Some(Step::Make { to, .. })) => format!("a copy is planned on {}", name_of(*to)),
            (None, Some(Step::Retire { .. })) => "enough other copies exist, but they must be verified first".into(),
            (None, None) => "queued, or waiting for nodes that are temporarily down".into(),
        };
        let stuck = stuck.contains_key(&key);
        Block { name: tie.name, version: Some(tie.version), size: tie.size, stuck, reason }
    });
    let owned = state.owned_by(member.id).map(|segment| {
        let lease = state.lease(segment.id).map(|lease| lease.remaining(state.time));
        let reason = match lease {
            None => "the node still owns it; the ownership will be released shortly".into(),
            Some(left) => format!(
                "the node owns it under a lease, for another {} unless it is renewed: stop the application that holds it",
                humantime::format_duration(left)
            ),
        };
        Block { name: segment.name.clone(), version: None, size: 0, stuck: lease.is_some(), reason }
    });
    // A node that is not draining has no blockers. List stuck ones first: there may be a million of either kind.
    let draining = state.members.get(&member.id).is_some_and(|member| member.draining);
    let (mut blocks, mut others) = (Vec::new(), Vec::new());
    for block in copies.chain(owned).take_while(|_| draining) {
        let list = if block.stuck { &mut blocks } else { &mut others };
        if list.len() < BLOCKS_MAX {
            list.push(block);
        }
    }
    blocks.append(&mut others);
    blocks.truncate(BLOCKS_MAX);
    let usage = state.usage_of(member.id);
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    Drain {
        node: member.profile.name.clone(),
        draining,
        copies: usage.copies,
        bytes: state.used_bytes(member.id),
        owned: count(state.owned_by(member.id).count()),
        blocks,
    }
}

#[cfg(test)]
mod tests {
    use cairn_store::digest::Digest;
    use cairn_store::id::{CopyId, Incarnation, NodeId, RequestId};
    use cairn_store::node::{Profile, Role};
    use cairn_store::segment::{Copy, CopyState, Epoch, Kind, Registration, Segment, VersionRecord};
    use cairn_store::time::{LogTime, WallTime};
    use uuid::Uuid;

    use super::*;

    const LEAVING: NodeId = NodeId(1);
    const VERSIONS: u64 = BLOCKS_MAX as u64 + 10;

    fn member(id: NodeId) -> Member {
        let name = format!("n{}", id.0).parse().unwrap();
        let (zone, rpc, data, http) = Default::default();
        let profile = Profile { name, role: Role::Executor, zone, rpc, data, http, capacity: VERSIONS - 1 };
        Member { id, incarnation: Incarnation(Uuid::nil()), profile, up: true, draining: id == LEAVING }
    }

    /// Returns a segment whose versions have one byte each, and their only copy on the draining node.
    fn segment() -> Segment {
        let request = RequestId(Uuid::nil());
        let record = Arc::new(VersionRecord {
            size: 1,
            digest: Digest::of(b"x"),
            epoch: Epoch(1),
            owner: LEAVING,
            request,
            created: WallTime(0),
            wanted: 0,
            pinned: false,
            copies: vec![Copy { id: CopyId(Uuid::nil()), node: LEAVING, state: CopyState::Durable }],
            ended: Vec::new(),
        });
        Segment {
            id: SegmentId(Uuid::nil()),
            name: "a".parse().unwrap(),
            kind: Kind::File,
            owner: None,
            epoch: Epoch(1),
            head: Version(VERSIONS),
            versions: (1..=VERSIONS).map(|version| (Version(version), record.clone())).collect(),
            keep: 1,
            labels: BTreeMap::new(),
            registered: Registration { request, at: LogTime(0), epoch: Epoch(1) },
            claimed: None,
            modified: WallTime(0),
            revision: 1,
        }
    }

    #[test]
    fn dry_run_reports_a_lack_of_space_beyond_the_listed_copies() {
        let mut state = State::default();
        state.members.extend([LEAVING, NodeId(2)].map(|id| (id, Arc::new(member(id)))));
        state.segments.insert(SegmentId(Uuid::nil()), Arc::new(segment()));
        let blocks = drain_status(&state, &member(LEAVING), Duration::ZERO, Rule::default(), true).blocks;
        let stuck: Vec<_> = blocks.iter().filter(|block| block.stuck).map(|block| block.version).collect();
        assert_eq!((blocks.len(), stuck), (BLOCKS_MAX, vec![Some(Version(VERSIONS))]));
    }
}
