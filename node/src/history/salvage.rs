//! Reads the histories that a former cluster has written, so that its restore ends at their newest versions.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::format::head::{Hold, Terms};
use cairn_node_history::{Error as Failed, History, Tip};
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::meta::Backup;
use cairn_store::meta::salvage::histories::HistoryEnd;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;
use futures::{StreamExt, TryStreamExt, stream};

use super::{Histories, explain};
use crate::global::history::HistoryHost;
use crate::global::salvage::{count_skipped, wrong_key};

/// Number of histories that are read concurrently.
const CONCURRENT_READS: usize = 32;
/// Largest assumed difference between the clocks of the former cluster's nodes.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(10);

/// The heads of all histories in the store.
pub(crate) struct Heads<'a> {
    node: &'a Histories,
    readable: Vec<(Name, Terms)>,
    /// The keys of the other heads. They may belong to any cluster.
    unreadable: Vec<(String, Flaw)>,
}

impl<'a> Heads<'a> {
    pub(crate) async fn read(node: &'a Histories) -> Result<Self, Error> {
        let host = HistoryHost::new(&node.env, node.setup.objects.clone());
        let names = History::names(&host).await;
        let names = names.map_err(|error| Error::unavailable(format!("global storage: {error}")))?;
        let read = |name: Name| async move { (node.history(&name).head().await, name) };
        let mut heads = stream::iter(names).map(read).buffered(CONCURRENT_READS);
        let mut all = Self { node, readable: Vec::new(), unreadable: Vec::new() };
        while let Some((head, name)) = heads.next().await {
            match head {
                Ok(found) => all.readable.extend(found.map(|found| (name, found.head.terms))),
                Err(Failed::Unreadable { key, flaw }) => all.unreadable.push((key, flaw)),
                Err(error) => return Err(explain(&name, error)),
            }
        }
        Ok(all)
    }

    /// Returns the clusters that hold a history. A single machine has only a lease.
    pub(crate) fn clusters(&self) -> BTreeSet<ClusterId> {
        let held = self.readable.iter().filter(|(_, terms)| terms.hold == Hold::Permanent);
        held.map(|(_, terms)| terms.cluster).collect()
    }

    /// Returns the error for a head that needs another key, if there is one.
    pub(crate) fn key_error(&self) -> Option<Error> {
        let locked = self.unreadable.iter().find(|(_, flaw)| matches!(flaw, Flaw::Locked(_) | Flaw::Unencrypted));
        locked.map(|(key, flaw)| wrong_key(key, *flaw))
    }

    /// Merges the histories of the backup's cluster into it. `complete_at` is the time at which it had all segments.
    pub(crate) async fn merge(self, mut backup: Backup, complete_at: Option<WallTime>) -> Result<Backup, Error> {
        let Self { node, readable, unreadable } = self;
        for (key, flaw) in &unreadable {
            tracing::warn!(%key, %flaw, "skipping a history whose head is unreadable");
        }
        count_skipped(&node.global, unreadable.len() as u64);
        let state = &backup.state;
        // The history of a name can outlive its segment without a mark, such as that of a parked Kubernetes volume.
        let was_removed = |id| !state.segments.contains_key(&id) && complete_at.is_some_and(|at| is_before(id, at));
        let own =
            readable.into_iter().filter(|(_, it)| Some(it.cluster) == state.cluster && !was_removed(it.segment));
        let reads = Vec::from_iter(own.map(|(name, terms)| {
            let known_head = state.segments.get(&terms.segment).map(|segment| segment.head);
            read_end(node, name, terms, known_head)
        }));
        let ends: Vec<Option<HistoryEnd>> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        let merge = move || {
            ends.iter().flatten().for_each(|end| end.merge_into(&mut backup.state));
            backup
        };
        node.env.blocking(merge).await.map_err(|error| Error::unavailable(error.to_string()))
    }
}

/// Returns whether a segment was certainly registered before `time`. Its id begins with that time.
fn is_before(segment: SegmentId, time: WallTime) -> bool {
    let registered = segment.0.get_timestamp().map(|stamp| Duration::from_secs(stamp.to_unix().0));
    registered.is_some_and(|registered| registered + CLOCK_SKEW_MAX < Duration::from_millis(time.0))
}

/// Returns `None` for a history without a version, or one whose newest version is damaged.
async fn read_end(
    node: &Histories,
    name: Name,
    Terms { segment, epoch, hold, .. }: Terms,
    known_head: Option<Version>,
) -> Result<Option<HistoryEnd>, Error> {
    if hold == Hold::Removed {
        return Ok(Some(HistoryEnd::Removed(segment)));
    }
    let history = node.history(&name);
    let read = async {
        let tip = Tip::read(&history).await?;
        let newest = match tip.manifest() {
            Some(newest) => Box::new(newest.clone()),
            None if tip.version == Version::NONE => return Ok(None),
            None => {
                return Err(Failed::Broken { version: tip.version, why: "it is unreadable".into(), intact: None });
            }
        };
        // The listing only decides which earlier versions of the backup stay.
        let is_ahead = known_head.is_some_and(|known| known < newest.version);
        let listed = if is_ahead { history.versions().await? } else { Vec::new() };
        let versions = listed.into_iter().map(|(version, _)| version).collect();
        Ok(Some(HistoryEnd::Written { segment, epoch, newest, versions }))
    };
    match read.await {
        Err(error @ (Failed::Broken { .. } | Failed::Unreadable { .. })) => {
            tracing::warn!(%name, %error, "skipping a damaged history");
            count_skipped(&node.global, 1);
            Ok(None)
        }
        read => read.map_err(|error| explain(&name, error)),
    }
}
