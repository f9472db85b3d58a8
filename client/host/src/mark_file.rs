//! Writes the marks of a running agent.
//!
//! Each save raises the counter at the start of the mark, which is [written in place](crate::state::rewrite).

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_client_agent::machine::Mark;
use cairn_client_files::synced::MARK_SUFFIX;
use cairn_client_protocol::fault::FileFault;

use super::state::StatePath;
use super::state::rewrite::rewrite;

/// Length of the start of a mark that ends with its counter, in bytes.
const COUNTER_END: usize = r#"{"ancestry":{"counter":"00000000000000000000"#.len();

/// The mark beside a state.
pub(crate) struct MarkFile {
    state: StatePath,
    /// Number of writes that have been requested.
    requested: AtomicU64,
    last: Arc<Mutex<LastWrite>>,
}

#[derive(Default)]
struct LastWrite {
    number: u64,
    /// The text that this process has made durable. `None` after a failure.
    text: Option<Vec<u8>>,
}

impl MarkFile {
    pub(crate) fn new(state: &StatePath) -> Self {
        Self { state: state.clone(), requested: AtomicU64::default(), last: Arc::default() }
    }

    /// Writes a mark durably. An abandoned write may still complete, but never after a later one.
    pub(crate) async fn write(&self, mark: &Mark) -> Result<(), FileFault> {
        let number = self.requested.fetch_add(1, Ordering::Relaxed) + 1;
        let (state, last, mark) = (self.state.clone(), Arc::clone(&self.last), mark.clone());
        let write = move || last.lock().unwrap_or_else(PoisonError::into_inner).replace(&state, number, &mark);
        tokio::task::spawn_blocking(write).await.unwrap_or_else(|error| Err(FileFault::other(error.to_string())))
    }
}

impl LastWrite {
    fn replace(&mut self, state: &StatePath, number: u64, mark: &Mark) -> Result<(), FileFault> {
        if number < self.number {
            // The later mark has at least the same counter.
            return self.text.as_ref().map(drop).ok_or_else(|| FileFault::other("the mark could not be written"));
        }
        self.number = number;
        let before = self.text.take();
        self.text = Some(rewrite(state, MARK_SUFFIX, before.as_deref(), mark, COUNTER_END)?);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use cairn_client_agent::machine::{Ancestry, Held, KnownCluster};
    use cairn_store::branch::BranchId;
    use cairn_store::id::{ClusterId, SegmentId};
    use cairn_store::segment::{Epoch, Version};

    use super::*;

    fn mark(saves: u64, held: Held) -> Mark {
        let cluster = KnownCluster { id: ClusterId(Default::default()), peers: Vec::new() };
        let mut ancestry = Ancestry::new(SegmentId(Default::default()), cluster, BranchId(1));
        (0..saves).for_each(|version| _ = ancestry.count_save(Version(version)));
        Mark { ancestry: Some(ancestry.into()), ..Mark::new("app".parse().unwrap(), Epoch(2), held) }
    }

    #[tokio::test]
    async fn only_a_new_counter_is_written_in_place_and_not_into_a_linked_backup() {
        let dir = tempfile::tempdir().unwrap();
        let state = StatePath::open(&dir.path().join("state")).unwrap();
        let (file, path) = (MarkFile::new(&state), state.hidden(MARK_SUFFIX));
        let is_in_place = async |mark: Mark| {
            let before = fs::File::open(&path).unwrap();
            file.write(&mark).await.unwrap();
            assert_eq!(state.read_mark(), Some(mark));
            before.metadata().unwrap().ino() == path.metadata().unwrap().ino()
        };
        file.write(&mark(9, Held::Running)).await.unwrap();
        assert!(is_in_place(mark(10, Held::Running)).await);
        assert!(!is_in_place(mark(11, Held::Finished)).await);
        fs::hard_link(&path, dir.path().join("backup")).unwrap();
        assert!(!is_in_place(mark(12, Held::Finished)).await);
        fs::write(&path, "{").unwrap();
        assert!(!is_in_place(mark(13, Held::Finished)).await);
    }

    #[test]
    fn write_that_a_later_one_has_overtaken_changes_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let state = StatePath::open(&dir.path().join("state")).unwrap();
        let mut last = LastWrite::default();
        last.replace(&state, 2, &mark(1, Held::Finished)).unwrap();
        last.replace(&state, 1, &mark(1, Held::Running)).unwrap();
        assert_eq!(state.read_mark(), Some(mark(1, Held::Finished)));
    }
}
