//! Makes an upgrade wait for the disruption budgets of the pods that it is about to restart.
//!
//! A driver that stops must restart the pods whose mounts it serves, and cannot wait then. The driver that was upgraded
//! before it therefore stays unready until the budgets on the remaining hosts allow a restart, which holds up the
//! DaemonSet.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::time::{sleep, timeout};

use super::api::Error;
use super::events::Event;
use super::handle::Kubernetes;
use super::names::DRIVER;
use super::objects::{Budget, ObjectRef, Pod, Volume};
use crate::agent::directory::unless_missing;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for the budgets. One broken application must not block every upgrade.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// The label of Cairn's own pods.
const SELECTOR: &str = "app.kubernetes.io/name=cairn";
/// The label that distinguishes the pods before and after an upgrade.
const REVISION_LABEL: &str = "controller-revision-hash";

/// The file that keeps the driver unready. It has the awaited budget as `NAMESPACE/NAME`, once that is known.
pub(super) struct Hold(PathBuf);

impl Hold {
    pub(super) fn new(kubelet_dir: &Path) -> Self {
        Self(kubelet_dir.join("plugins").join(DRIVER).join("budgets"))
    }

    /// Returns the reason why the driver is unready.
    pub(super) fn reason(&self) -> Option<String> {
        Some(match fs::read_to_string(&self.0).ok()?.as_str() {
            "" => "the disruption budgets have not been read yet".into(),
            budget => waits_for(budget),
        })
    }

    /// Creates the file. That must precede the first probe that could succeed.
    pub(super) fn begin(&self) -> io::Result<()> {
        self.0.parent().map(fs::create_dir_all).transpose()?;
        fs::write(&self.0, "")
    }

    /// Waits for the budgets, and deletes the file.
    pub(super) async fn settle(&self, kube: &Kubernetes, own: &ObjectRef) -> io::Result<()> {
        self.wait(|| awaited_budget(kube, own), |event| kube.on_pod(own, event)).await
    }

    async fn wait<F>(&self, awaited_budget: impl Fn() -> F, report: impl Fn(Event)) -> io::Result<()>
    where
        F: Future<Output = Result<Option<String>, Error>>,
    {
        let allowed = async {
            loop {
                match awaited_budget().await {
                    Ok(None) => return,
                    Ok(Some(budget)) => {
                        let message = format!("{}, for at most ten minutes", waits_for(&budget));
                        report(Event::warning("UpgradeWaits", message));
                        // The file only has to exist.
                        let _ = fs::write(&self.0, budget);
                    }
                    Err(error) => tracing::warn!(%error, "cannot read the disruption budgets"),
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        if timeout(WAIT_MAX, allowed).await.is_err() {
            tracing::warn!(reason = self.reason(), limit = ?WAIT_MAX, "the upgrade continues");
        }
        unless_missing(fs::remove_file(&self.0))
    }
}

fn waits_for(budget: &str) -> String {
    format!("the upgrade waits until the disruption budget {budget} allows a restart")
}

async fn awaited_budget(kube: &Kubernetes, own: &ObjectRef) -> Result<Option<String>, Error> {
    let api = kube.api();
    let (drivers, _) = api.list(&own.namespace, &[("labelSelector", SELECTOR)], |_: &Pod| true).await?;
    let hosts = remaining_hosts(&drivers, &own.uid);
    if hosts.is_empty() {
        return Ok(None);
    }
    let volumes = kube.volumes().objects().await;
    let with_mount = volumes.values().filter(|volume| volume.parameters().is_some_and(|it| it.has_mount));
    let claims: Vec<_> = with_mount.filter_map(Volume::bound_claim).collect();
    let is_restarted =
        |pod: &Pod| hosts.contains(pod.host()) && pod.is_ready() && claims.iter().any(|claim| pod.uses(claim));
    for namespace in BTreeSet::from_iter(claims.iter().map(|claim| &claim.namespace)) {
        let (exhausted, _) = api.list(namespace, &[], Budget::is_exhausted).await?;
        if exhausted.is_empty() {
            continue;
        }
        let (pods, _) = api.list(namespace, &[], is_restarted).await?;
        if let Some(budget) = exhausted.iter().find(|budget| pods.iter().any(|pod| budget.covers(&pod.metadata))) {
            return Ok(Some(format!("{namespace}/{}", budget.metadata.name)));
        }
    }
    Ok(None)
}

/// Returns the hosts whose driver the upgrade has yet to replace, unless this driver must not hold it up.
fn remaining_hosts<'a>(drivers: &'a [Pod], own_uid: &str) -> BTreeSet<&'a str> {
    let (own, others): (Vec<_>, Vec<_>) = drivers.iter().partition(|pod| pod.metadata.uid == own_uid);
    // An upgrade replaces all unready pods at once, so this one must not be the second.
    let Some(own) = own.first().filter(|_| others.iter().all(|pod| pod.is_ready())) else { return BTreeSet::new() };
    // A new pod always has the newest revision.
    let is_outdated = |pod: &&Pod| {
        pod.metadata.labels.get(REVISION_LABEL) != own.metadata.labels.get(REVISION_LABEL)
            && pod.metadata.created() <= own.metadata.created()
    };
    others.into_iter().filter(is_outdated).map(Pod::host).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Parses `HOST:REVISION`, with a `!` for an unready pod. Later pods are younger.
    fn drivers(text: &str) -> Vec<Pod> {
        let pod = |(second, word): (usize, &str)| {
            let (host, revision) = word.trim_end_matches('!').split_once(':').unwrap();
            let pod = json!({
                "metadata": {
                    "uid": host,
                    "labels": { REVISION_LABEL: revision },
                    "creationTimestamp": format!("2027-01-01T00:00:0{second}Z"),
                },
                "spec": { "nodeName": host },
                "status": { "conditions": [{ "type": "Ready", "status": if word.ends_with('!') { "False" } else { "True" } }] },
            });
            serde_json::from_value(pod).unwrap()
        };
        text.split(' ').enumerate().map(pod).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn exhausted_budget_holds_the_driver_for_ten_minutes() {
        let dir = tempfile::tempdir().unwrap();
        let hold = Hold::new(dir.path());
        hold.begin().unwrap();
        let mut waited = std::pin::pin!(hold.wait(|| async { Ok(Some("shop/db".into())) }, drop));
        assert!(timeout(Duration::from_secs(599), &mut waited).await.is_err());
        assert_eq!(hold.reason(), Some(waits_for("shop/db")));
        timeout(Duration::from_secs(2), waited).await.unwrap().unwrap();
        assert_eq!(hold.reason(), None);
    }

    #[test]
    fn only_an_upgraded_driver_waits_and_only_for_the_hosts_after_it() {
        for (pods, expected) in [
            ("a:1 b:1 own:2!", vec!["a", "b"]),
            ("a:1 b:2 own:2!", vec!["a"]),
            ("a:2 b:2 own:2!", vec![]),
            ("own:1! a:1 b:2", vec![]),
            ("a:1 b:2 own:1!", vec!["b"]),
            ("a:1! b:1 own:2!", vec![]),
        ] {
            assert_eq!(Vec::from_iter(remaining_hosts(&drivers(pods), "own")), expected, "{pods}");
        }
    }
}
