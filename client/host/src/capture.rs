//! Reads the state for the machine: looks at it, and takes cuts. The work runs on blocking threads.
//!
//! - `method`: the interface through which the host takes cuts, with or without a mount;
//! - `cutter`: takes cuts; `series`: writes them into the spool; `history`: the two together;
//! - `hash_file`: keeps the hashes of the last cut for the next start; `side_file`: finds a file of the state that is not saved;
//! - `mounted`: takes the cuts of `--capture mount` and `--sync` instead; `staged`: a version that is ready to be saved;
//! - `log_thread`: takes those of a commit log, and sends them; `lasting_writer`: finds a process that would fail a move;
//! - `copy`: copies the state into the spool without a cut; `sqlite`: snapshots of databases for such a copy.

pub(crate) mod copy;
pub(crate) mod cutter;
mod hash_file;
mod history;
mod lasting_writer;
pub(crate) mod log_thread;
pub(crate) mod method;
mod mounted;
mod series;
pub(crate) mod side_file;
pub(crate) mod sqlite;
pub(crate) mod staged;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_agent::host::Fingerprint;
use cairn_client_agent::machine::{Capture, Cut, Look, OtherWriter, Writer};
use cairn_client_cut::{self as cut, Handles, Limit, MountWriters, Recheck, Survey, find_writer};
use cairn_client_files::tree::image::Index;
use cairn_client_guard::pauser::{CurrentPauser, Pauser};
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::lease::Moment;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::DeliveredVersion;
use cairn_client_requests::load::NewestVersion;
use cairn_client_requests::save::{InMemory, SaveOptions, SaveOutcome, Source};
use cairn_store::digest::Digest;
use cairn_store::segment::Kind;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::state::UNREADABLE;
use cutter::{CaptureSetup, CutRequest, Cutter};
use history::CutHistory;
use series::Series;
use side_file::SideFiles;
use staged::{Content, Staged};

/// Interval at which the mirror of a state that seems unchanged gets the chance to audit it.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
/// Largest directory whose first version is a tar stream, in bytes. The first image after a tar stream is sent whole.
const FIRST_TAR_BYTES_MAX: u64 = 64 << 20;
/// Longest time for which an exit waits for the hashes to be stored.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of different warnings about the state that are logged.
const WARNINGS_MAX: usize = 64;

/// The agent's knowledge of the files of its state.
#[derive(Debug)]
pub(crate) struct StateReader {
    setup: CaptureSetup,
    pauser: CurrentPauser,
    known: Mutex<KnownFiles>,
    history: Mutex<Arc<CutHistory>>,
    /// The encoded hashes of the last ownership's final cut, until the files are used again.
    final_hashes: Mutex<Option<JoinHandle<Option<Vec<u8>>>>>,
    /// Whether the cluster is known to store patches and images.
    takes_patches: AtomicBool,
    side_files: Mutex<SideFiles>,
    /// The warnings that have been logged.
    warned: Mutex<BTreeSet<String>>,
}

#[derive(Debug, Default)]
struct KnownFiles {
    /// The files of the newest version. It is empty if they are unknown.
    newest: Arc<Survey>,
    /// The files of the save in progress.
    inspected: Arc<Survey>,
    /// The time of that save's inspection, since 1970.
    inspected_at: Duration,
    /// The same for the last save that has succeeded, and has therefore synced the state.
    synced_at: Duration,
    /// The processes under which the last mount was closed.
    mount_writers: MountWriters,
    /// The first start of the command, since boot.
    launched: Option<Duration>,
    /// Whether the command was seen to write the state itself, so that it is no mere client of the program.
    is_own_writer: bool,
    /// Whether the last stop has left the hashes of the files, and no command or load has followed.
    has_stored_hashes: bool,
    /// Whether no command has run during the last cut or since.
    is_cut_final: bool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `work` on a blocking thread. Its argument reports whether the future has been dropped.
async fn blocking<T: Send + 'static>(work: impl FnOnce(&Limit<'_>) -> T + Send + 'static) -> Result<T, Fault> {
    let cancelled = CancellationToken::new();
    let _cancel = cancelled.clone().drop_guard();
    let done = tokio::task::spawn_blocking(move || work(&|| cancelled.is_cancelled())).await;
    done.map_err(|error| FileFault::other(format!("cannot read the state: {error}")).into())
}

impl StateReader {
    pub(super) fn new(setup: CaptureSetup) -> Self {
        Self {
            setup,
            pauser: CurrentPauser::default(),
            known: Mutex::default(),
            history: Mutex::default(),
            final_hashes: Mutex::default(),
            takes_patches: AtomicBool::default(),
            side_files: Mutex::default(),
            warned: Mutex::default(),
        }
    }

    fn history(&self) -> Arc<CutHistory> {
        Arc::clone(&lock(&self.history))
    }

    /// Returns the place for the means to pause the running command.
    pub(super) fn pauser(&self) -> CurrentPauser {
        self.pauser.clone()
    }

    /// Returns whether the state is a directory, and [`StateReader::inherit`] has not been called for its series.
    pub(super) fn seeks_layout(&self) -> bool {
        self.setup.state.kind() == Some(Kind::Tree)
            && self.history().series.try_lock().is_ok_and(|series| !series.has_inherited)
    }

    /// Continues the layout of the newest version, if that is an image with this index.
    pub(super) async fn inherit(self: &Arc<Self>, index: Option<Index>) {
        self.with_series(move |series| series.inherit(index.as_ref())).await;
    }

    /// Returns whether the state is large, and a command that will need pauses is about to start on it.
    ///
    /// Another command may close its files, and its users may then rely on tar streams in global storage.
    pub(super) async fn expects_large_cuts(&self) -> bool {
        let CaptureSetup { state, capture, has_command, is_server, has_snapshot, .. } = &self.setup;
        let expects_pauses = *capture == Capture::Pause || (*capture == Capture::Auto && *is_server);
        let may_cut = *has_command && !has_snapshot && expects_pauses;
        let Some(source) = state.source().filter(|_| may_cut && lock(&self.known).launched.is_none()) else {
            return false;
        };
        blocking(move |_| source.data_above(FIRST_TAR_BYTES_MAX).is_some()).await.unwrap_or(false)
    }

    /// Lets the next version of a directory be an image.
    pub(super) async fn begin_series(self: &Arc<Self>) {
        self.with_series(Series::begin).await;
    }

    /// Records the version from which the state was loaded.
    pub(super) async fn set_loaded(&self, loaded: DeliveredVersion) {
        let (history, Some(source)) = (self.history(), self.setup.state.source()) else { return };
        // Without this knowledge, the first cut reads the newest version.
        let _ = blocking(move |_| lock(&history.series).set_loaded(&source, loaded)).await;
    }

    /// Takes the hashes that the last agent has stored. No page may have been hashed yet.
    pub(super) async fn take_stored_hashes(self: &Arc<Self>) {
        let state = self.setup.state.clone();
        let taken = blocking(move |_| hash_file::take(&state).zip(state.kind())).await;
        let has_mirror = matches!(self.setup.capture, Capture::Auto | Capture::Pause) && !self.setup.has_snapshot;
        if let Some((stored, kind)) = taken.ok().flatten().filter(|_| has_mirror) {
            lock(&self.known).has_stored_hashes = true;
            self.with_series(move |series| series.set_stored(kind, stored)).await;
        }
    }

    /// Returns whether the first cut can find the changes since the last stop without reading the files.
    pub(super) fn has_stored_hashes(&self) -> bool {
        lock(&self.known).has_stored_hashes
    }

    /// Records that the next cut does not follow the last one that was saved.
    pub(super) async fn end_series(self: &Arc<Self>) {
        lock(&self.known).has_stored_hashes = false;
        lock(&self.final_hashes).take();
        self.with_series(|series| *series = Series::default()).await;
    }

    /// Changes the series, once a cut that is being staged has noticed that it is no longer needed.
    async fn with_series(self: &Arc<Self>, change: impl FnOnce(&mut Series) + Send + 'static) {
        let history = self.history();
        if let Ok(mut series) = history.series.try_lock() {
            return change(&mut series);
        }
        // A change that is lost costs one failed save: the node refuses a patch of another version than the newest.
        let _ = blocking(move |_| change(&mut lock(&history.series))).await;
    }

    /// Records the files from which a command starts as those of the newest version. If that is a cut, it is unknown
    /// which of them were open.
    pub(super) async fn begin_run(&self, has_closed_version: bool) {
        let source =
            (has_closed_version && self.setup.capture == Capture::Auto).then(|| self.setup.state.source()).flatten();
        let handles = Handles::of(&[]);
        lock(&self.final_hashes).take();
        let earlier = {
            let mut known = lock(&self.known);
            known.launched.get_or_insert(Moment::now().since_boot());
            (known.has_stored_hashes, known.is_cut_final) = (false, false);
            // The command has not mapped any file yet.
            known.synced_at = handles.at;
            Arc::clone(&known.inspected)
        };
        let surveyed = blocking(move |_| source.map(|source| earlier.again(&source, &handles, false).closed())).await;
        lock(&self.known).newest = Arc::new(surveyed.ok().flatten().unwrap_or_default());
    }

    /// Records that the files of the last inspection or cut are now those of the newest version.
    pub(super) fn set_saved(&self, are_in_use: bool) {
        let mut known = lock(&self.known);
        known.synced_at = known.inspected_at;
        if are_in_use || known.inspected.writer() != Writer::Open {
            known.newest = Arc::clone(&known.inspected);
        }
    }

    /// Lets the next cut begin with a new mirror. The old one is deleted once no cut in progress uses it.
    pub(super) fn forget_cuts(&self) {
        let history = std::mem::take(&mut *lock(&self.history));
        tokio::task::spawn_blocking(move || drop(history));
    }

    /// Works like [`StateReader::forget_cuts`]. If the command has ended and its files are saved, keeps their hashes.
    pub(super) fn end_ownership(&self) {
        let history = std::mem::take(&mut *lock(&self.history));
        let is_final = std::mem::take(&mut lock(&self.known).is_cut_final) && self.setup.damage.check().is_ok();
        let encode = move || is_final.then(|| history.encode_hashes()).flatten();
        *lock(&self.final_hashes) = Some(tokio::task::spawn_blocking(encode));
    }

    /// Stores those hashes for the next agent. Only an agent that exits may do so, because a crash must leave none.
    pub(super) async fn store_hashes(&self) {
        let (Some(encoded), state) = (lock(&self.final_hashes).take(), self.setup.state.clone()) else { return };
        let store = async {
            let bytes = encoded.await.ok()??;
            blocking(move |_| hash_file::write(&state, &bytes)).await.ok()
        };
        // Without them, the next start only takes longer.
        let _ = timeout(STORE_TIMEOUT, store).await;
    }

    /// Frees the mirror's space after a save, in the background.
    pub(super) fn release_saved(&self) {
        let history = self.history();
        tokio::task::spawn_blocking(move || history.release());
    }

    /// Looks at the state. With `is_for_save`, a save may follow. Returns `None` if there is no state.
    pub(super) async fn look(self: &Arc<Self>, is_for_save: bool) -> Option<Look> {
        if self.setup.state.is_blank() {
            return None;
        }
        let reader = Arc::clone(self);
        blocking(move |_| reader.survey(is_for_save)).await.unwrap_or(Some(Look::new(UNREADABLE, Writer::Unknown)))
    }

    fn survey(&self, is_for_save: bool) -> Option<Look> {
        let pauser = self.pauser.get();
        let handles = Handles::of(&pauser.as_deref().map(Pauser::processes).unwrap_or_default());
        let is_begun = self.history().series.try_lock().ok().is_none_or(|series| series.is_begun());
        let prefers_cut = self.setup.capture != Capture::Closed && is_begun;
        let earlier = Arc::clone(&lock(&self.known).inspected);
        let mut recheck = prefers_cut.then(|| Recheck::new(&earlier));
        let mut print =
            self.setup.state.print(&mut |path, file| recheck.iter_mut().for_each(|it| it.add(path, file)))?;
        let Some(source) = self.setup.state.source() else { return Some(Look::new(print, Writer::Unknown)) };
        let rechecked = recheck.filter(|_| print != UNREADABLE).and_then(|recheck| recheck.finish(&source, &handles));
        let survey = rechecked.unwrap_or_else(|| earlier.again(&source, &handles, prefers_cut));
        if self.setup.capture != Capture::Closed {
            let is_audit_due =
                |cutter: MutexGuard<'_, Cutter>| cutter.read_at.is_some_and(|at| at.elapsed() >= AUDIT_INTERVAL);
            let is_open = survey.writer() == Writer::Open || survey.has_database();
            print.sure &= !(is_open && self.history().cutter.try_lock().is_ok_and(is_audit_due));
        }
        let mut side_file = None;
        if source.kind == Kind::File && !self.setup.has_snapshot {
            let written = self.setup.has_command.then(|| handles.data_files());
            side_file =
                lock(&self.side_files).find(&source.path, survey.has_database(), written.as_ref(), is_for_save);
        }
        if let Some((file, folder)) = side_file.as_ref().zip(source.path.parent()) {
            let (file, folder) = (file.display(), folder.display());
            self.warn(&[format!(
                "{file} belongs to the state and is not saved: name the directory, with --state {folder}/"
            )]);
        }
        let mut known = lock(&self.known);
        known.is_own_writer |= survey.is_written_by(&handles);
        print.sure &= survey.is_settled(handles.at, known.synced_at);
        let look = Look {
            sound: survey.has_only_databases(),
            open: survey.open(&known.newest),
            has_database: survey.has_database(),
            has_side_file: side_file.is_some(),
            // The mirror finds out that nothing has changed without writing a copy.
            prefers_cut: prefers_cut || survey.may_hide_changes(),
            ..Look::new(print, survey.writer())
        };
        if is_for_save {
            known.inspected_at = handles.at;
            known.inspected = Arc::new(survey);
        }
        Some(look)
    }

    /// Records the processes that still write through the mount, which is about to be closed.
    pub(super) async fn note_mount_writers(&self) {
        let path = self.setup.state.path().to_owned();
        let found = blocking(move |_| MountWriters::at(&path)).await;
        lock(&self.known).mount_writers = found.unwrap_or_default();
    }

    /// Searches for a process that writes the state although the command has ended.
    pub(super) async fn find_writer(&self, quiet: Duration, since_save: bool) -> Option<OtherWriter> {
        let source = self.setup.state.source().filter(|_| !self.setup.state.is_blank())?;
        let (saved, on_mount, launched) = {
            let known = lock(&self.known);
            (
                since_save.then(|| Arc::clone(&known.inspected)),
                known.mount_writers.clone(),
                known.launched.filter(|_| !known.is_own_writer),
            )
        };
        let found = blocking(move |_| {
            find_writer(&source, saved.as_deref(), quiet, launched).or_else(|| on_mount.find(&source.path))
        });
        found.await.unwrap_or_else(|fault| {
            Some(OtherWriter { description: fault.to_string(), is_idle: false, may_be_program: true })
        })
    }

    /// Takes a cut.
    pub(super) async fn cut(self: &Arc<Self>, pause: bool) -> (Cut, Duration) {
        let reader = Arc::clone(self);
        let cut = blocking(move |is_cancelled| {
            let (pauser, mut paused) = (reader.pauser.get(), Duration::ZERO);
            let inspected = &Arc::clone(&lock(&reader.known).inspected);
            let loaded = lock(&reader.history().series).loaded.clone();
            let request = CutRequest {
                setup: &reader.setup,
                pauser: pauser.as_deref(),
                pause,
                inspected,
                loaded,
                is_cancelled,
            };
            let taken = lock(&reader.history().cutter).cut(&request, &mut paused);
            let cut = match taken {
                Ok(_) if is_cancelled() => Cut::Interrupted,
                Ok(survey) => {
                    let mut known = lock(&reader.known);
                    known.is_cut_final = !reader.setup.may_be_running(pauser.as_deref());
                    known.inspected = Arc::new(survey);
                    Cut::Taken(known.inspected.open(&known.newest))
                }
                Err(uncut) => uncut.into(),
            };
            (cut, paused)
        });
        cut.await.unwrap_or_else(|fault| (Cut::Dropped(fault.to_string()), Duration::ZERO))
    }

    /// Returns the fingerprint of the cut that was just taken.
    pub(super) fn last_cut(&self) -> Option<Fingerprint> {
        self.history().cutter.try_lock().ok()?.last()
    }

    /// Writes the cut that was just taken into the spool of the `node`, and makes the state at the path at least as
    /// durable. `newest` is polled only if the cut must be compared with the newest version.
    pub(super) async fn stage_cut(
        self: &Arc<Self>,
        node: &Client,
        newest: impl Future<Output = Option<NewestVersion>> + Send + 'static,
    ) -> Result<Staged, Fault> {
        let takes_patches = self.takes_patches(node).await;
        let reader = Arc::clone(self);
        let staged =
            blocking(move |is_cancelled| reader.history().stage(&reader.setup, takes_patches, newest, is_cancelled));
        staged.await?.inspect(|staged| self.warn(&staged.warnings))
    }

    async fn takes_patches(&self, node: &Client) -> bool {
        let takes_patches = self.takes_patches.load(Ordering::Relaxed) || node.takes_patches().await;
        self.takes_patches.store(takes_patches, Ordering::Relaxed);
        takes_patches
    }

    /// Saves a staged state, and records whether the next cut can be a patch of it.
    pub(super) async fn save(
        self: &Arc<Self>,
        client: &Client,
        options: SaveOptions<Staged>,
    ) -> Result<SaveOutcome, Fault> {
        let (options, Staged { content, kind, parent, number, .. }) = options.with_source(());
        // A whole version before the first start would leave the program too little room.
        let is_first = parent.is_none() && lock(&self.known).launched.is_none();
        let may_use_reserve = !is_first && !self.setup.may_be_running(self.pauser.get().as_deref());
        let options = SaveOptions { parent, may_use_reserve, ..options };
        let saved = match content {
            Content::Spooled(file) => {
                let upload = options.upload || self.setup.spool.needs_upload(file.path());
                let options = SaveOptions { upload, ..options };
                client.save_version(options.map_source(|()| Source::Spooled(file.private()))).await
            }
            Content::Memory(bytes) => {
                client.save_from_memory(options.map_source(|()| InMemory { kind, bytes, spool_file: None })).await
            }
        };
        let result = saved.as_ref().map(|outcome| outcome.saved.digest).map_err(Fault::clone);
        self.with_series(move |series| series.record(number, &result)).await;
        saved.inspect(|outcome| self.warn(&outcome.warnings))
    }

    /// Records the last version of a commit log.
    pub(super) async fn set_folded(self: &Arc<Self>, head: Option<Digest>) {
        self.with_series(move |series| series.set_folded(head)).await;
    }

    /// Copies the state into the spool.
    pub(super) async fn stage_copy(&self, may_be_open: bool) -> Result<Staged, Fault> {
        self.copy(self.setup.state.path(), may_be_open).await.inspect(|staged| self.warn(&staged.warnings))
    }

    async fn copy(&self, path: &Path, may_be_open: bool) -> Result<Staged, Fault> {
        let (area, selection) = (Arc::clone(&self.setup.spool), self.setup.state.selection());
        let kind = if path.is_dir() { Kind::Tree } else { Kind::File };
        let source = cut::Source { path: path.into(), kind, selection: selection.clone() };
        let spool = blocking(move |_| area.for_copies(1, &source).clone()).await?;
        let reserve = self.setup.reserve_in(spool.dir(), self.pauser.get().as_deref());
        copy::stage(&spool, reserve, path, selection, may_be_open).await
    }

    /// Copies the output of the snapshot command into the spool. Also returns whether it is empty.
    pub(super) async fn stage_snapshot(&self, snapshot: &Path) -> Result<(Staged, bool), Fault> {
        let staged = self.copy(snapshot, true).await?.with_attributes_of(self.setup.state.path()).await?;
        self.warn(&staged.warnings);
        let is_empty = staged.size == 0 || fs::read_dir(snapshot).is_ok_and(|mut entries| entries.next().is_none());
        Ok((staged, is_empty))
    }

    /// Logs each warning once, however often the state is saved.
    fn warn(&self, warnings: &[String]) {
        let mut warned = lock(&self.warned);
        for warning in warnings {
            if warned.len() < WARNINGS_MAX && warned.insert(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }
    }
}
