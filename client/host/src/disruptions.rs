//! Finds out whether a running application serves its clients.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client_guard::address::Address;
use cairn_client_mount::Fsyncs;
use cairn_client_protocol::api::apps::{Disruption, DisruptionKind};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::findings::Findings;
use crate::workload::Workload;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time for which an fsync may wait for its commit.
const COMMIT_MAX: Duration = Duration::from_secs(30);

/// The checks of one agent.
pub(crate) struct Disruptions {
    addresses: Vec<Address>,
    findings_file: Option<PathBuf>,
    /// The ticket of the oldest waiting fsync, and the time at which a check first found it.
    oldest_fsync: Cell<Option<(u64, Instant)>>,
}

impl Disruptions {
    pub(crate) fn new(workload: &impl Workload) -> Self {
        Self {
            addresses: workload.addresses().into(),
            findings_file: workload.findings_file(),
            oldest_fsync: Cell::default(),
        }
    }

    /// Waits until the disruption differs from `known`.
    pub(crate) async fn next(&self, known: Option<Disruption>, fsyncs: Option<&Fsyncs>) -> Option<Disruption> {
        if self.addresses.is_empty() && self.findings_file.is_none() && fsyncs.is_none() {
            return std::future::pending().await;
        }
        loop {
            sleep(CHECK_INTERVAL).await;
            let found = self.find(fsyncs).await;
            if found != known {
                return found;
            }
        }
    }

    /// Stalled commits come first: they also fail the containers' checks, and no move could succeed.
    async fn find(&self, fsyncs: Option<&Fsyncs>) -> Option<Disruption> {
        if self.longest_wait(fsyncs) >= COMMIT_MAX {
            let reason = format!(
                "an fsync has waited for over {} s; check the links to the other nodes",
                COMMIT_MAX.as_secs()
            );
            return Some(Disruption::new(DisruptionKind::Commits, reason));
        }
        if self.addresses.is_empty() && self.findings_file.is_none() {
            return None;
        }
        let (addresses, file) = (self.addresses.clone(), self.findings_file.clone());
        // A list of the interfaces may wait for a lock of the kernel.
        let find = move || match (Findings::read(file.as_deref()).disruption, lost_link(&addresses)) {
            (Some(update), _) if update.kind == DisruptionKind::Update => Some(update),
            (_, Some(reason)) => Some(Disruption::new(DisruptionKind::Link, reason)),
            (found, None) => found,
        };
        spawn_blocking(find).await.ok()?
    }

    fn longest_wait(&self, fsyncs: Option<&Fsyncs>) -> Duration {
        let since = |ticket| {
            self.oldest_fsync.get().filter(|(known, _)| *known == ticket).unwrap_or((ticket, Instant::now()))
        };
        self.oldest_fsync.set(fsyncs.and_then(Fsyncs::oldest_waiting).map(since));
        self.oldest_fsync.get().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }
}

/// Returns the reason why clients cannot reach one of the addresses on this machine.
pub(crate) fn lost_link(addresses: &[Address]) -> Option<String> {
    addresses.iter().find_map(|address| address.check_link().err())
}
