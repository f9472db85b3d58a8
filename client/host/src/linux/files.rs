//! The host's state path, and the mark beside it.

use std::path::PathBuf;
use std::sync::Arc;

use cairn_client_agent::host::StateFiles;
use cairn_client_agent::machine::{Mark, Print, Topic};
use cairn_client_files::blocking::blocking;
use cairn_client_files::excluded::Occasion;
use cairn_client_files::replaced;
use cairn_client_files::tree::open_root;
use cairn_client_protocol::api::Loaded;
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::load::LoadOptions;
use cairn_store::digest::Digest;
use cairn_store::segment::Kind;
use rustix::fs::{Dir, DirEntry};

use super::LinuxHost;
use crate::capture::side_file;
use crate::nested::check_replaceable;
use crate::workload::Workload;

impl<W: Workload> StateFiles for LinuxHost<'_, W> {
    fn kind(&self) -> Option<Kind> {
        self.state.kind()
    }

    fn is_blank(&self) -> bool {
        self.state.is_blank()
    }

    fn is_bare(&self) -> bool {
        let is_hidden = |entry: DirEntry| entry.file_name().to_bytes().starts_with(b".");
        let Some(root) = self.method.below().or_else(|| open_root(self.state.path()).ok().map(Arc::new)) else {
            return false;
        };
        Dir::read_from(root).is_ok_and(|mut entries| entries.all(|entry| entry.is_ok_and(is_hidden)))
    }

    fn directory_id(&self) -> Option<u64> {
        self.state.directory_id()
    }

    fn check_uncovered(&self) -> Result<(), Fault> {
        Ok(self.state.check_uncovered()?)
    }

    fn size(&self) -> Option<u64> {
        self.state.size()
    }

    fn has_log(&self) -> bool {
        self.state.has_log()
    }

    async fn print(&self) -> Option<Print> {
        self.context.output.until_idle().await;
        self.state.look().await
    }

    async fn digest(&self) -> Option<Digest> {
        // A state that may change at any moment, or is not on its disk, must not be taken for a copy of a version.
        if W::OUTLIVES_AGENT || self.volatile.exists() { None } else { self.state.digest().await }
    }

    fn has_stored_hashes(&self) -> bool {
        self.context.reader.has_stored_hashes()
    }

    async fn is_as_loaded(&self) -> bool {
        self.state.is_as_loaded().await
    }

    async fn forget_delivered(&self) {
        self.context.output.forget().await;
    }

    fn read_mark(&self) -> Option<Mark> {
        if self.state.has_unreadable_mark() {
            let text = format!(
                "warning: the mark beside {} is damaged or of a newer release, so the files there count as never saved",
                self.state.path().display()
            );
            self.notes.say(Topic::Waiting, None, None, &text);
        }
        self.state.read_mark()
    }

    async fn write_mark(&self, mark: &Mark) -> Result<(), Fault> {
        Ok(self.mark.write(mark).await?)
    }

    fn put_aside(&self, is_foreign: bool) -> Result<Option<PathBuf>, Fault> {
        let path = self.state.path();
        self.workload.vacate()?;
        check_replaceable(path)?;
        let aside = match self.carrier.take_out()? {
            None if is_foreign || W::KEEPS_REPLACED => replaced::keep_aside(path)?,
            None => replaced::put_aside(path)?,
            kept => kept,
        };
        self.status.add_moved_aside(aside.clone());
        Ok(aside)
    }

    fn give_up_saved(&self) -> Result<(), Fault> {
        if !self.state.selection().exclude.is_empty() {
            self.workload.vacate()?;
            check_replaceable(self.state.path())?;
            self.status.add_moved_aside(self.carrier.take_out()?);
        }
        Ok(self.state.give_up_saved(&self.replaced)?)
    }

    fn put_logs_aside(&self) -> Result<Vec<(PathBuf, PathBuf)>, Fault> {
        let mut moved = Vec::new();
        for log in side_file::logs_of(self.state.path()) {
            moved.extend(replaced::put_aside(&log)?.map(|aside| (log, aside)));
        }
        self.status.add_moved_aside(moved.iter().map(|(_, aside)| aside.clone()));
        Ok(moved)
    }

    fn make_room(&self, size: u64) -> Result<(), Fault> {
        // A patch needs little room. If the whole version is loaded instead and does not fit, the next attempt makes room.
        Ok(replaced::make_room(self.state.path(), if self.context.output.has_version() { 0 } else { size })
            .map(drop)?)
    }

    async fn load(&self, client: &Client, options: LoadOptions) -> Result<Loaded, Fault> {
        let is_to_path = options.output.is_some();
        if is_to_path {
            self.workload.vacate()?;
            // A directory that is still as it was loaded has no other agent's lock in it.
            if !self.context.output.has_version() {
                let path = self.state.path().to_owned();
                blocking(move || check_replaceable(&path)).await??;
            }
            self.context.reader.end_series().await;
            let carrier = self.carrier.clone();
            self.status.add_moved_aside(blocking(move || carrier.take_out()).await??);
        }
        let client = client.clone().loading_as(self.owner);
        let loaded = client.load_in_place(options, &self.replaced, &self.context.output).await;
        if is_to_path {
            let carrier = self.carrier.clone();
            let occasion = if loaded.is_ok() { Occasion::Loaded } else { Occasion::NotLoaded };
            blocking(move || carrier.end_load(occasion)).await?;
        }
        loaded.inspect(|_| {
            if is_to_path {
                self.set_durable();
            }
        })
    }
}
