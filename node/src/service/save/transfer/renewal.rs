//! Keeps the receipts of a long save valid.

use cairn_client_protocol::api::{Code, Error};
use cairn_store::segment::Receipt;

use super::Replication;
use crate::raft::rpc;
use crate::raft::rpc::Renewal;
use crate::storage::RENEW_BEFORE;

impl Replication {
    /// Renews the receipts that are about to expire (R1). Returns `false` if a holder had to be dropped.
    pub(super) async fn renew(&mut self) -> Result<bool, Error> {
        let core = self.order.core.clone();
        self.renewed_at = core.env.clock.now();
        let time = core.now().state.time;
        let soon = time.after(RENEW_BEFORE);
        let old: Vec<Receipt> = self.receipts.values().copied().filter(|receipt| receipt.until < soon).collect();
        let mut kept = true;
        for Receipt { copy, node, until } in old {
            let renewed = if node == core.me() {
                core.storage.renew(copy, time).await
            } else {
                let ask = |peer: rpc::PeerClient| async move { peer.renew(rpc::context(), copy, time).await };
                core.cluster.links.ask(node, core.limits.idle, ask).await.unwrap_or(Renewal::NotNow)
            };
            match renewed {
                Renewal::Renewed(receipt) => drop(self.receipts.insert(node, receipt)),
                // The old receipt is still valid. Renewal is retried later.
                Renewal::NotNow if until >= time => {}
                Renewal::Gone | Renewal::NotNow if node == core.me() => {
                    let lost = "durability not reached: this node's own copy was lost during the save; nothing was committed";
                    return Err(Error::new(Code::Durability, lost).hint("save again"));
                }
                Renewal::Gone | Renewal::NotNow => {
                    self.receipts.remove(&node);
                    self.give_up(node, "its copy was lost during the save");
                    self.push_to_more();
                    kept = false;
                }
            }
        }
        Ok(kept)
    }
}
