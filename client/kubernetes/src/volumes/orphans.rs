//! Ends the deleted pods of a host whose kubelet is dead while its driver runs.
//!
//! Kubernetes deletes the pods of such a host when their toleration ends, but only the kubelet would stop them. They
//! would keep their volumes for ever. The driver therefore signals the pods and has their volumes leave, which ends
//! with a fence and a save. Only then does it complete the deletion, because a drain waits for nothing else.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use tokio::time::sleep;

use super::Volumes;
use super::evictions::reference;
use crate::agent::directory::VolumeDir;
use crate::agent::pods::Pods;
use crate::api::{self, Api, Deletion};
use crate::events::Event;
use crate::objects::{Host, ObjectRef, Pod};

/// Interval at which a driver with volumes reads its host's state.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) async fn keep_moving(volumes: &Volumes, host: &str) -> ! {
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Err(error) = pass(volumes, host).await {
            tracing::warn!(%error, "cannot check for the pods of a dead kubelet");
        }
    }
}

async fn pass(volumes: &Volumes, host: &str) -> Result<(), Box<dyn Error>> {
    let api = volumes.shared.kube.api();
    let staged = volumes.staged();
    if staged.is_empty() || !api.get::<Host>("", host).await?.is_some_and(|own| own.has_lost_kubelet()) {
        return Ok(());
    }
    // Each pod, and whether all its volumes have left.
    let mut known = BTreeMap::new();
    let mut signalled = BTreeSet::new();
    for dir in &staged {
        let pods: Vec<_> = dir.pods()?.iter().map(reference).collect();
        let has_left = are_deleted(api, &pods).await? && dismiss(volumes, dir, host, &mut signalled).await?;
        for pod in pods {
            *known.entry(pod).or_insert(true) &= has_left;
        }
    }
    for (pod, _) in known.iter().filter(|(_, is_saved)| **is_saved) {
        api.delete::<Pod>(pod, Deletion::Forced).await?;
    }
    Ok(())
}

async fn are_deleted(api: &Api, pods: &[ObjectRef]) -> Result<bool, api::Error> {
    for pod in pods {
        let current = api.get::<Pod>(&pod.namespace, &pod.name).await?;
        if current.is_some_and(|current| current.metadata.uid == pod.uid && !current.metadata.is_terminating()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Stops a volume's pods and has it leave. Returns whether it has left.
async fn dismiss(
    volumes: &Volumes,
    dir: &VolumeDir,
    host: &str,
    signalled: &mut BTreeSet<String>,
) -> Result<bool, Box<dyn Error>> {
    let kube = &volumes.shared.kube;
    for pod in dir.pods()?.iter().filter(|pod| !pod.is_evicted) {
        let pods = Pods::of(dir.clone())?;
        dir.evict(pod)?;
        // A pod may have several volumes, and many programs abort at a second signal.
        if signalled.insert(pod.uid.clone()) {
            pods.terminate(pod);
        }
        let text = format!(
            "the kubelet of {host} is dead, so Cairn stops the deleted pod {} and moves its volume; repair the \
             kubelet, and keep the host running until the pod is gone",
            pod.name
        );
        let event = Event::warning("FailedOver", text);
        kube.on_pod(&reference(pod), event.clone());
        kube.on_volume(dir.spec()?.name.as_str(), event);
    }
    let condition = volumes.dismiss_if_unused(dir).await.map_err(|status| status.message)?;
    Ok(condition.is_some_and(|condition| condition.borrow().has_left))
}
