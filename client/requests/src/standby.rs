//! A warm standby: loads each new version of a segment to this node, and optionally to a path, as soon as it is
//! committed.
//!
//! ```text
//! Standby::next ──show──► head? owner? lease?
//!      │                  newer than the received version ──load──► received ──deliver──► applied
//!      └──watch──► something changed: show again
//! ```
//!
//! A *received* version is verified and in the node's local storage. An *applied* version is at the path, where an
//! application can start from it. Both only increase while the name keeps its registration.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use cairn_client_files::replaced::Replaced;
use cairn_client_protocol::api::{Code, Loaded, SegmentDetail};
use cairn_client_protocol::fault::Fault;
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::{Epoch, Kind, Version};
use cairn_store::steering::Labels;
use tokio::time::{Instant, timeout_at};

use crate::connection::Client;
use crate::deliver::Output;
use crate::load::LoadOptions;
use crate::progress::Observer;
use crate::watch::{News, Watch};

/// Interval at which an unreferenced copy is requested again so that the node keeps it. Must be less than the hour
/// after which the node would delete it (R1).
const REFRESH: Duration = Duration::from_mins(20);
/// Delay after a lease's expected end before the segment is checked, if no event has arrived by then.
const LAPSE_MARGIN: Duration = Duration::from_secs(1);
/// Polling interval for a name that does not exist yet.
const MISSING_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A standby's view of its segment, and the versions that it has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Standing {
    /// The id of the name's current registration.
    pub segment: SegmentId,
    /// Whether the segment holds a file or a tree.
    pub kind: Kind,
    /// The current owner, if there is one.
    pub owner: Option<NodeName>,
    /// The current epoch.
    pub epoch: Epoch,
    /// Remaining time of the owner's lease at the last check. `None` if there is no lease.
    pub lease: Option<Duration>,
    /// The newest version. `None` before the first save.
    pub head: Option<Version>,
    /// Digest of the newest version, if there is one.
    pub digest: Option<Digest>,
    /// Size of the newest version in bytes, if there is one.
    pub size: Option<u64>,
    /// The newest version received into this node's local storage, if any.
    pub received: Option<Version>,
    /// The newest version written to the path, if any.
    pub applied: Option<Version>,
    /// The revision of the segment's last change.
    pub revision: u64,
}

impl Standing {
    /// Returns whether the newest version has been received.
    pub fn is_fresh(&self) -> bool {
        self.received >= self.head
    }
}

/// Returns whether a standby should wait and retry after an error. That is the case for errors that can clear without
/// a change to the request, such as a full disk, a missing directory or a copy that is being repaired.
///
/// An error from the first [`Standby::next`] may also be the caller's mistake, such as a path without write access.
pub fn may_pass(fault: &Fault) -> bool {
    match fault {
        Fault::File(_) => true,
        Fault::Request(error) => error.retryable || matches!(error.code, Code::Unavailable | Code::Corrupt),
    }
}

/// A follower that keeps the newest version of a segment on a node.
pub struct Standby {
    client: Client,
    name: Name,
    output: Option<Output>,
    replaced: Replaced,
    observer: Option<Observer>,
    known: Option<Standing>,
    pins: BTreeSet<Version>,
    labels: Labels,
    watch: Option<Watch>,
    /// Time of the next check, even if no event arrives.
    check_at: Instant,
    /// Time at which the copy is requested again.
    refresh_at: Instant,
    /// Whether a change may have occurred since the last check.
    stale: bool,
}

impl Standby {
    /// Creates a standby that loads every new version to the node that replies. It also writes each version to
    /// `output`, if given, replacing the previous content.
    pub fn new(client: Client, name: Name, output: Option<Output>) -> Self {
        let now = Instant::now();
        Self {
            client,
            name,
            output,
            replaced: Replaced::default(),
            observer: None,
            known: None,
            pins: BTreeSet::new(),
            labels: Labels::new(),
            watch: None,
            check_at: now,
            refresh_at: now + REFRESH,
            stale: true,
        }
    }

    /// Sets the callback for progress reports of later loads.
    pub fn observe(&mut self, observer: Option<Observer>) {
        self.observer = observer;
    }

    /// Sets the output for later versions. With `None`, they are only loaded to the node.
    pub fn set_output(&mut self, output: Option<Output>) {
        self.output = output;
    }

    /// Returns the pinned versions.
    pub fn pins(&self) -> &BTreeSet<Version> {
        &self.pins
    }

    /// Returns the segment's labels as of the last check.
    pub fn labels(&self) -> &Labels {
        &self.labels
    }

    /// Takes the path at which the output's previous content was kept, if a version replaced content that had not
    /// been loaded there. The next call returns `None`.
    pub fn take_replaced(&mut self) -> Option<PathBuf> {
        self.replaced.take()
    }

    /// Returns the segment's state as of the last check.
    pub fn known(&self) -> Option<&Standing> {
        self.known.as_ref()
    }

    /// Records that `version` is already at the path. `None` means that the path's content can no longer be relied
    /// on.
    pub fn set_applied(&mut self, version: Option<Version>) {
        if let Some(known) = &mut self.known {
            known.applied = version;
        }
        self.stale = true;
    }

    /// Makes [`Standby::changed`] return immediately.
    pub fn set_stale(&mut self) {
        self.stale = true;
    }

    /// Fetches the segment's current state without waiting for a change. Returns `None` if the name does not exist.
    ///
    /// # Errors
    /// No node replied within the client's time-out, or a node refused the request.
    pub async fn look(&mut self) -> Result<Option<&Standing>, Fault> {
        let shown = match self.client.show_lagging(&self.name).await {
            Ok(shown) => Some(shown),
            Err(error) if error.code == Code::NotFound => None,
            Err(error) => return Err(error.into()),
        };
        self.stale = false;
        let lease = shown.as_ref().map(|shown| shown.lease.map_or(REFRESH, |lease| lease + LAPSE_MARGIN));
        self.check_at = Instant::now() + lease.unwrap_or(MISSING_POLL_INTERVAL);
        let versions = shown.iter().flat_map(|shown| &shown.versions);
        self.pins = versions.filter(|detail| detail.pinned).map(|detail| detail.version).collect();
        self.labels = shown.as_ref().map(|shown| shown.labels.clone()).unwrap_or_default();
        let before = self.known.take();
        self.known = shown.map(|shown| standing(&shown, before.as_ref()));
        if self.watch.is_none() {
            // Start after the revision that was just read.
            let from = self.known.as_ref().map(|known| known.revision.saturating_add(1));
            self.watch = Some(self.client.watch(self.name.as_str(), from));
        }
        Ok(self.known.as_ref())
    }

    /// Waits for the next change: a new owner, the end of a lease, or a new version, which is loaded before the call
    /// returns. Returns `None` if the name does not exist. The future can be dropped at any point.
    ///
    /// # Errors
    /// As for [`Client::load`] and [`Client::show`]. The next call resumes where this one failed. Use [`may_pass`] to
    /// decide whether to retry.
    pub async fn next(&mut self) -> Result<Option<&Standing>, Fault> {
        self.changed().await?;
        self.look().await?;
        self.bring().await?;
        Ok(self.known.as_ref())
    }

    /// Returns whether the newest version is missing from the node or from the path.
    fn lacks(&self) -> bool {
        self.known.as_ref().is_some_and(|known| !known.is_fresh() || self.lacks_at_path(known))
    }

    fn lacks_at_path(&self, known: &Standing) -> bool {
        self.output.is_some() && known.applied < known.head
    }

    /// Loads the newest version if it is missing from the node or from the output.
    ///
    /// # Errors
    /// As for [`Client::load`].
    pub async fn bring(&mut self) -> Result<(), Fault> {
        let (client, replaced) = (self.client.clone(), self.replaced.clone());
        self.bring_with(|options| client.load_without_file(options, &replaced)).await
    }

    /// Works like [`Standby::bring`], but lets `load` perform the load.
    pub async fn bring_with<F>(&mut self, load: impl FnOnce(LoadOptions) -> F) -> Result<(), Fault>
    where
        F: Future<Output = Result<Loaded, Fault>>,
    {
        if !self.lacks() {
            return Ok(());
        }
        let wanted = self.known.as_ref().is_some_and(|known| self.lacks_at_path(known));
        let output = self.output.clone().filter(|_| wanted);
        let (applies, observer) = (output.is_some(), self.observer.clone());
        let request = self.client.new_request();
        let loaded =
            match load(LoadOptions { output, observer, request, ..LoadOptions::new(self.name.clone()) }).await {
                Ok(loaded) => loaded,
                // The segment or version was removed. Check again.
                Err(Fault::Request(error)) if error.code == Code::NotFound => {
                    self.stale = true;
                    return Ok(());
                }
                Err(fault) => return Err(fault),
            };
        self.refresh_at = Instant::now() + REFRESH;
        if let Some(known) = &mut self.known {
            let version = Some(loaded.version);
            known.received = known.received.max(version);
            known.applied = if applies { version } else { known.applied };
            if known.head <= version {
                (known.head, known.digest, known.size) = (version, Some(loaded.digest), Some(loaded.size));
            }
        }
        Ok(())
    }

    /// Waits until the segment changes or the next check is due. Returns immediately if the newest version is
    /// missing. The future can be dropped at any point.
    ///
    /// # Errors
    /// No node replied within the client's time-out.
    pub async fn changed(&mut self) -> Result<(), Fault> {
        if self.stale || self.lacks() {
            return Ok(());
        }
        let Some(watch) = &mut self.watch else { return Ok(()) };
        loop {
            match timeout_at(self.check_at.min(self.refresh_at), watch.next()).await {
                // The watch also reports other names with this prefix.
                Ok(Ok(News::Event(event))) if event.name != self.name => {}
                // The last check has seen this change, and perhaps hundreds after it.
                Ok(Ok(News::Event(event)))
                    if self.known.as_ref().is_some_and(|known| event.revision <= known.revision) => {}
                Ok(Ok(_)) => break,
                Ok(Err(error)) => return Err(error.into()),
                Err(_) => break,
            }
        }
        self.refresh(Instant::now());
        self.stale = true;
        Ok(())
    }

    /// Schedules the copy to be requested again if a refresh is due. Restarts the interval even if there is no copy.
    fn refresh(&mut self, now: Instant) {
        if now < self.refresh_at {
            return;
        }
        self.refresh_at = now + REFRESH;
        if let Some(known) = &mut self.known {
            known.received = None;
        }
    }
}

/// Returns the new state. The received and applied versions are reset for a new registration, and after a restore,
/// where the same version numbers may refer to different content.
fn standing(shown: &SegmentDetail, before: Option<&Standing>) -> Standing {
    let now = (shown.segment, shown.summary.epoch.generation());
    let same = before.filter(|before| (before.segment, before.epoch.generation()) == now);
    Standing {
        segment: shown.segment,
        kind: shown.summary.kind,
        owner: shown.summary.owner.clone(),
        epoch: shown.summary.epoch,
        lease: shown.lease,
        head: shown.summary.head,
        digest: shown.summary.digest,
        size: shown.summary.size,
        received: same.and_then(|before| before.received),
        applied: same.and_then(|before| before.applied),
        revision: shown.revision,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::io;
    use std::path::Path;

    use cairn_store::time::WallTime;

    use super::*;
    use cairn_client_protocol::api::{Error, SegmentSummary};
    use cairn_client_protocol::fault::FileFault;

    #[test]
    fn received_versions_are_reset_after_a_restore() {
        let shown = |epoch| SegmentDetail {
            summary: SegmentSummary {
                name: "app".parse().unwrap(),
                kind: Kind::File,
                owner: None,
                epoch,
                head: Some(Version(2)),
                size: Some(1),
                digest: Some(Digest::of(b"x")),
                modified: WallTime(0),
                under_replicated: false,
            },
            segment: SegmentId(uuid::Uuid::from_u128(1)),
            versions: Vec::new(),
            replicas_wanted: None,
            waiting_for: None,
            labels: BTreeMap::new(),
            lease: None,
            archive: None,
            revision: 1,
        };
        let (received, applied) = (Some(Version(2)), Some(Version(2)));
        let before = Standing { received, applied, ..standing(&shown(Epoch(5)), None) };
        let claimed = standing(&shown(Epoch(6)), Some(&before));
        assert_eq!((claimed.received, claimed.applied), (received, applied));
        // Version 2 of the restored segment may have different content.
        let restored = standing(&shown(Epoch(5).next_generation()), Some(&before));
        assert_eq!((restored.received, restored.applied), (None, None));
    }

    #[test]
    fn full_disk_is_retried_and_invalid_request_is_not() {
        let full = io::Error::from(io::ErrorKind::StorageFull);
        assert!(may_pass(&FileFault::new("write to", Path::new("copy"), &full).into()));
        for (code, passes) in
            [(Code::Unavailable, true), (Code::Corrupt, true), (Code::Invalid, false), (Code::Conflict, false)]
        {
            assert_eq!(may_pass(&Error::new(code, "why").into()), passes, "{code}");
        }
        assert!(may_pass(&Error { code: Code::Denied, ..Error::unavailable("the socket is new") }.into()));
    }

    #[test]
    fn a_refresh_is_due_once_even_if_there_is_nothing_to_refresh() {
        let client = Client::new(Vec::new(), Duration::from_secs(1));
        let mut standby = Standby::new(client, "app".parse().unwrap(), None);
        let due = standby.refresh_at;
        standby.refresh(due - Duration::from_secs(1));
        assert_eq!(standby.refresh_at, due);
        standby.refresh(due);
        assert_eq!(standby.refresh_at, due + REFRESH);
    }
}
