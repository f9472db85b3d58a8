//! Decides whether the files on this machine continue a history that was just imported.
//!
//! The agent's [`Mark`] has an epoch, which means nothing to a new segment. A second file beside the state therefore
//! records the versions that these files have passed. The files continue only if the history ends at one of those (R26).

use cairn_client_agent::machine::Mark;
use cairn_client_protocol::api::history::Taken;
use cairn_client_protocol::fault::FileFault;
use cairn_store::disk::read_text;
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::{Epoch, Version};
use serde::{Deserialize, Serialize};

use crate::state::StatePath;

const SUFFIX: &str = ".cairn-lineage";

/// The segment to which the mark refers.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Lineage {
    pub(super) segment: SegmentId,
    /// The epoch at the take. A mark with an earlier one was already outdated then.
    epoch: Epoch,
    cluster: ClusterId,
    /// The history's newest version at the take.
    stored: Option<(SegmentId, Version)>,
    /// The segment's newest version, as of a second ago at most.
    head: Version,
}

impl Lineage {
    pub(super) fn read(state: &StatePath) -> Option<Self> {
        serde_json::from_str(&read_text(&state.hidden(SUFFIX)).ok()?).ok()
    }

    /// Records a new version. A failure only makes the files count as outdated, if the node's directory is lost too.
    pub(super) async fn advance(&mut self, state: &StatePath, head: Version) {
        if std::mem::replace(&mut self.head, head) != head {
            let (lineage, state) = (*self, state.clone());
            let _ = tokio::task::spawn_blocking(move || state.write_beside(SUFFIX, &lineage)).await;
        }
    }

    fn has_passed(&self, (segment, version): (SegmentId, Version)) -> bool {
        self.stored == Some((segment, version)) || (segment == self.segment && version <= self.head)
    }

    /// Makes the mark refer to the taken segment. After a crash between the two writes, the files count as outdated.
    pub(super) fn follow(state: &StatePath, taken: &Taken) -> Result<Self, FileFault> {
        let before = Self::read(state);
        if let Some(mark) = state.read_mark().filter(|_| before.is_none_or(|before| before.segment != taken.segment))
        {
            state.write_mark(&translate(mark, before, taken))?;
        }
        let Taken { segment, epoch, cluster, stored, head, .. } = *taken;
        let lineage = Self { segment, epoch, cluster, stored, head };
        state.write_beside(SUFFIX, &lineage).map(|()| lineage)
    }
}

/// Returns the mark for another segment, which has none of the former pins.
fn translate(mark: Mark, before: Option<Lineage>, taken: &Taken) -> Mark {
    // A node that has kept its directory imports only if the history has overtaken it.
    let continues = before.is_some_and(|before| {
        taken.stored.is_some_and(|stored| before.has_passed(stored))
            && before.cluster != taken.cluster
            && mark.epoch >= before.epoch
    });
    match continues {
        true => Mark {
            digest: mark.digest,
            snapshot: mark.snapshot,
            left: mark.left,
            ..Mark::new(mark.name, taken.epoch, mark.held)
        },
        false => Mark::new(mark.name, Epoch::default(), mark.held),
    }
}
