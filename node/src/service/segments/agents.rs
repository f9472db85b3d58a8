//! The reports of agents, and the facts on which they decide (R22).

use std::collections::{BTreeMap, BTreeSet};

use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::agent::{
    CloseLog, ClosedLog, Deputy, ScrubPace, SendReport, ShowSituation, Situation,
};
use cairn_client_protocol::api::apps::Standby;
use cairn_store::application::Report;
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::{Command, State};
use cairn_store::plan::deputy::deputy;
use cairn_store::segment::Segment;

use crate::cluster::planning::candidates;
use crate::service::Service;
use crate::service::apps::assess;
use crate::service::errors::{no_such_name, no_such_node};

impl Service {
    pub(crate) async fn close_log(&self, CloseLog { name, epoch, wait }: CloseLog) -> Result<ClosedLog, Error> {
        let deadline = self.deadline(wait);
        let state = self.core.cluster.read(deadline).await?.state;
        if let Some(segment) = state.by_name(&name)
            && state.open_log(segment.id).is_some_and(|log| log.epoch == epoch)
        {
            self.core.logs.close(segment.id, deadline).await?;
        }
        let state = self.core.now().state;
        let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
        let is_head = state.logs.get(&segment.id).is_some_and(|log| log.epoch == epoch && !log.is_open);
        Ok(ClosedLog { segment: self.detail_in(&state, segment), is_head })
    }

    pub(crate) async fn record_report(&self, request: SendReport) -> Result<bool, Error> {
        let SendReport { request: id, name, node, report, wait } = request;
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        if state.level < report.level() {
            return Ok(false);
        }
        // The owner's node may have been renamed since its agent started.
        let owner = || state.by_name(&name)?.owner.filter(|_| !matches!(report, Report::Joined | Report::Left));
        let node =
            state.node_named(&node).map(|member| member.id).or_else(owner).ok_or_else(|| no_such_node(&node))?;
        let command = |request, segment| Command::Report { request, segment, node, report };
        self.change(&name, id, "report", wait, command).await.map(|_| true)
    }

    pub(crate) async fn show_situation(
        &self,
        ShowSituation { name, is_node_sick, refused_size, wait }: ShowSituation,
    ) -> Result<Situation, Error> {
        let state = self.core.cluster.read(self.deadline(wait)).await?.state;
        let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
        if state.level < Level::APPLICATIONS {
            return Ok(Situation::default());
        }
        let eligible = self.eligible_standbys(&state, segment).await;
        let standbys: BTreeSet<NodeId> = eligible.keys().copied().collect();
        let application = state.applications.get(&segment.id);
        let failing = application.and_then(|application| application.failing.as_ref());
        let mut failed_on = failing.iter().flat_map(|failing| &failing.nodes);
        let newest = segment.versions.get(&segment.head);
        let holders = newest.iter().flat_map(|newest| newest.durable()).map(|copy| copy.node).collect();
        let size = newest.map_or(0, |newest| newest.size).max(refused_size);
        let nodes = candidates(&state, self.core.limits.repair_after);
        let chosen = segment.owner.and_then(|owner| deputy(&nodes, owner, is_node_sick, &standbys, holders, size));
        let member = chosen.and_then(|node| state.members.get(&node));
        Ok(Situation {
            failing_for: failing.map(|failing| failing.span).unwrap_or_default(),
            first_failed: failing.map(|failing| failing.head),
            worked_until: application.and_then(|application| application.worked_until),
            has_failed_elsewhere: failed_on.any(|node| segment.owner != Some(*node)),
            proven: application.and_then(|application| application.proven),
            has_standby: !standbys.is_empty(),
            is_last_resort: !eligible.is_empty() && eligible.values().all(|standby| standby.has_given_up),
            deputy: member.map(|member| Deputy { node: member.id, endpoint: member.profile.rpc.clone() }),
            barred: state.barred_versions(segment),
            scrub: Some(ScrubPace { period: self.core.limits.scrub_period, rate: self.core.limits.scrub_rate }),
        })
    }

    /// Returns the agents that would take over if the owner released the name.
    async fn eligible_standbys(&self, state: &State, segment: &Segment) -> BTreeMap<NodeId, Standby> {
        let assessment = assess(&self.core, true).await;
        let standbys = assessment.active.get(&segment.name).map_or(&[][..], |app| &app.standbys);
        let on =
            |node| standbys.iter().find(|standby| standby.eligible && state.name_of(node) == Some(&standby.node));
        state.successors(segment).filter_map(|node| Some((node, on(node)?.clone()))).collect()
    }
}
