//! The metrics of the cluster's applications. Every node reports all of them.

use std::sync::atomic::AtomicU64;
use std::time::Duration;

use cairn_client_protocol::api::apps::{AlarmKind, App, AppState, Check, WarningKind};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::core::applications::Assessment;

/// Maximum number of applications that have series of their own. Those with problems come first.
const NAMED_MAX: usize = 1000;

type Labels = Vec<(&'static str, String)>;

/// Registers the counts, which contain no names.
pub(super) fn register_totals(registry: &mut Registry, assessment: &Assessment) {
    let apps = || assessment.active.values();
    let states = AppState::ALL.map(|state| {
        let inactive = if state == AppState::Stopped { assessment.inactive } else { 0 };
        let count = apps().filter(|app| app.state == state).count() + inactive;
        (vec![("state", state.as_str().into())], count as f64)
    });
    register(registry, "cairn_apps", "Applications in the cluster, by state", states);
    let alarms = AlarmKind::ALL.map(|kind| {
        let count = apps().flat_map(|app| &app.alarms).filter(|alarm| alarm.kind == kind).count();
        (vec![("type", kind.as_str().into())], count as f64)
    });
    register(registry, "cairn_apps_alarms", "Applications in the cluster that have an alarm, by its type", alarms);
    let warnings = WarningKind::ALL.map(|kind| {
        let count = apps().flat_map(|app| &app.warnings).filter(|warning| warning.kind == kind).count();
        (vec![("type", kind.as_str().into())], count as f64)
    });
    register(
        registry,
        "cairn_apps_warnings",
        "Applications in the cluster that have a warning, by its type",
        warnings,
    );
}

/// Registers the series of each application. The upper bounds grow by the time from the assessment until `scraped`.
pub(super) fn register_each(registry: &mut Registry, assessment: &Assessment, scraped: Duration) {
    let age = scraped.saturating_sub(assessment.at.unwrap_or_default());
    let mut apps: Vec<&App> = assessment.active.values().collect();
    apps.sort_by_key(|app| app.urgency());
    apps.truncate(NAMED_MAX);
    let mut gauge = |name, help, value: &dyn Fn(&App) -> Option<f64>| {
        let series = apps.iter().filter_map(|app| Some((vec![("name", app.name.to_string())], value(app)?)));
        register(registry, name, help, series);
    };
    gauge("cairn_app_uptime_seconds", "Time since the command started", &|app| Some(app.running_for?.as_secs_f64()));
    gauge("cairn_app_healthy", "1 if the health check passes", &|app| Some((app.health? == Check::Passing).into()));
    gauge("cairn_app_unsaved_seconds", "Time since the agent noticed an unsaved change", &|app| {
        Some(app.unsaved_for?.as_secs_f64())
    });
    gauge("cairn_app_unreplicated_seconds", "Highest possible age of a change that no other machine has", &|app| {
        Some(app.exposure.unreplicated?.saturating_add(age).as_secs_f64())
    });
    gauge("cairn_app_unarchived_seconds", "Highest possible age of a change that global storage lacks", &|app| {
        // An alert on this age must end with an application that is never uploaded.
        let unarchived = app.exposure.unarchived.filter(|_| app.state != AppState::Stopped);
        Some(unarchived?.saturating_add(age).as_secs_f64())
    });
    gauge("cairn_app_pause_seconds", "Length of the last pause", &|app| Some(app.pause?.as_secs_f64()));
    gauge("cairn_app_standbys", "Standbys that may take over", &|app| {
        Some(app.standbys.iter().filter(|standby| standby.eligible).count() as f64)
    });
    let running = apps.iter().map(|app| {
        let node = app.node.as_ref().map_or("", |node| node.as_str());
        (labels(app, "node", node), (app.state == AppState::Running).into())
    });
    register(registry, "cairn_app_running", "1 if the command runs on this node, its owner", running);
    let lags = apps.iter().flat_map(|app| {
        app.standbys
            .iter()
            .filter_map(|standby| Some((labels(app, "node", standby.node.as_str()), standby.lag?.as_secs_f64())))
    });
    register(registry, "cairn_app_standby_lag_seconds", "Age of the oldest kept version that a standby lacks", lags);
    let alarms =
        apps.iter().flat_map(|app| app.alarms.iter().map(|alarm| (labels(app, "type", alarm.kind.as_str()), 1.0)));
    register(registry, "cairn_app_alarm", "1 for each alarm of an application", alarms);
    let warnings = apps
        .iter()
        .flat_map(|app| app.warnings.iter().map(|warning| (labels(app, "type", warning.kind.as_str()), 1.0)));
    register(registry, "cairn_app_warning", "1 for each warning of an application", warnings);
}

fn labels(app: &App, key: &'static str, value: &str) -> Labels {
    vec![("name", app.name.to_string()), (key, value.into())]
}

fn register(registry: &mut Registry, name: &str, help: &str, series: impl IntoIterator<Item = (Labels, f64)>) {
    let family = Family::<Labels, Gauge<f64, AtomicU64>>::default();
    for (labels, value) in series {
        family.get_or_create(&labels).set(value);
    }
    registry.register(name, help, family);
}
