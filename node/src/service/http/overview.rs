//! The one document that the page shows. Without a quorum, it has the last state that this node applied.
//!
//! The document belongs to the page, and changes with it. Scripts use the routes under `/v1`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::apps::{App, AppState, Apps};
use cairn_client_protocol::api::steer::Steered;
use cairn_client_protocol::api::{Error, NodeInfo, Repairs};
use cairn_client_views as views;
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::Change;
use cairn_store::name::Name;
use cairn_store::segment::Segment;
use serde_json::{Value, json};

use super::changes;
use super::shared::HttpState;
use crate::core::applications::Assessment;
use crate::core::survey::Survey;
use crate::raft::View;
use crate::service::members::status::quorum_margin;
use crate::service::segments::show::summary;
use crate::service::{Service, apps, repairs, survey};

/// Time that the page waits for a quorum.
const QUORUM_TIMEOUT: Duration = Duration::from_millis(1500);
/// Maximum number of applications on the page.
const APPS_MAX: usize = 200;
/// Maximum number of names, and of repairs, on the page.
const ROWS_MAX: usize = 25;
/// Maximum number of saves in the graph of a name.
const SAVES_MAX: usize = 120;

/// The names that the page shows.
pub(super) enum Filter {
    /// The client may see no names.
    Nothing,
    /// The names that contain this text.
    Containing(String),
    /// One name, with its versions.
    Only(Name),
}

impl Filter {
    fn accepts(&self, name: &Name) -> bool {
        match self {
            Self::Nothing => false,
            Self::Containing(text) => name.as_str().contains(text.as_str()),
            Self::Only(only) => only == name,
        }
    }
}

/// The inputs of the document.
struct Overview {
    service: Service,
    filter: Filter,
    view: View,
    has_quorum: bool,
    nodes: Vec<NodeInfo>,
    /// The members' releases during an upgrade, when they send no reports.
    releases: BTreeMap<NodeId, String>,
    assessment: Arc<Assessment>,
    survey: Arc<Survey>,
    repairs: Repairs,
}

pub(super) async fn document(shared: &HttpState, filter: Filter) -> Result<Value, Error> {
    let core = &shared.core;
    let service = shared.service();
    let has_quorum = core.cluster.read(core.env.clock.now() + QUORUM_TIMEOUT).await.is_ok();
    let from_leader = async {
        if has_quorum { tokio::join!(service.last_contacts(), service.running_repairs()) } else { (None, None) }
    };
    let (assessment, survey, (contacts, running)) =
        tokio::join!(apps::assess(core, has_quorum), survey::survey(core), from_leader);
    let survey = survey?;
    let _alone = shared.rendering.lock().await;
    let view = core.now();
    let mut releases = BTreeMap::new();
    if view.state.level < Level::APPLICATIONS {
        let programs = core.cluster.upgrade(&view.state).await.nodes;
        releases.extend(
            view.state.members.keys().zip(programs).filter_map(|(id, program)| Some((*id, program.version?))),
        );
    }
    let shown = survey.repairs.repairs.iter().filter(|repair| filter.accepts(&repair.name)).take(ROWS_MAX);
    let mut repairs = Repairs { repairs: shown.cloned().collect(), ..survey.repairs };
    repairs::mark_running(&mut repairs, &view.state, &running.unwrap_or_default());
    let nodes = service.nodes_in(&view, &contacts.unwrap_or_default());
    let overview = Overview { service, filter, view, has_quorum, nodes, releases, assessment, survey, repairs };
    shared.service().blocking(move || overview.render()).await
}

impl Overview {
    fn render(&self) -> Value {
        let core = &self.service.core;
        let state = &self.view.state;
        let (apps, has_more_apps) = self.apps();
        let segments = self.segments();
        let summaries: Vec<_> = segments.iter().take(ROWS_MAX).map(|segment| summary(state, segment)).collect();
        let only = segments.first().filter(|_| matches!(self.filter, Filter::Only(_)));
        json!({
            "node": core.cluster.profile.name,
            "now": views::time(core.env.clock.wall()),
            "has_quorum": self.has_quorum,
            "quorum_margin": quorum_margin(&self.view),
            "shows_names": !matches!(self.filter, Filter::Nothing),
            "has_global_storage": apps.has_global_storage,
            "app_count": self.assessment.active.len() + self.assessment.inactive,
            "name_count": state.segments.len(),
            "apps": views::Apps::new(&apps),
            "has_more_apps": has_more_apps,
            "nodes": self.nodes.iter().map(|node| self.node(node)).collect::<Vec<_>>(),
            "segments": views::Segments::new(&summaries),
            "has_more_segments": segments.len() > ROWS_MAX,
            "repairs": views::Repairs::new(&self.repairs, &[]),
            "changes": changes::latest(&self.view.history, state, |name| self.filter.accepts(name)),
            "detail": only.map(|segment| self.detail(segment)),
            "saves": only.map(|segment| self.saves(segment)),
        })
    }

    /// Returns the applications, those with problems first and the stopped ones last, and whether there are more.
    fn apps(&self) -> (Apps, bool) {
        let active = &self.assessment.active;
        let mut first: Vec<&App> = active.values().filter(|app| self.filter.accepts(&app.name)).collect();
        first.sort_by_key(|app| (app.urgency(), app.state == AppState::Stopped));
        let is_listed = |name: &Name| self.filter.accepts(name) && !active.contains_key(name);
        let rest = apps::select(&self.service.core, &self.assessment, is_listed, APPS_MAX + 1);
        let has_more = first.len() + rest.apps.len() > APPS_MAX;
        let apps = first.into_iter().cloned().chain(rest.apps).take(APPS_MAX).collect();
        (Apps { apps, ..rest }, has_more)
    }

    /// Returns at most one segment more than the page shows, those that lack copies first.
    fn segments(&self) -> Vec<&Segment> {
        let state = &self.view.state;
        match &self.filter {
            Filter::Nothing => Vec::new(),
            Filter::Only(name) => state.by_name(name).map(Arc::as_ref).into_iter().collect(),
            Filter::Containing(_) => {
                let named = state.names.iter().filter(|(name, _)| self.filter.accepts(name)).map(|(_, id)| id);
                let all = self.survey.lacking.iter().chain(named).filter_map(|id| state.segments.get(id));
                let mut seen = BTreeSet::new();
                let shown = all.filter(|segment| self.filter.accepts(&segment.name) && seen.insert(segment.id));
                shown.take(ROWS_MAX + 1).map(Arc::as_ref).collect()
            }
        }
    }

    fn node(&self, node: &NodeInfo) -> Value {
        let state = &self.view.state;
        let report = self.assessment.reports.get(&node.id);
        let age = report.map(|report| self.service.core.env.clock.now().saturating_sub(report.requested));
        let reported_ms = age.and_then(|age| u64::try_from(age.as_millis()).ok());
        let seen_ms = node.last_seen_ms.filter(|_| self.has_quorum).into_iter().chain(reported_ms).min();
        let down_ms = state.down_for(node.id).and_then(|down| u64::try_from(down.as_millis()).ok());
        json!({
            "info": node,
            "release": report.map(|report| &report.release).or(self.releases.get(&node.id)),
            "free_bytes": report.and_then(|report| report.free_bytes),
            "last_seen_ms": seen_ms.or(down_ms.filter(|_| self.has_quorum)),
        })
    }

    fn detail(&self, segment: &Segment) -> Value {
        let state = &self.view.state;
        let rules = state.steering.get(&segment.id).map(|steering| steering.rules.clone()).unwrap_or_default();
        let detail = self.service.detail_in(state, segment);
        json!(views::Detail::new(&detail, &self.nodes).steered(&Steered { rules, ..Steered::default() }))
    }

    /// Returns the latest saves, the newest first. The history still has those whose versions were removed.
    fn saves(&self, segment: &Segment) -> Vec<Value> {
        let events = self.view.history.newest_first().take(changes::EVENTS_MAX);
        let own =
            events.filter(|event| event.name == segment.name).take_while(|event| event.change != Change::Created);
        let saves = own.filter(|event| event.change == Change::Version);
        let mut all: BTreeMap<_, _> =
            saves.filter_map(|event| Some((event.version?, (event.at, event.size)))).collect();
        all.extend(segment.versions.iter().map(|(version, record)| (*version, (record.created, record.size))));
        let latest = all.into_iter().rev().take(SAVES_MAX);
        latest.map(|(version, (at, size))| json!({"version": version, "at": views::time(at), "size": size})).collect()
    }
}
