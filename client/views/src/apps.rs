//! Output of `cairn apps`.

use std::net::IpAddr;

use cairn_client_protocol::api::apps::{
    self, Alarm, AppState, Check, Mode, Takeover, TakeoverCause, Unproven, Warning,
};
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Version};
use serde::Serialize;

use super::text::{View, escaped, lines_of, table};
use super::{millis, or_dash, time};

#[derive(Debug, Serialize)]
struct App<'a> {
    name: &'a Name,
    state: AppState,
    node: Option<&'a NodeName>,
    epoch: Option<Epoch>,
    head: Option<Version>,
    saved: Option<String>,
    since: Option<String>,
    running_ms: Option<u64>,
    health: Option<Check>,
    unsaved_ms: Option<u64>,
    checked_ms: Option<u64>,
    unreplicated_ms: Option<u64>,
    unarchived_ms: Option<u64>,
    pause_ms: Option<u64>,
    failing_ms: Option<u64>,
    maintenance: bool,
    fell_back: Option<FellBack>,
    standbys: Vec<Standby<'a>>,
    alarms: &'a [Alarm],
    warnings: &'a [Warning],
    mode: Option<Mode>,
    addresses: &'a [IpAddr],
    takeover: Option<Takeover>,
}

#[derive(Debug, Serialize)]
struct FellBack {
    from: Version,
    to: Version,
    at: Option<String>,
}

#[derive(Debug, Serialize)]
struct Standby<'a> {
    node: &'a NodeName,
    eligible: bool,
    version: Option<Version>,
    behind: Option<u64>,
    lag_ms: Option<u64>,
    /// `None` if the standby has not shown whether it could start.
    ready: Option<bool>,
    obstacle: Option<&'a str>,
    other_release: bool,
}

impl<'a> App<'a> {
    fn new(app: &'a apps::App) -> Self {
        Self {
            name: &app.name,
            state: app.state,
            node: app.node.as_ref(),
            epoch: app.epoch,
            head: app.head,
            saved: app.saved.and_then(time),
            since: app.since.and_then(time),
            running_ms: app.running_for.map(millis),
            health: app.health,
            unsaved_ms: app.unsaved_for.map(millis),
            checked_ms: app.exposure.unsaved.map(millis),
            unreplicated_ms: app.exposure.unreplicated.map(millis),
            unarchived_ms: app.exposure.unarchived.map(millis),
            pause_ms: app.pause.map(millis),
            failing_ms: app.failing_for.map(millis),
            maintenance: app.maintenance,
            fell_back: app.fell_back.map(|step| FellBack { from: step.from, to: step.to, at: time(step.at) }),
            standbys: app.standbys.iter().map(|standby| Standby::new(app, standby)).collect(),
            alarms: &app.alarms,
            warnings: &app.warnings,
            mode: app.mode,
            addresses: &app.addresses,
            takeover: app.takeover,
        }
    }

    /// Formats the upper bound of an age.
    fn bound(&self, millis: Option<u64>) -> String {
        match millis {
            Some(0) if self.state == AppState::Stopped => "0s".into(),
            Some(millis) => {
                let (unit, size) = unit_of(millis);
                format!("<{}{unit}", millis / size + 1)
            }
            None if self.state == AppState::Stopped => "-".into(),
            None => "unknown".into(),
        }
    }

    fn takeover_text(&self) -> Option<String> {
        let Takeover { cause, length_ms, lost_ms, unproven } = self.takeover?;
        let why = unproven.map(|unproven| match unproven {
            Unproven::RestartedKeepers => {
                "the keepers of its commit log have restarted, and not all have shown their log"
            }
            Unproven::SurplusRecords => "a keeper of its commit log has records that no version has",
            Unproven::Unrecorded => "that node no longer has the evidence",
            Unproven::UnsavedVolume => "a mount of its containers is not saved",
            Unproven::Other => "that node has no proof",
        });
        let loss = match (lost_ms, cause) {
            _ if why.is_some() => format!("; the loss is unknown, because {}", why?),
            (Some(0), _) => "; no synced write was lost".into(),
            (Some(lost), _) => format!("; up to about {} of writes were lost", rounded(lost)),
            (None, TakeoverCause::Expiry) => "; the loss is unknown".into(),
            (None, TakeoverCause::Release) => String::new(),
        };
        let cause = if cause == TakeoverCause::Expiry { "its lease had expired" } else { "it was released" };
        Some(format!("{} took {} over in {}, after {cause}{loss}", self.node?, self.name, rounded(length_ms)))
    }

    fn row(&self, has_global_storage: bool) -> [String; 13] {
        let failed = self.failing_ms.map_or("", |_| ", after a failure");
        let maintenance = if self.maintenance { ", maintenance" } else { "" };
        let standbys: Vec<String> = self.standbys.iter().map(Standby::text).collect();
        let addresses: Vec<String> = self.addresses.iter().map(IpAddr::to_string).collect();
        [
            self.name.to_string(),
            format!("{}{failed}{maintenance}", self.state.as_str()),
            or_dash(self.node),
            or_dash(self.running_ms.map(rounded)),
            or_dash(self.health.map(Check::as_str)),
            or_dash(self.head),
            self.bound(self.checked_ms),
            self.bound(self.unreplicated_ms),
            or_dash(has_global_storage.then(|| self.bound(self.unarchived_ms))),
            or_dash(self.pause_ms.map(rounded)),
            or_dash(self.mode.map(Mode::as_str)),
            or_dash((!addresses.is_empty()).then(|| addresses.join(","))),
            or_dash((!standbys.is_empty()).then(|| standbys.join(", "))),
        ]
    }
}

impl<'a> Standby<'a> {
    fn new(app: &apps::App, standby: &'a apps::Standby) -> Self {
        let apps::Standby { ref node, eligible, version, behind, lag, .. } = *standby;
        Self {
            node,
            eligible,
            version,
            behind,
            lag_ms: lag.map(millis),
            ready: standby.readiness.as_ref().map(|readiness| readiness.obstacle.is_none()),
            obstacle: standby.obstacle(),
            other_release: app.has_other_release(standby),
        }
    }

    fn text(&self) -> String {
        let progress = match self.behind.zip(self.lag_ms) {
            _ if !self.eligible => Some("not ready".into()),
            _ if self.obstacle.is_some() => Some("cannot start".into()),
            None => None,
            Some((0, _)) => Some("current".into()),
            Some((behind, lag)) => Some(format!("{behind} behind, {}", rounded(lag))),
        };
        let notes: Vec<String> =
            progress.into_iter().chain(self.other_release.then(|| "other release".into())).collect();
        if notes.is_empty() { self.node.to_string() } else { format!("{} ({})", self.node, notes.join(", ")) }
    }
}

/// Returns the largest unit of which there are at least two, and its milliseconds.
fn unit_of(millis: u64) -> (&'static str, u64) {
    let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000)];
    units.into_iter().find(|(_, size)| millis >= 2 * size).unwrap_or(("ms", 1))
}

fn rounded(millis: u64) -> String {
    let (unit, size) = unit_of(millis);
    format!("{}{unit}", millis / size)
}

#[derive(Debug, Serialize)]
pub struct Apps<'a> {
    apps: Vec<App<'a>>,
    silent_nodes: &'a [NodeName],
    #[serde(skip)]
    needs_upgrade: bool,
    #[serde(skip)]
    has_global_storage: bool,
}

impl<'a> Apps<'a> {
    pub fn new(reply: &'a apps::Apps) -> Self {
        Self {
            apps: reply.apps.iter().map(App::new).collect(),
            silent_nodes: &reply.silent_nodes,
            needs_upgrade: reply.needs_upgrade,
            has_global_storage: reply.has_global_storage,
        }
    }
}

impl View for Apps<'_> {
    fn table(&self) -> String {
        let header = [
            "NAME",
            "STATE",
            "NODE",
            "UPTIME",
            "HEALTH",
            "HEAD",
            "UNSAVED",
            "UNREPLICATED",
            "UNARCHIVED",
            "PAUSE",
            "MODE",
            "ADDRESS",
            "STANDBYS",
        ];
        let rows = table(header, self.apps.iter().map(|app| app.row(self.has_global_storage)));
        let alarms = self.apps.iter().flat_map(|app| app.alarms);
        let mut notes: Vec<String> = alarms.map(|alarm| escaped(&alarm.message)).collect();
        let warnings = self.apps.iter().flat_map(|app| app.warnings);
        notes.extend(warnings.map(|warning| format!("warning: {}", escaped(&warning.message))));
        notes.extend(self.apps.iter().filter_map(App::takeover_text));
        if !self.silent_nodes.is_empty() {
            let nodes = self.silent_nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ");
            let cause = match self.needs_upgrade {
                true => "the upgrade has not finished; see `cairn cluster upgrade`",
                false => "down or unreachable; see `cairn node ls`",
            };
            notes.push(format!("no report from {nodes}: {cause}"));
        }
        if notes.is_empty() { rows } else { format!("{rows}\n\n{}", notes.join("\n")) }
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.apps)
    }
}
