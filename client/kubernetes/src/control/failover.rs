//! Moves pods off failed hosts.
//!
//! Kubernetes never replaces the pod of a StatefulSet on an unreachable host, because the pod may still run. Cairn's
//! host fences a pod before its lease expires (R5), so the pod can be deleted by force once three things hold: a quorum
//! reports the host's node as down, the host holds no lease on the pod's volumes, and its kubelet has missed a
//! heartbeat. The host is tainted first, because Kubernetes still considers it ready.
//!
//! `plan` decides, and `kubelet` judges the heartbeats.

mod kubelet;
mod plan;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::{self, NodeState};
use cairn_client_terminal::report::Report;
use futures::{StreamExt, stream};
use serde_json::json;

use self::kubelet::{Kubelet, Readings};
use self::plan::{Failure, Hold, Verdict};
use super::context::{Context, Members, PASS_INTERVAL};
use crate::events::Event;
use crate::names::{self, TAINT};
use crate::objects::{Heartbeat, Host, Pod, Volume};

const HEARTBEAT_NAMESPACE: &str = "kube-node-lease";
/// Interval between lists of a failed host's pods.
const LIST_INTERVAL: Duration = Duration::from_secs(5);
/// Time after which a pass stops acting on a heartbeat that it has read.
const READING_AGE_MAX: Duration = Duration::from_secs(2);
/// Time for which a node may be down while its pod is replaced.
const RESTART_TIME: Duration = Duration::from_secs(60);
const CONCURRENT_HOSTS_MAX: usize = 32;

/// The observations of a host since its node went down.
#[derive(Default)]
struct Outage {
    /// The host's pods that have Cairn volumes, with those volumes.
    pods: Vec<(Pod, Vec<Volume>)>,
    since: Option<Instant>,
    listed: Option<Instant>,
    readings: Readings,
}

pub(super) async fn run(context: &Context<'_>, may_evict: bool) -> ! {
    let mut outages: BTreeMap<String, Outage> = BTreeMap::new();
    loop {
        let hosts = context.hosts.objects().await;
        // Without a quorum no host counts as down, and all observations start again.
        let members = &context.members().await.unwrap_or_default();
        let down = hosts.values().filter(|host| is_down(members, &names::member_of(&host.metadata.name)));
        let passes = down.map(|host| {
            let mut outage = outages.remove(&host.metadata.uid).unwrap_or_default();
            async move {
                if let Err(report) = (Pass { context, members, host, may_evict }).run(&mut outage).await {
                    tracing::warn!(host = host.metadata.name, error = report.message, "cannot move pods off a host");
                }
                (host.metadata.uid.clone(), outage)
            }
        });
        outages = stream::iter(passes).buffer_unordered(CONCURRENT_HOSTS_MAX).collect().await;
        tokio::time::sleep(PASS_INTERVAL).await;
    }
}

fn is_down(members: &Members, name: &str) -> bool {
    members.get(name).is_some_and(|member| member.state == NodeState::Down)
}

/// One pass over one host whose node is down.
struct Pass<'a> {
    context: &'a Context<'a>,
    members: &'a Members,
    host: &'a Host,
    may_evict: bool,
}

impl Pass<'_> {
    async fn run(&self, outage: &mut Outage) -> Result<(), Report> {
        let is_lasting = outage.since.get_or_insert_with(Instant::now).elapsed() >= RESTART_TIME;
        // The kubelet's silence counts from the first reading, so that must not wait for the list.
        if outage.listed.is_none() {
            self.kubelet(&mut outage.readings).await?;
        }
        if outage.listed.is_none_or(|listed| listed.elapsed() >= LIST_INTERVAL) {
            outage.pods = self.pods().await?;
            outage.listed = Some(Instant::now());
        }
        if outage.pods.is_empty() {
            return Ok(());
        }
        let Some(kubelet) = self.kubelet(&mut outage.readings).await? else { return Ok(()) };
        let read = Instant::now();
        let mut failure =
            Failure { kubelet, is_tainted: self.host.is_tainted(), is_lasting, may_evict: self.may_evict };
        for (pod, volumes) in outage.pods.iter().take_while(|_| read.elapsed() < READING_AGE_MAX) {
            let mut hold = Hold::None;
            for volume in volumes {
                hold = hold.max(self.hold_on(volume).await?);
            }
            let verdict = plan::judge(pod, hold, failure);
            if verdict.needs_taint() && !failure.is_tainted {
                failure.is_tainted = self.taint().await?;
                if !failure.is_tainted {
                    // The host has changed, so the next pass decides again.
                    return Ok(());
                }
            }
            if matches!(verdict, Verdict::Move(_)) {
                outage.listed = None;
            }
            self.execute(verdict, pod, volumes).await;
        }
        Ok(())
    }

    async fn pods(&self) -> Result<Vec<(Pod, Vec<Volume>)>, Report> {
        let volumes = self.context.volumes.objects().await;
        let pods = self.context.api.pods_on(&self.host.metadata.name).await?.into_iter().filter_map(|pod| {
            let used = volumes.values().filter(|volume| volume.bound_claim().is_some_and(|claim| pod.uses(claim)));
            let used: Vec<_> = used.cloned().collect();
            (!used.is_empty()).then_some((pod, used))
        });
        Ok(pods.collect())
    }

    async fn kubelet(&self, readings: &mut Readings) -> Result<Option<Kubelet>, Report> {
        let heartbeat = self.context.api.get::<Heartbeat>(HEARTBEAT_NAMESPACE, &self.host.metadata.name).await;
        // The kubelet's heartbeat may have failed like this request.
        if heartbeat.as_ref().is_err_and(|error| !error.is_throttled()) {
            *readings = Readings::default();
        }
        readings.bridge(self.context.api.throttled_until());
        Ok(heartbeat?.and_then(|heartbeat| readings.add(heartbeat.spec, Instant::now())))
    }

    async fn hold_on(&self, volume: &Volume) -> Result<Hold, api::Error> {
        let Some(name) = volume.name() else { return Ok(Hold::None) };
        let Some(segment) = self.context.find(&name).await? else { return Ok(Hold::None) };
        let member = names::member_of(&self.host.metadata.name);
        let is_loadable = segment.versions.last().is_none_or(|newest| {
            newest.object.is_some()
                || newest.holders.iter().any(|holder| !is_down(self.members, &holder.node.to_string()))
        });
        Ok(if segment.summary.owner.is_none_or(|owner| owner.to_string() != member) {
            Hold::None
        } else if segment.lease.is_some() {
            Hold::Leased
        } else if self.context.cairn.steering(&name).await?.rules.maintenance {
            Hold::Maintenance
        } else if is_loadable {
            Hold::Expired
        } else {
            Hold::OnlyCopy
        })
    }

    async fn taint(&self) -> Result<bool, Report> {
        let mut taints = self.host.other_taints();
        taints.push(json!({ "key": TAINT, "effect": "NoSchedule" }));
        Ok(self.context.api.patch(self.host, json!({ "spec": { "taints": taints } })).await?)
    }

    async fn execute(&self, verdict: Verdict, pod: &Pod, volumes: &[Volume]) {
        let pod = pod.metadata.reference();
        let cause = format!("Cairn's node on {} is down, and pod {} has no lease", self.host.metadata.name, pod.name);
        let blocked = |why: &str| Event::warning("FailoverBlocked", format!("{cause}. The pod is not moved: {why}"));
        let event = match verdict {
            Verdict::Wait => return,
            Verdict::NotSaved => Event::warning(
                "NotSaved",
                format!(
                    "the volumes of pod {} are not being saved, because Cairn's node on {} is down; repair Cairn's \
                     pod on that host, or undo the last upgrade with `helm rollback`",
                    pod.name, self.host.metadata.name
                ),
            ),
            Verdict::Blocked(obstacle) => blocked(obstacle.advice()),
            Verdict::Move(deletion) => match self.context.api.delete::<Pod>(&pod, deletion).await {
                Ok(true) => Event::warning(
                    "FailedOver",
                    format!(
                        "{cause}. The pod was deleted, and its replacement continues from the last save; check the \
                         host, which takes no new pods until its node is back"
                    ),
                ),
                Ok(false) => return,
                Err(error) if error.is_throttled() => return,
                // An admission rule that protects one pod must not hold up the others.
                Err(error) => blocked(&error.to_string()),
            },
        };
        for claim in volumes.iter().filter_map(Volume::bound_claim) {
            self.context.kube.on_claim(claim, event.clone());
        }
        self.context.kube.on_pod(&pod, event);
    }
}
