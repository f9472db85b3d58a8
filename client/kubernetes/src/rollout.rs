//! Makes an upgrade wait for the disruption budgets of the pods that it restarts.
//!
//! A driver that stops must restart the pods whose mounts it serves. It first records the intact budgets in their
//! namespaces. The next driver on the host is unready until those have recovered, which holds up the DaemonSet.

use std::collections::BTreeSet;
use std::error::Error as StdError;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::api::{Api, Error};
use super::names::DRIVER;
use super::objects::{Budget, Pod};
use crate::agent::directory::unless_missing;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for the budgets. One broken application must not block every upgrade.
const WAIT_MAX: Duration = Duration::from_secs(600);
/// Time that a stopping driver spends on reading the budgets.
const READ_MAX: Duration = Duration::from_secs(5);
/// The label of Cairn's own pods.
const SELECTOR: &str = "app.kubernetes.io/name=cairn";

/// The file that lists the awaited budgets, each as `NAMESPACE/NAME`.
pub(super) struct AwaitedBudgets(PathBuf);

impl AwaitedBudgets {
    pub(super) fn new(kubelet_dir: &Path) -> Self {
        Self(kubelet_dir.join("plugins").join(DRIVER).join("budgets"))
    }

    pub(super) fn list(&self) -> BTreeSet<String> {
        fs::read_to_string(&self.0).unwrap_or_default().lines().map(str::to_owned).collect()
    }

    /// Adds the intact budgets of these namespaces.
    pub(super) async fn add(&self, api: &Api, namespaces: BTreeSet<String>) -> Result<(), Box<dyn StdError>> {
        let deadline = Instant::now() + READ_MAX;
        let mut awaited = self.list();
        for namespace in namespaces {
            let intact = api.list(&namespace, &[], |budget: &Budget| !budget.awaits_pod());
            let (intact, _) = timeout_at(deadline, intact).await??;
            awaited.extend(intact.iter().map(|budget| format!("{namespace}/{}", budget.metadata.name)));
        }
        Ok(fs::write(&self.0, Vec::from_iter(awaited).join("\n"))?)
    }

    /// Waits for the budgets, and deletes the file.
    pub(super) async fn settle(&self, api: &Api, own_namespace: &str) -> io::Result<()> {
        let recovered = async {
            loop {
                match self.must_wait(api, own_namespace).await {
                    Ok(false) => return,
                    Ok(true) => {}
                    Err(error) => tracing::warn!(%error, "cannot read the disruption budgets"),
                }
                sleep(CHECK_INTERVAL).await;
            }
        };
        if timeout(WAIT_MAX, recovered).await.is_err() {
            tracing::warn!(budgets = ?self.list(), "disruption budgets have not recovered; the upgrade continues");
        }
        unless_missing(fs::remove_file(&self.0))
    }

    async fn must_wait(&self, api: &Api, own_namespace: &str) -> Result<bool, Error> {
        for (namespace, name) in self.list().iter().filter_map(|budget| budget.split_once('/')) {
            if api.get::<Budget>(namespace, name).await?.is_some_and(|budget| budget.awaits_pod()) {
                // An upgrade replaces all unready pods at once, so this one must not be the second.
                let query = [("labelSelector", SELECTOR)];
                let (unready, _) = api.list(own_namespace, &query, |pod: &Pod| !pod.is_ready()).await?;
                return Ok(unready.len() <= 1);
            }
        }
        Ok(false)
    }
}
