//! The host's verification of a standby's files.

use cairn_client_agent::host::StateScrub;
use cairn_client_files::tree::uncached;
use cairn_client_protocol::api::apps::Verification;
use cairn_client_requests::deliver::Verified;

use super::LinuxHost;
use crate::workload::Workload;

impl<W: Workload> StateScrub for LinuxHost<'_, W> {
    const SCRUBS: bool = true;

    async fn verify_part(&self, offset: u64) -> Verified {
        self.context.output.verify(offset).await
    }

    async fn evict(&self) {
        let path = self.state.path().to_owned();
        // The thread fails only while the agent exits.
        let _ = tokio::task::spawn_blocking(move || uncached::evict_all(&path)).await;
    }

    fn report_verification(&self, verification: Verification) {
        self.status.set_verification(verification);
    }
}
