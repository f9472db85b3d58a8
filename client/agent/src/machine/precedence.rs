//! Compares the standbys of an application by their chance to serve its clients (R29).

use cairn_client_protocol::api::apps::{AlarmKind, App, Standby};
use cairn_store::node::NodeName;

use super::serving::Relocation;

/// The doubts about a standby, the gravest first. Fewer and lighter ones compare as less.
fn doubts(app: &App, standby: &Standby) -> [bool; 3] {
    [standby.obstacle().is_some(), app.has_other_release(standby), standby.has_given_up]
}

/// Returns whether another standby should take over before the one on `node`.
pub fn is_outranked(app: &App, node: &NodeName) -> bool {
    let Some(own) = app.standbys.iter().find(|standby| standby.node == *node) else { return false };
    app.standbys.iter().any(|other| other.eligible && doubts(app, other) < doubts(app, own))
}

/// Returns the node of a standby that is better off than the disrupted owner.
///
/// The standby that wins the takeover must qualify. An application that fails after an update must not move to an older
/// release, which would run on the data of the newer one.
pub fn better_standby<'a>(app: &'a App, relocation: &Relocation) -> Option<&'a NodeName> {
    let is_saved = app.alarms.iter().all(|alarm| alarm.kind != AlarmKind::NotSaved);
    let candidates = app.standbys.iter().filter(|standby| standby.eligible && standby.readiness.is_some());
    let best = candidates.min_by_key(|standby| doubts(app, standby)).filter(|_| is_saved && !app.maintenance)?;
    let [has_obstacle, has_other_release, has_given_up] = doubts(app, best);
    let would_fail = relocation.is_application_at_fault && (has_other_release || has_given_up);
    (!has_obstacle && !would_fail).then_some(&best.node)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::json;

    use super::*;

    /// Each text describes the standby on n2, n3 and so on.
    fn app(standbys: &[&str]) -> App {
        let standby = |(number, words): (u8, &&str)| {
            let readiness = json!({
                "obstacle": words.contains("unready").then_some("why"),
                "release": if words.contains("other") { "old" } else { "new" },
            });
            let readiness = (*words != "of-0.4.0").then_some(readiness);
            json!({ "node": format!("n{number}"), "eligible": *words != "excluded", "readiness": readiness, "has_given_up": words.contains("gave-up") })
        };
        let standbys: Vec<_> = (2..).zip(standbys).map(standby).collect();
        let app = json!({
            "name": "a", "state": "running", "maintenance": false, "alarms": [], "release": "new", "standbys": standbys,
        });
        serde_json::from_value(app).unwrap()
    }

    #[test]
    fn standby_yields_only_to_an_eligible_one_with_lighter_doubts() {
        let cases = [
            (["other", "fit"], true),
            (["unready", "other gave-up"], true),
            (["other", "gave-up"], true),
            (["gave-up", "of-0.4.0"], true),
            (["other", "excluded"], false),
            (["other", "other"], false),
            (["other", "unready"], false),
            (["fit", "fit"], false),
        ];
        for (standbys, expected) in cases {
            assert_eq!(is_outranked(&app(&standbys), &"n2".parse().unwrap()), expected, "{standbys:?}");
        }
    }

    #[test]
    fn move_needs_a_standby_that_is_known_to_be_better_off() {
        // For a lost link, and for a fault of the application.
        let targets = |app: &App| {
            [false, true].map(|is_application_at_fault| {
                let relocation = Relocation { at: Duration::ZERO, is_application_at_fault };
                better_standby(app, &relocation).map_or("-", NodeName::as_str).to_owned()
            })
        };
        let cases: [(&[&str], [&str; 2]); 5] = [
            (&["fit"], ["n2", "n2"]),
            (&["other"], ["n2", "-"]),
            (&["gave-up"], ["n2", "-"]),
            (&["gave-up", "fit"], ["n3", "n3"]),
            (&["unready", "excluded", "of-0.4.0"], ["-", "-"]),
        ];
        for (standbys, expected) in cases {
            assert_eq!(targets(&app(standbys)), expected, "{standbys:?}");
        }
        assert_eq!(targets(&App { maintenance: true, ..app(&["fit"]) }), ["-", "-"]);
    }
}
