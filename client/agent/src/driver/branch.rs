//! Keeps the [`Ancestry`] of the files up to date, and labels their saves (R28).

use std::cell::{Cell, RefCell};

use cairn_store::branch::{BranchId, BranchLabel};
use cairn_store::digest::Digest;
use cairn_store::id::SegmentId;
use cairn_store::segment::Version;

use super::agent::Agent;
use crate::host::Host;
use crate::machine::{Ancestry, Capture, Descent, Head, Outline};

/// The ancestry of the files. It is written with each mark.
pub(super) struct Branch {
    ancestry: RefCell<Option<Ancestry>>,
    /// Whether the command runs on the agent's mount. This process must then not use the state's path.
    is_mounted: Cell<bool>,
    /// Whether the mark lacks the counter of a save.
    is_deferred: Cell<bool>,
}

impl Branch {
    pub(super) fn new(ancestry: Option<Ancestry>) -> Self {
        Self { ancestry: ancestry.into(), is_mounted: Cell::default(), is_deferred: Cell::default() }
    }

    pub(super) fn ancestry(&self) -> Option<Ancestry> {
        self.ancestry.borrow().clone()
    }

    fn change<T>(&self, change: impl FnOnce(&mut Ancestry) -> T) -> Option<T> {
        self.ancestry.borrow_mut().as_mut().map(change)
    }
}

fn new_id<H: Host>(agent: &Agent<'_, H>) -> BranchId {
    agent.client.new_request().into()
}

fn outline<H: Host>(host: &H) -> Outline {
    let directory = host.directory_id();
    Outline { directory, has_visible: directory.is_some() && !host.is_bare() }
}

/// Begins the branch of an ownership of `segment`, whose newest version is `head`.
pub(super) fn on_claim<H: Host>(agent: &Agent<'_, H>, segment: SegmentId, head: Option<Head>) {
    let directory = agent.host.directory_id();
    let known = agent.branch.ancestry().filter(|known| head.is_some() || known.is_of(segment));
    let descent = known.as_ref().zip(head).map_or(Descent::Unknown, |(known, head)| known.descent(&head, directory));
    // Other files are about to be loaded. Until then, the evidence against these must stay.
    if descent == Descent::Disproven {
        return;
    }
    let id = new_id(agent);
    let mut ancestry = known.unwrap_or_else(|| Ancestry::new(segment, agent.host.cluster(), id));
    ancestry.fork(id);
    if let Some(head) = head.filter(|_| descent == Descent::Unknown) {
        ancestry.assume(&head);
    }
    ancestry.outline.directory = directory;
    agent.branch.ancestry.replace(Some(ancestry));
}

/// Records that the files are those of `head`.
pub(super) fn on_load<H: Host>(agent: &Agent<'_, H>, head: &Head) {
    let id = new_id(agent);
    let known = agent.branch.ancestry().filter(|known| known.is_of(head.segment));
    let mut ancestry = known.unwrap_or_else(|| Ancestry::new(head.segment, agent.host.cluster(), id));
    ancestry.set_loaded(head, id);
    ancestry.outline = outline(agent.host);
    agent.branch.ancestry.replace(Some(ancestry));
}

/// Begins the branch of an older version, to which the agent has gone back. It supersedes the abandoned versions.
pub(super) fn on_going_back<H: Host>(agent: &Agent<'_, H>, abandons_versions: bool) {
    agent.branch.change(|ancestry| {
        if abandons_versions {
            ancestry.set_changed();
        }
        ancestry.fork(new_id(agent));
        ancestry.outline = outline(agent.host);
    });
}

/// Records that the files need a safety pin on the newest version. They also need one on each version before it.
pub(super) async fn on_safeguard<H: Host>(agent: &Agent<'_, H>) {
    agent.branch.change(Ancestry::set_changed);
    agent.rewrite_mark().await;
}

/// Records that a command is about to start.
pub(super) fn on_start<H: Host>(agent: &Agent<'_, H>) {
    agent.branch.is_mounted.set(agent.config.settings.capture.is_mounted());
}

/// Writes a deferred counter. That must precede the unmount, which ends the files' volatility.
pub(super) async fn before_unmount<H: Host>(agent: &Agent<'_, H>) {
    agent.branch.is_mounted.set(false);
    if agent.branch.is_deferred.take() {
        agent.rewrite_mark().await;
    }
}

/// Counts a save whose bytes are staged, and returns its label once the mark has the counter.
///
/// Returns `None` if the mark cannot be written. A version without a label is better than none, and does not make the
/// files look stale.
pub(super) async fn label_save<H: Host>(agent: &Agent<'_, H>, version: Version) -> Option<BranchLabel> {
    let branch = &agent.branch;
    let label = branch.change(|ancestry| ancestry.count_save(version))?;
    if !branch.is_mounted.get() {
        branch.change(|ancestry| ancestry.outline = outline(agent.host));
    } else if agent.config.settings.capture == Capture::Sync {
        // Volatile files never continue, so an fsync need not wait for this disk.
        branch.is_deferred.set(true);
        return Some(label);
    } else {
        branch.change(|ancestry| ancestry.outline.has_visible = !agent.host.is_bare());
    }
    agent.rewrite_mark().await.then_some(label)
}

/// Records a committed version. The first one is written at once, because a later save may not write the mark.
pub(super) async fn on_saved<H: Host>(agent: &Agent<'_, H>, version: Version, digest: Digest) {
    if agent.branch.change(|ancestry| ancestry.set_first_version(version, digest)) == Some(true) {
        agent.rewrite_mark().await;
    }
}

/// Writes the mark if the cluster has other nodes than it names.
pub(super) async fn update_peers<H: Host>(agent: &Agent<'_, H>) {
    let before = agent.branch.ancestry();
    if for_mark(agent) != before {
        agent.rewrite_mark().await;
    }
}

/// Returns the ancestry for a mark, with the cluster as it is known now.
pub(super) fn for_mark<H: Host>(agent: &Agent<'_, H>) -> Option<Ancestry> {
    let cluster = agent.host.cluster();
    agent.branch.change(|ancestry| {
        if ancestry.cluster.id == cluster.id && !cluster.peers.is_empty() {
            ancestry.cluster = cluster;
        }
        ancestry.clone()
    })
}
