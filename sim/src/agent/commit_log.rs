//! The records that a simulated state gives to a commit log.

use std::sync::Arc;

use cairn_client_agent::host::{LogCut, LogCuts, StateLog};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::Digest;
use cairn_store::disk::encode_patch_file;
use cairn_store::patch::{DataPatch, Edit, PatchBuilder};

use super::capture::Spooled;
use super::host::SimHost;

/// The digest of the last saved version, and the bytes of the last cut that was saved or appended.
pub(super) type Parent = (Digest, Arc<[u8]>);

impl StateLog for SimHost {
    type Cuts = Self;

    async fn on_log_thread<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&Self) -> T + Send + 'static,
    ) -> Result<T, Fault> {
        Ok(work(self).await)
    }

    async fn set_folded(&self, _head: Option<Digest>) {
        self.parent.take();
    }
}

impl LogCuts for SimHost {
    type Id = Arc<[u8]>;

    fn take_cut(&self, parent: Digest) -> Result<Option<LogCut<Arc<[u8]>>>, Fault> {
        let Some((_, confirmed)) = self.parent.borrow().clone().filter(|(digest, _)| *digest == parent) else {
            return Ok(None);
        };
        let bytes = self.site.home.read().ok_or_else(|| FileFault::other("there is no cut to save"))?;
        let bytes = Spooled::write(&self.site, bytes)?.bytes.clone();
        let size = bytes.len() as u64;
        if bytes == confirmed {
            return Ok(Some(LogCut { id: bytes, size, patch_file: None }));
        }
        Ok(patch_file(&confirmed, &bytes).map(|file| LogCut { id: bytes, size, patch_file: Some(file.into()) }))
    }

    fn set_appended(&self, bytes: Arc<[u8]>, parent: Digest) {
        self.parent.replace(Some((parent, bytes)));
    }
}

fn patch_file(old: &[u8], new: &[u8]) -> Option<Vec<u8>> {
    let same = old.iter().zip(new).take_while(|(old, new)| old == new).count();
    let mut patch = PatchBuilder::new(new.len() as u64, 1);
    patch.push(Edit::data(same as u64..new.len() as u64));
    encode_patch_file(&DataPatch::new(patch.finish(), new.get(same..)?)?).ok()
}
