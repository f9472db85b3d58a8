//! The plugin's part in stopping a volume's pods. A guard has no access to Kubernetes, and may itself be killed.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::sleep;

use super::supervisor::Shared;
use crate::agent::directory::Pod;
use crate::agent::pods::Pods;
use crate::agent::spec::Spec;
use crate::agent::target;
use crate::events::Event;
use crate::objects::ObjectRef;

/// Interval at which the records of the pods, and the guard, are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Delay after a pod could not be deleted. The retries end when the kubelet unpublishes the volume.
const RETRY_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Evictions<'a> {
    pub(super) shared: &'a Shared,
    pub(super) spec: &'a Spec,
    pub(super) pods: &'a Pods,
}

impl Evictions<'_> {
    /// Deletes each evicted pod, so that its controller replaces it.
    pub(super) async fn keep_deleting(&self) -> ! {
        // The announced pods, and whether each is deleted.
        let mut known: BTreeMap<String, bool> = BTreeMap::new();
        loop {
            let pods = self.pods.evicted();
            known.retain(|uid, _| pods.iter().any(|pod| pod.uid == *uid));
            for pod in &pods {
                if !known.contains_key(&pod.uid) {
                    self.announce(pod);
                }
                let is_deleted = known.entry(pod.uid.clone()).or_default();
                *is_deleted = *is_deleted || self.delete(pod).await;
            }
            sleep(if known.values().all(|is_deleted| *is_deleted) { CHECK_INTERVAL } else { RETRY_DELAY }).await;
        }
    }

    async fn delete(&self, pod: &Pod) -> bool {
        let deleted = self.shared.kube.delete_pod(&reference(pod)).await;
        deleted.inspect_err(|error| tracing::warn!(%error, pod = pod.name, "cannot delete an evicted pod")).is_ok()
    }

    fn announce(&self, pod: &Pod) {
        let name = &pod.name;
        let event = if target::is_blocked(&pod.target) || self.pods.dir.disk_failure().is_some() {
            let text = format!(
                "the pod {name} was killed and is being deleted, because its volume's lease, mount or disk is lost; run \
                 `cairn cluster health`, and create the pod again if it has no controller"
            );
            Event::warning("Fenced", text)
        } else {
            let cause = if self.shared.is_stopping() {
                "the driver that serves its volume's mount is restarting"
            } else {
                "its volume is being rolled back or moved"
            };
            let text =
                format!("the pod {name} is being deleted, because {cause}; create it again if it has no controller");
            Event::normal("Restarting", text)
        };
        self.shared.kube.on_pod(&reference(pod), event.clone());
        self.shared.kube.on_volume(self.spec.name.as_str(), event);
    }

    /// Thaws pods that have no guard, and keeps fenced pods down. With `fencing`, enforces a dead guard's deadline.
    pub(super) async fn stand_in_for_guard(&self, fencing: bool) -> ! {
        let dir = &self.pods.dir;
        let uses_volume = |pod: &Pod| target::is_mounted(&pod.target).unwrap_or(true);
        loop {
            if dir.gate().opening().is_none() && self.pods.list().is_ok_and(|pods| pods.iter().any(uses_volume)) {
                let is_overdue = fencing && dir.gate().deadline().is_none_or(|deadline| deadline.left().is_zero());
                if let Err(error) = if is_overdue { self.pods.until_fenced().await } else { self.pods.thaw() } {
                    tracing::warn!(%error, name = %self.spec.name, "cannot stand in for the volume's guard");
                }
            }
            self.pods.repeat_fence();
            sleep(CHECK_INTERVAL).await;
        }
    }
}

pub(super) fn reference(pod: &Pod) -> ObjectRef {
    ObjectRef { namespace: pod.namespace.clone(), name: pod.name.clone(), uid: pod.uid.clone() }
}
