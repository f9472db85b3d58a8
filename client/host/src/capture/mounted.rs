//! Takes the cuts of `--capture mount` and `--sync`, and keeps the mount for as long as the command runs.
//!
//! This process serves the mount, so it must not use the state's path meanwhile: a thread that waits for the mount would
//! outlast even SIGKILL. It reads the files below through a descriptor. Between two runs, each cut scans the directory.

mod bypasses;

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use cairn_client_agent::host::LogCut;
use cairn_client_agent::machine::{Capture, Cut, Look, Open, Print, Writer};
use cairn_client_cut::{Limit, Listing, Source, Tracker};
use cairn_client_files::tree::open_root;
use cairn_client_mount::flusher::Flusher;
use cairn_client_mount::{Fsyncs, Mount, copy_up_links};
use cairn_client_protocol::api::Error;
use cairn_client_protocol::fault::{Cause, Fault, FileFault};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::DeliveredVersion;
use cairn_client_requests::load::NewestVersion;
use cairn_client_requests::save::{SaveOptions, SaveOutcome};
use cairn_store::digest::Digest;
use cairn_store::segment::Kind;

use super::cutter::Uncut;
use super::series::Series;
use super::staged::{Content, Staged};
use super::{StateReader, blocking, lock};
use crate::sync_habit::Totals;
use bypasses::Bypasses;

/// Interval of the audits, and the number of entries that each checks. They take about a millisecond.
const AUDIT_INTERVAL: Duration = Duration::from_secs(1);
const AUDITED_MAX: usize = 512;

/// A state whose command runs on a mount.
pub(crate) struct MountedState {
    reader: Arc<StateReader>,
    tracker: Arc<Tracker>,
    /// `None` without `--sync`.
    pub(crate) fsyncs: Option<Arc<Fsyncs>>,
    /// `None` between two runs. It changes only while `cuts` is locked.
    mount: Mutex<Option<Arc<Mount>>>,
    /// The directory below the mount, for as long as the path must not be used.
    below: Mutex<Option<Arc<File>>>,
    /// Locked before the reader's series.
    cuts: Mutex<Cuts>,
    flusher: Mutex<Flusher>,
    bypasses: Bypasses,
    /// Whether the last save has failed. The command is not slowed for a cluster that does not reply.
    has_failed: AtomicBool,
    /// Whether an unmount is waiting for `cuts`.
    is_closing: AtomicBool,
}

#[derive(Default)]
struct Cuts {
    listing: Option<Listing>,
    /// The cut of the last pause, until it is staged.
    taken: Option<Staged>,
    /// Whether the next cut must be compared with the newest version, because a bypass may have gone unnoticed.
    needs_comparison: bool,
}

/// A save for which the command may be slowed, until this is dropped.
struct Saving<'a>(&'a Tracker);

impl Drop for Saving<'_> {
    fn drop(&mut self) {
        self.0.set_saving(false);
    }
}

impl MountedState {
    pub(crate) fn new(reader: &Arc<StateReader>) -> Self {
        Self {
            reader: Arc::clone(reader),
            tracker: Arc::default(),
            fsyncs: (reader.setup.capture == Capture::Sync).then(Arc::default),
            mount: Mutex::default(),
            below: Mutex::default(),
            cuts: Mutex::default(),
            flusher: Mutex::default(),
            bypasses: Bypasses::default(),
            has_failed: AtomicBool::default(),
            is_closing: AtomicBool::default(),
        }
    }

    /// Returns the mount, if the command is running.
    pub(crate) fn active(&self) -> Option<Arc<Mount>> {
        lock(&self.mount).clone()
    }

    /// Returns the directory below the mount, if the command is running.
    pub(crate) fn below(&self) -> Option<Arc<File>> {
        lock(&self.below).clone()
    }

    /// Returns a file that another process has changed or holds open for writing below the mount, relative to the state.
    pub(crate) fn bypass(&self) -> Option<String> {
        self.bypasses.recent()
    }

    /// Returns the sum of the numbers of changes and fsyncs.
    pub(crate) fn operations(&self) -> u64 {
        self.tracker.change_count() + self.fsyncs.as_ref().map_or(0, |fsyncs| fsyncs.ticket())
    }

    /// Returns the numbers of the command's operations. `None` without `--sync`.
    pub(crate) fn totals(&self) -> Option<Totals> {
        let fsyncs = self.fsyncs.as_ref()?.ticket();
        Some(Totals { changes: self.tracker.change_count(), updates: self.tracker.update_count(), fsyncs })
    }

    /// Mounts the file system. `loaded` is the image from which the unchanged state was loaded, if it was.
    pub(crate) async fn mount(
        self: &Arc<Self>,
        node: &Client,
        loaded: Option<DeliveredVersion>,
    ) -> Result<(), Fault> {
        self.check_level(node).await?;
        if loaded.is_some() {
            self.bypasses.clear();
        }
        let state = Arc::clone(self);
        let mounted = blocking(move |_| {
            let path = state.reader.setup.state.path();
            copy_up_links(path, state.reader.setup.state.selection())
                .map_err(|error| FileFault::new("mount", path, &error))?;
            let mut cuts = lock(&state.cuts);
            let listing = state.listing(&mut cuts)?;
            let watch = listing.watch();
            drop(state.tracker.freeze(listing)?);
            if let Some(series) = loaded.and_then(|loaded| Series::of_loaded(&loaded, listing)) {
                *lock(&state.reader.history().series) = series;
            }
            let reader = Arc::clone(&state.reader);
            let on_write_error = Arc::new(move |file: &Path, error: &io::Error| {
                if reader.setup.state.selection().includes_file(file) {
                    reader.setup.damage.report(error);
                }
            });
            *lock(&state.below) = Some(Arc::new(state.open()?));
            let mount = Mount::new(
                path,
                state.open()?,
                Arc::clone(&state.tracker),
                watch,
                state.fsyncs.clone(),
                on_write_error,
                state.reader.setup.size_limit.clone(),
            );
            let mount = mount.inspect_err(|_| *lock(&state.below) = None)?;
            *lock(&state.mount) = Some(Arc::new(mount));
            Ok(())
        });
        mounted.await?
    }

    /// Removes the mount. Returns whether there was one.
    pub(crate) async fn unmount(self: &Arc<Self>) -> bool {
        let (state, Some(mount)) = (Arc::clone(self), self.active()) else { return false };
        let unmounted = blocking(move |_| {
            // A copy in progress must end first: nothing would preserve its bytes afterwards.
            state.is_closing.store(true, Ordering::Relaxed);
            let mut cuts = lock(&state.cuts);
            state.is_closing.store(false, Ordering::Relaxed);
            mount.close();
            *lock(&state.mount) = None;
            *lock(&state.below) = None;
            state.discard_cut(&mut cuts);
            // The recorded changes must not excuse later ones. Without a listing, all files count as changed.
            cuts.listing.take_if(|listing| state.tracker.freeze(listing).is_err());
            cuts.needs_comparison |=
                cuts.listing.as_ref().is_some_and(|listing| state.bypasses.may_be_missed(listing));
            cuts.listing.iter_mut().for_each(Listing::unwatch);
        });
        unmounted.await.is_ok()
    }

    /// Looks at the state of the running command.
    pub(crate) async fn look(self: &Arc<Self>) -> Look {
        let state = Arc::clone(self);
        let flushed = blocking(move |_| {
            state.audit_if_unwatched();
            state.flush().inspect_err(|fault| state.reader.warn(&[fault.to_string()]))
        });
        let sure = matches!(flushed.await, Ok(Ok(())));
        Look::new(Print { file: 0, content: self.tracker.change_count(), sure }, Writer::Open)
    }

    /// Audits all entries if only that can find a bypass.
    fn audit_if_unwatched(&self) {
        let failure = || Some(Cause(lock(&self.cuts).listing.as_ref()?.watch_failure()?).to_string());
        let Some(cause) = failure() else { return };
        self.reader.warn(&[format!(
            "cannot watch the files below the mount (fanotify: {cause}): checking all their times before each save"
        )]);
        self.audit(usize::MAX);
    }

    /// Audits the files below the mount, whatever the interval of the saves is.
    pub(crate) async fn keep_auditing(self: &Arc<Self>) -> ! {
        loop {
            tokio::time::sleep(AUDIT_INTERVAL).await;
            let state = Arc::clone(self);
            let _ = blocking(move |_| state.audit(AUDITED_MAX)).await;
        }
    }

    fn audit(&self, count: usize) {
        let mut cuts = lock(&self.cuts);
        let Some((mount, listing)) = self.active().zip(cuts.listing.as_mut()) else { return };
        if let Err(error) = self.tracker.audit(listing, count, |inode| mount.has_writer(inode)) {
            self.reader.setup.damage.report(&error);
        }
        if listing.suspects_bypass() {
            // The next cut repeats a failed update, and reports its error.
            drop(self.tracker.freeze(listing));
        }
        self.bypasses.handle(&self.reader, &mount, listing);
    }

    /// Takes a cut during a pause. Without a pause, the cut is left to [`MountedState::stage`].
    pub(crate) async fn cut(
        self: &Arc<Self>,
        pause: bool,
        newest: impl Future<Output = Option<NewestVersion>> + Send + 'static,
    ) -> (Cut, Duration) {
        if !pause {
            return (Cut::Taken(if self.active().is_some() { Open::Files } else { Open::Nothing }), Duration::ZERO);
        }
        let state = Arc::clone(self);
        let cut = blocking(move |is_cancelled| {
            let mut paused = Duration::ZERO;
            let found = state.find_parent(&mut lock(&state.cuts), newest, is_cancelled).map_err(Uncut::from);
            let taken = found.and_then(|()| state.cut_paused(&mut paused));
            (taken.map_or_else(Cut::from, |()| Cut::Taken(Open::Files)), paused)
        });
        cut.await.unwrap_or_else(|fault| (Cut::Dropped(fault.to_string()), Duration::ZERO))
    }

    fn cut_paused(&self, paused: &mut Duration) -> Result<(), Uncut> {
        let (setup, pauser) = (&self.reader.setup, self.reader.pauser.get().ok_or(Uncut::Interrupted)?);
        let cut = |_: &[_]| {
            self.flush()?;
            let mut cuts = lock(&self.cuts);
            // If the command has ended, its last save may have begun.
            self.active().ok_or(Uncut::Interrupted)?;
            cuts.taken = Some(self.take_cut(&mut cuts)?);
            Ok(())
        };
        let (taken, length) = setup.paused.count(setup.pause_max, || pauser.pause(setup.pause_max, cut));
        *paused = length;
        taken.map_err(|end| Uncut::of_pause(end, setup)).inspect_err(|_| self.discard_cut(&mut lock(&self.cuts)))?
    }

    /// Stages the cut of the last pause, or else takes one now.
    pub(crate) async fn stage(
        self: &Arc<Self>,
        node: &Client,
        newest: impl Future<Output = Option<NewestVersion>> + Send + 'static,
    ) -> Result<Staged, Fault> {
        self.check_level(node).await?;
        let (state, _saving) = (Arc::clone(self), self.begin_save());
        let staged = blocking(move |is_cancelled| {
            state.audit_if_unwatched();
            let mut cuts = lock(&state.cuts);
            let staged = match cuts.taken.take() {
                Some(staged) => staged,
                None => {
                    state.find_parent(&mut cuts, newest, is_cancelled).and_then(|()| state.take_cut(&mut cuts))?
                }
            };
            state.finish_cut(&mut cuts, staged, is_cancelled)
        });
        staged.await?
    }

    /// Takes a cut for a commit log, as the driver's trait `LogCuts` describes. Blocks.
    pub(super) fn cut_for_log(&self, parent: Digest, is_cancelled: &Limit<'_>) -> Result<Option<LogCut<u64>>, Fault> {
        let _saving = self.begin_save();
        self.audit_if_unwatched();
        let mut cuts = lock(&self.cuts);
        if is_cancelled() || cuts.needs_comparison || !lock(&self.reader.history().series).has_parent(parent) {
            return Ok(None);
        }
        let staged = self.take_cut(&mut cuts).and_then(|staged| self.finish_cut(&mut cuts, staged, is_cancelled));
        drop(cuts);
        self.reader.setup.damage.check()?;
        let Staged { content, size, parent: named, is_unchanged, number, .. } = staged?;
        let Some(id) = number.filter(|_| named == Some(parent)) else { return Ok(None) };
        Ok(content.into_record().map(|file| LogCut { id, size, patch_file: (!is_unchanged).then_some(file) }))
    }

    /// Records that the log has confirmed the cut with this number. Blocks.
    pub(super) fn set_appended(&self, number: u64, parent: Digest) {
        let history = self.reader.history();
        let mut series = lock(&history.series);
        // The driver may have abandoned the append, and closed the log.
        if series.has_parent(parent) {
            series.record(Some(number), &Ok(parent));
        }
    }

    /// Completes the content of a cut, and checks that the disk has lost none of its bytes.
    fn finish_cut(&self, cuts: &mut Cuts, staged: Staged, is_cancelled: &Limit<'_>) -> Result<Staged, Fault> {
        if matches!(staged.content, Content::Spooled(_)) {
            let copied = self.tracker.finish_copy(&|| self.must_stop(is_cancelled));
            copied.map_err(|error| FileFault::new("copy", self.reader.setup.state.path(), &error))?;
        }
        let is_volatile = self.fsyncs.is_some() && self.active().is_some();
        if let Some(listing) = cuts.listing.as_mut() {
            let checked = if is_volatile { listing.check_writes() } else { listing.sync() };
            checked.map_err(|error| self.reader.setup.damage.report(&error))?;
        }
        self.reader.warn(&staged.warnings);
        Ok(staged)
    }

    pub(crate) async fn save(&self, client: &Client, options: SaveOptions<Staged>) -> Result<SaveOutcome, Fault> {
        let _saving = self.begin_save();
        let saved = self.reader.save(client, options).await;
        self.has_failed.store(saved.is_err(), Ordering::Relaxed);
        saved
    }

    fn begin_save(&self) -> Saving<'_> {
        self.tracker.set_saving(!self.has_failed.load(Ordering::Relaxed));
        Saving(&self.tracker)
    }

    async fn check_level(&self, node: &Client) -> Result<(), Error> {
        if self.reader.takes_patches(node).await {
            return Ok(());
        }
        Err(Error::unavailable("a mount needs a cluster that stores patches, and the node has not confirmed that")
            .hint("upgrade all nodes, and run `cairn cluster upgrade`"))
    }

    fn find_parent(
        &self,
        cuts: &mut Cuts,
        newest: impl Future<Output = Option<NewestVersion>>,
        is_cancelled: &Limit<'_>,
    ) -> Result<(), Fault> {
        let history = self.reader.history();
        let mut series = lock(&history.series);
        if std::mem::take(&mut cuts.needs_comparison) {
            series.verify_next();
        }
        series.find_parent(&self.tracker, self.listing(cuts)?, newest, &|| self.must_stop(is_cancelled))
    }

    fn must_stop(&self, is_cancelled: &Limit<'_>) -> bool {
        is_cancelled() || self.is_closing.load(Ordering::Relaxed)
    }

    fn take_cut(&self, cuts: &mut Cuts) -> Result<Staged, Fault> {
        self.discard_cut(cuts);
        let listing = self.listing(cuts)?;
        let staged = lock(&self.reader.history().series).cut(&self.tracker, listing, &self.reader.setup.spool)?;
        if let Some(mount) = self.active() {
            self.bypasses.handle(&self.reader, &mount, listing);
        }
        Ok(staged)
    }

    fn discard_cut(&self, cuts: &mut Cuts) {
        cuts.taken = None;
        self.tracker.cancel_copy();
    }

    /// Makes the kernel write the pages that the command has changed through memory maps.
    fn flush(&self) -> Result<(), Fault> {
        let root = self.reader.setup.state.path();
        let mappable = self.active().map(|mount| mount.mappable()).unwrap_or_default();
        let files: Vec<PathBuf> = {
            let mut cuts = lock(&self.cuts);
            let listing = self.listing(&mut cuts)?;
            drop(self.tracker.freeze(listing)?);
            mappable.into_iter().filter_map(|file| Some(root.join(listing.path_of(file)?))).collect()
        };
        Ok(lock(&self.flusher).flush(&files).map_err(|error| FileFault::new("flush the files in", root, &error))?)
    }

    /// Returns the listing. Without a mount, its next update scans the directory.
    fn listing<'a>(&self, cuts: &'a mut Cuts) -> Result<&'a mut Listing, FileFault> {
        let state = &self.reader.setup.state;
        let source = || Source { path: state.path().into(), kind: Kind::Tree, selection: state.selection().clone() };
        let mut listing = match cuts.listing.take() {
            Some(listing) => listing,
            None => Listing::new(source(), self.open()?),
        };
        if self.active().is_none() {
            listing.rescan(self.open()?);
        }
        Ok(cuts.listing.insert(listing))
    }

    fn open(&self) -> Result<File, FileFault> {
        let path = self.reader.setup.state.path();
        open_root(path).map_err(|error| FileFault::new("open the directory", path, &error))
    }
}
