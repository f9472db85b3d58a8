//! Makes the scheduler put a further pod beside a volume that is in use, as for a rolling update or a backup job.
//!
//! A volume's node affinity cannot change. It therefore excludes the hosts that have a label of this volume, which all other
//! members get while one has the volume. The labels go when that member is down, long before its lease expires, and
//! also if only its driver is gone and the lease has expired.

use std::collections::{BTreeMap, BTreeSet};

use cairn_client_protocol::api::NodeState;
use serde_json::{Map, Value, json};

use super::context::{Context, PASS_INTERVAL};
use crate::names::{self, ELSEWHERE_PREFIX, HOST_ANNOTATION};
use crate::objects::{Host, Volume};

/// Maximum number of these labels on a host, at 80 bytes each. A second pod of a further volume may wait on another host.
const LABELS_MAX: usize = 2048;
/// Number of volumes whose leases one pass checks.
const LEASES_PER_PASS: usize = 8;

/// The host of each volume that is in use, by the volume's label.
type Reservations<'a> = BTreeMap<&'a str, &'a str>;

pub(super) async fn run(context: &Context<'_>) -> ! {
    let mut leases = Leases::default();
    loop {
        // Read the hosts first: a patch then fails if another voter has acted on a newer view meanwhile.
        let hosts = context.hosts.objects().await;
        // An earlier release would never remove the labels.
        if let (Ok(members), Ok(true)) = (context.members().await, context.is_upgraded().await) {
            let state = |host: &str| members.get(&names::member_of(host)).map(|member| member.state);
            let volumes = context.volumes.objects().await;
            leases.check_next(context, &volumes).await;
            let leased = volumes.values().filter(|volume| !leases.expired.contains(&volume.metadata.uid));
            let reserved = reservations(leased, |host| state(host).is_some_and(|it| it != NodeState::Down));
            for host in hosts.values() {
                let labels = plan(host, state(&host.metadata.name).is_some(), &reserved);
                if !labels.is_empty()
                    && let Err(error) = context.api.patch(host, json!({ "metadata": { "labels": labels } })).await
                {
                    tracing::warn!(host = host.metadata.name, %error, "cannot label a host");
                }
            }
        }
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

/// The checks of the volumes that name a host, which take turns.
#[derive(Default)]
struct Leases {
    position: usize,
    /// The uids of those that had no lease.
    expired: BTreeSet<String>,
}

impl Leases {
    async fn check_next(&mut self, context: &Context<'_>, volumes: &BTreeMap<String, Volume>) {
        let has_host = |volume: &Volume| volume.metadata.annotation(HOST_ANNOTATION).is_some();
        self.expired.retain(|uid| volumes.get(uid).is_some_and(has_host));
        let next: Vec<_> =
            volumes.values().filter(|it| has_host(it)).skip(self.position).take(LEASES_PER_PASS).collect();
        self.position = if next.len() < LEASES_PER_PASS { 0 } else { self.position + LEASES_PER_PASS };
        for (uid, name) in next.iter().filter_map(|volume| Some((&volume.metadata.uid, volume.name()?))) {
            match context.cairn.show_lagging(&name).await {
                Err(error) if error.retryable => return,
                Ok(shown) if shown.lease.is_some() => self.expired.remove(uid),
                _ => self.expired.insert(uid.clone()),
            };
        }
    }
}

fn reservations<'a>(volumes: impl Iterator<Item = &'a Volume>, is_up: impl Fn(&str) -> bool) -> Reservations<'a> {
    let used = volumes.filter_map(|volume| volume.elsewhere_label().zip(volume.metadata.annotation(HOST_ANNOTATION)));
    used.filter(|(_, host)| is_up(host)).take(LABELS_MAX).collect()
}

/// Returns the labels of a host that have to change.
fn plan(host: &Host, is_member: bool, reserved: &Reservations<'_>) -> Map<String, Value> {
    let labels = &host.metadata.labels;
    let is_due = |label: &str| is_member && reserved.get(label).is_some_and(|user| *user != host.metadata.name);
    let stale = labels.keys().filter(|label| label.starts_with(ELSEWHERE_PREFIX) && !is_due(label));
    let missing = reserved.keys().filter(|label| is_due(label) && !labels.contains_key(**label));
    stale.map(|label| (label.clone(), Value::Null)).chain(missing.map(|label| ((*label).into(), json!("")))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_labelled_only_while_a_live_other_host_has_the_volume() {
        let label = format!("{ELSEWHERE_PREFIX}1");
        let terms = json!([{ "matchExpressions": [{ "key": "zone" }, { "key": label }] }]);
        for (user, has_label, expected) in [
            ("other", false, Some(json!(""))),
            ("other", true, None),
            ("own", false, None),
            ("own", true, Some(Value::Null)),
            ("down", true, Some(Value::Null)),
        ] {
            let volume = json!({
                "metadata": { "annotations": { HOST_ANNOTATION: user } },
                "spec": { "nodeAffinity": { "required": { "nodeSelectorTerms": terms } } },
            });
            let volume = serde_json::from_value(volume).unwrap();
            let key = if has_label { &label } else { "zone" };
            let host = json!({ "metadata": { "name": "own", "labels": { key: "" } }, "spec": {} });
            let reserved = reservations([&volume].into_iter(), |host| host != "down");
            let changes = plan(&serde_json::from_value(host).unwrap(), true, &reserved);
            assert_eq!(changes, expected.map(|value| (label.clone(), value)).into_iter().collect(), "{user}");
        }
    }
}
