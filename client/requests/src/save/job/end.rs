//! The end of a save: checks its result, and removes or restores its files.

use std::path::Path;
use std::sync::Arc;

use cairn_client_files::blocking::blocking;
use cairn_client_files::source::SourceFile;
use cairn_client_protocol::api::{Code, Error, Outcome, Saved};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::digest::Digest;

use super::SaveJob;
use crate::connection::retry::AttemptEnd;
use crate::spool::Spooled;

impl SaveJob {
    /// Removes the spooled files and returns the result.
    pub(in crate::save) async fn end(mut self, outcome: Result<Saved, Fault>) -> Result<Saved, Fault> {
        let compared = match outcome {
            Ok(saved) => self.compare(&saved).await.map(|()| saved),
            Err(fault) => Err(fault),
        };
        match compared {
            Ok(saved) => {
                self.finish();
                Ok(saved)
            }
            Err(fault) => Err(self.abandon(fault)),
        }
    }

    /// Returns the error for content that has not reached the node. The node has then not seen the request id, so an
    /// earlier save with that id may have been committed (R6).
    pub(super) fn undelivered(&self, end: AttemptEnd) -> AttemptEnd {
        match end {
            _ if !self.repeats || end.is_retryable() => end,
            AttemptEnd::Failure(failure) => failure.error.unknown().into(),
            AttemptEnd::Fault(fault) => fault.unknown().into(),
        }
    }

    /// Checks that the result matches this content, since an earlier save may have used the request id. A patch
    /// does not reveal the digest of its version, and is part of the id instead.
    async fn compare(&mut self, saved: &Saved) -> Result<(), Fault> {
        if !self.repeats || self.details.parent.is_some() {
            return Ok(());
        }
        if let Some(memory) = &self.memory {
            return if Digest::of(&memory.bytes) == saved.digest { Ok(()) } else { Err(other_save()) };
        }
        let Some(file) = self.file.clone() else { return Ok(()) };
        // Prefer the copy in the spool, unless it is a moved file, which may be readable only through this descriptor.
        let copy = self.spooled.last().map(Spooled::path).filter(|path| !file.is_named(path)).map(Path::to_owned);
        let (size, digest, sent) = (saved.size, saved.digest, self.uploaded.last().map(|uploaded| uploaded.digest));
        let same = blocking(move || {
            if let Some(sent) = sent {
                return Ok(sent == digest);
            }
            let file = match copy {
                Some(path) => Arc::new(SourceFile::open_no_follow(&path)?),
                None => file,
            };
            Ok::<_, Fault>(file.size() == size && file.digest()? == digest)
        });
        match same.await? {
            Ok(true) => Ok(()),
            Ok(false) => Err(other_save()),
            Err(fault) => Err(fault.unknown()),
        }
    }

    /// Cleans up after a successful save, and removes a moved source file. A source that was modified meanwhile is
    /// replaced by a copy instead, because further writes to it would change the node's file.
    fn finish(&mut self) {
        let written = |file: &Arc<SourceFile>| file.is_named(file.path()) && !file.is_at(file.path());
        if self.take && !self.copied && self.file.as_ref().is_some_and(written) {
            tracing::warn!(
                "saved, but the file was modified during the save, which may have changed this node's copy; save it again"
            );
            for stuck in self.spooled.drain(..).filter_map(|spooled| spooled.give_back(Outcome::Unknown).err()) {
                tracing::warn!("{}", stuck.with_hint());
            }
            return;
        }
        self.spooled.drain(..).for_each(Spooled::keep);
        if let (true, Some(file)) = (self.take, &self.file) {
            // The file may have been copied instead of linked (another file system, or several hard links). Remove it
            // only if it is unchanged, since it otherwise differs from what was saved.
            if file.is_at(file.path())
                && let Err(error) = std::fs::remove_file(file.path())
            {
                tracing::warn!("saved, but {}", FileFault::new("remove", file.path(), &error));
            } else if written(file) {
                // An SMB server may also update the time of the last write late.
                tracing::warn!("saved, but {} was not removed: it changed during the save", file.path().display());
            }
        }
    }

    /// Cleans up after a failed save, and restores a moved source file.
    fn abandon(&mut self, fault: Fault) -> Fault {
        let fault = match (self.missing.take(), fault) {
            // The node does not know the request, so the real error is the missing file.
            (Some(missing), Fault::Request(error)) if error.code == Code::Invalid => missing,
            // The node knows only that it is not the owner.
            (_, Fault::Request(error)) if error.code == Code::Conflict && self.unclaimed.is_some() => {
                Error { outcome: error.outcome, ..self.unclaimed.take().unwrap_or(error) }.into()
            }
            // The node's hint is meant for its own machine.
            (Some(Fault::Request(declined)), Fault::Request(error))
                if self.details.is_uploaded && error.code == Code::Conflict =>
            {
                Error { hint: declined.hint.or(error.hint), ..error }.into()
            }
            (_, fault) => fault,
        };
        let outcome = fault.outcome();
        // Run synchronously, however long it takes, so that it cannot be cancelled halfway.
        let stuck: Vec<String> = self
            .spooled
            .drain(..)
            .filter_map(|spooled| spooled.give_back(outcome).err())
            .map(|stuck| stuck.with_hint())
            .collect();
        match (stuck.is_empty(), fault) {
            (true, fault) => fault,
            (false, Fault::Request(error)) => error.hint(stuck.join("; ")).into(),
            (false, Fault::File(fault)) => fault.hint(stuck.join("; ")).into(),
        }
    }
}

fn other_save() -> Fault {
    Error::new(Code::Conflict, "this request id was used for another save").hint("use a new --request-id").into()
}
