//! The file beside the state that has its [`Lineage`].

use cairn_client_agent::machine::Lineage;
use cairn_client_protocol::api::history::Taken;
use cairn_client_protocol::fault::FileFault;
use cairn_store::disk::read_text;
use cairn_store::segment::Version;
use tokio::task::spawn_blocking;

use crate::state::StatePath;
use crate::state::rewrite::{SECTOR_BYTES, rewrite, text_of};

const SUFFIX: &str = ".cairn-lineage";

pub(super) fn read(state: &StatePath) -> Option<Lineage> {
    serde_json::from_str(&read_text(&state.hidden(SUFFIX)).ok()?).ok()
}

/// Records a new version. A failure only makes the files count as outdated, if the node's directory is lost too.
pub(super) async fn advance(lineage: &mut Lineage, state: &StatePath, head: Version) {
    if lineage.head == head {
        return;
    }
    let before = text_of(lineage).ok();
    lineage.head = head;
    let (lineage, state) = (*lineage, state.clone());
    let _ = spawn_blocking(move || rewrite(&state, SUFFIX, before.as_deref(), &lineage, SECTOR_BYTES)).await;
}

/// Makes the mark refer to the taken segment. After a crash between the two writes, the files count as outdated.
pub(super) fn follow(state: &StatePath, taken: &Taken) -> Result<Lineage, FileFault> {
    let lineage = Lineage::from(taken);
    if let Some(mark) = lineage.follow(state.read_mark(), read(state)) {
        state.write_mark(&mark)?;
    }
    state.write_beside(SUFFIX, &lineage).map(|()| lineage)
}
