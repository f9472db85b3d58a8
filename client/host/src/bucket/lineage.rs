//! The file beside the state that has its [`Lineage`].

use cairn_client_agent::machine::Lineage;
use cairn_client_protocol::api::history::Taken;
use cairn_client_protocol::fault::FileFault;
use cairn_store::disk::read_text;
use cairn_store::segment::Version;

use crate::state::StatePath;

const SUFFIX: &str = ".cairn-lineage";

pub(super) fn read(state: &StatePath) -> Option<Lineage> {
    serde_json::from_str(&read_text(&state.hidden(SUFFIX)).ok()?).ok()
}

/// Records a new version. A failure only makes the files count as outdated, if the node's directory is lost too.
pub(super) async fn advance(lineage: &mut Lineage, state: &StatePath, head: Version) {
    if std::mem::replace(&mut lineage.head, head) != head {
        let (lineage, state) = (*lineage, state.clone());
        let _ = tokio::task::spawn_blocking(move || state.write_beside(SUFFIX, &lineage)).await;
    }
}

/// Makes the mark refer to the taken segment. After a crash between the two writes, the files count as outdated.
pub(super) fn follow(state: &StatePath, taken: &Taken) -> Result<Lineage, FileFault> {
    let lineage = Lineage::from(taken);
    if let Some(mark) = lineage.follow(state.read_mark(), read(state)) {
        state.write_mark(&mark)?;
    }
    state.write_beside(SUFFIX, &lineage).map(|()| lineage)
}
