//! Takes the parts of a large version from several holders concurrently.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_store::id::NodeId;
use cairn_store::plan::source::{Holder, share};
use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::{Delivered, Fetch, Sources, Taken};
use crate::transfer::pull::Incoming;

/// Minimum time that the other holders get after the first has finished. They also get as long again as it took.
const LAG_MIN: Duration = Duration::from_secs(2);

impl Fetch<'_> {
    /// Returns the holders that share the version, each with its part. A limited rate leaves nothing to gain.
    pub(super) fn shares(&self) -> Vec<(Holder, Range<u64>)> {
        if self.from == Sources::Global || self.limits.rate_max > 0 || !self.transfers.members_know_ranges() {
            return Vec::new();
        }
        share(&self.holders(), self.record.size, self.transfers.limits.large_bytes)
    }

    /// Pulls each part from its own holder. Returns the results of those that failed or were far slower than the first.
    pub(super) async fn take_shares(
        &self,
        incoming: &Incoming<'_>,
        sharers: &[Holder],
        delivered: &mut Vec<Delivered>,
    ) -> Result<BTreeMap<NodeId, Taken>, Error> {
        let env = &self.transfers.env;
        let pull = |(part, holder)| async move { (part, incoming.pull(holder, Some(part)).await) };
        let mut pulls: FuturesUnordered<_> = sharers.iter().enumerate().map(pull).collect();
        let (begun, mut ended, mut deadline) = (env.clock.now(), BTreeMap::new(), None::<Duration>);
        while !pulls.is_empty() {
            let next = match deadline {
                Some(deadline) => env.timeout(deadline.saturating_sub(env.clock.now()), pulls.next()).await.flatten(),
                None => pulls.next().await,
            };
            let Some((part, pulled)) = next else {
                incoming.set_paused(true);
                ended.extend(pulls.by_ref().collect::<Vec<_>>().await);
                incoming.set_paused(false);
                break;
            };
            let now = env.clock.now();
            deadline = deadline.or(pulled.1.is_ok().then(|| now + now.saturating_sub(begun).max(LAG_MIN)));
            ended.insert(part, pulled);
        }
        let mut failed = BTreeMap::new();
        for (holder, pulled) in sharers.iter().zip(ended.into_values()) {
            if let less @ Taken::Less { .. } = self.judge(holder, pulled, delivered)? {
                failed.insert(holder.node, less);
            }
        }
        Ok(failed)
    }
}
