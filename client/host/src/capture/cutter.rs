//! Takes cuts of the state. All of it blocks.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use cairn_client_agent::host::Fingerprint;
use cairn_client_agent::machine::{Capture, Cut};
use cairn_client_cut::{Dropped, Handles, Limit, LoadedPages, Mirror, Source, Survey};
use cairn_client_files::room::Reserve;
use cairn_client_guard::messages::PauseEnd;
use cairn_client_guard::pauser::{PausedTime, Pauser};
use cairn_client_mount::SizeLimit;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::fault::{Cause, Fault, FileFault};

use crate::damage::Damage;
use crate::staging::StagingArea;
use crate::state::StatePath;

/// Reading ahead is repeated while it copies more than this many bytes, for at most this many rounds.
const AHEAD_BYTES_MAX: u64 = 64 << 20;
const AHEAD_ROUNDS_MAX: u32 = 3;
/// Number of copies of the state that the directory of a mirror should have room for: a full mirror, and a whole version.
const MIRROR_COPIES: u64 = 2;
/// Attempts to find a database without a journal between two writes, and the delays between them.
const UNJOURNALED_TRIES: u32 = 32;
const UNJOURNALED_BACKOFF: Backoff = Backoff::doubling(Duration::from_millis(1), Duration::from_millis(20));

/// The settings for reading one agent's state.
#[derive(Debug)]
pub(crate) struct CaptureSetup {
    pub(crate) state: StatePath,
    pub(crate) damage: Damage,
    pub(crate) spool: Arc<StagingArea>,
    pub(crate) capture: Capture,
    /// Longest pause of the command.
    pub(crate) pause_max: Duration,
    pub(crate) paused: Arc<PausedTime>,
    /// Whether the agent runs the application itself.
    pub(crate) has_command: bool,
    /// Whether the application is expected to keep its files open.
    pub(crate) is_server: bool,
    /// Whether a directory is always saved as an image.
    pub(crate) needs_images: bool,
    /// Whether a command writes the snapshots.
    pub(crate) has_snapshot: bool,
    pub(crate) size_limit: Option<SizeLimit>,
}

impl CaptureSetup {
    /// Returns whether the application may be running, given the current means to pause it.
    pub(crate) fn may_be_running(&self, pauser: Option<&Pauser>) -> bool {
        !self.has_command || pauser.is_some()
    }

    /// Returns the reserve that a copy in `dir` must leave now.
    pub(crate) fn reserve_in(&self, dir: &Path, pauser: Option<&Pauser>) -> Reserve {
        if self.may_be_running(pauser) { Reserve::of(dir, self.state.path()) } else { Reserve::Usable }
    }
}

/// The cuts of one ownership.
#[derive(Debug, Default)]
pub(crate) struct Cutter {
    mirror: Option<Mirror>,
    /// The directory that holds the mirror.
    pub(crate) dir: PathBuf,
    /// Whether the spool could not be used when the mirror was created.
    was_spool_lost: bool,
    /// The last cut. It is in the mirror until the next one is begun.
    last: Option<Fingerprint>,
    /// Whether no scan has followed the last cut that was staged.
    pub(crate) is_staged: bool,
    /// The time at which the state was last read.
    pub(crate) read_at: Option<Instant>,
    /// Whether a cut has needed a pause.
    pub(crate) has_paused: bool,
}

/// The reason why there is no cut.
#[derive(Debug)]
pub(crate) enum Uncut {
    Dropped(String),
    /// The command is stopping, or the cut is no longer needed.
    Interrupted,
}

impl Uncut {
    /// Returns the reason for a pause that has ended before its cut.
    pub(super) fn of_pause(end: PauseEnd, setup: &CaptureSetup) -> Self {
        let instead = if setup.capture.is_mounted() { "" } else { ", or use --capture mount" };
        match end {
            PauseEnd::Expired => Self::Dropped(format!(
                "the pause reached --pause-max ({}) before the state was read; raise that limit{instead}",
                humantime::format_duration(setup.pause_max)
            )),
            PauseEnd::Failed(why) => Self::Dropped(why),
            PauseEnd::Interrupted | PauseEnd::Resumed => Self::Interrupted,
        }
    }
}

impl From<Fault> for Uncut {
    fn from(fault: Fault) -> Self {
        Self::Dropped(fault.to_string())
    }
}

impl From<Uncut> for Cut {
    fn from(uncut: Uncut) -> Self {
        match uncut {
            Uncut::Dropped(why) => Self::Dropped(why),
            Uncut::Interrupted => Self::Interrupted,
        }
    }
}

/// The circumstances of one cut.
pub(crate) struct CutRequest<'a> {
    pub(crate) setup: &'a CaptureSetup,
    /// `None` if no command is running.
    pub(crate) pauser: Option<&'a Pauser>,
    pub(crate) pause: bool,
    /// The files at the last look.
    pub(crate) inspected: &'a Survey,
    /// The version on which the agent has started, unless a cut has been staged since.
    pub(crate) loaded: Option<Arc<LoadedPages>>,
    pub(crate) is_cancelled: &'a Limit<'a>,
}

impl Cutter {
    /// Takes a cut, and returns its files. Adds the time for which the command was paused to `paused`.
    pub(crate) fn cut(&mut self, request: &CutRequest<'_>, paused: &mut Duration) -> Result<Survey, Uncut> {
        let CutRequest { setup, is_cancelled, .. } = *request;
        let source = setup.state.source().ok_or_else(|| Uncut::Dropped("the state is gone".into()))?;
        source.check_size()?;
        if self.last.is_none() {
            // After a cut, a scan reads only the changes before it meets these limits itself.
            source.check_entries()?;
        }
        let may_return = self.was_spool_lost && !setup.spool.is_spool_lost();
        let mirror = self.mirror.take().filter(|mirror| *mirror.source() == source && !may_return);
        if mirror.is_none() {
            self.was_spool_lost = setup.spool.is_spool_lost();
            self.dir = setup.spool.for_copies(MIRROR_COPIES, &source).dir().into();
        }
        let dir = &self.dir.clone();
        let mut mirror = match mirror {
            Some(mirror) => mirror,
            None => new_mirror(dir, source, request).map_err(|error| request.explain(Dropped::Store(error), dir))?,
        };
        request.loaded.iter().for_each(|loaded| mirror.continue_from(Arc::clone(loaded)));
        mirror.set_running(setup.may_be_running(request.pauser));
        mirror.set_reserve(setup.reserve_in(dir, request.pauser));
        if !setup.may_be_running(request.pauser) {
            mirror.distrust_stamps();
        }
        let last = self.last.take();
        (self.read_at, self.is_staged) = (Some(Instant::now()), false);
        let result = request.update(&mut mirror, last, paused);
        self.has_paused |= result.is_ok() && request.pause;
        let survey = mirror.survey().clone();
        self.last = result.is_ok().then(|| mirror.fingerprint());
        self.mirror = Some(mirror);
        match &result {
            Err(CutFailure::Scan(Dropped::Store(error))) if is_full(error) => self.free_space(setup),
            Err(CutFailure::Scan(Dropped::Store(_))) => self.mirror = None,
            _ => {}
        }
        match result {
            Ok(()) => Ok(survey),
            Err(_) if is_cancelled() => Err(Uncut::Interrupted),
            Err(CutFailure::Scan(dropped)) => Err(request.explain(dropped, dir)),
            Err(CutFailure::Pause(end)) => Err(Uncut::of_pause(end, setup)),
        }
    }

    /// Frees the mirror's space after a save has not fitted. The next mirror is new only if another directory has more room.
    pub(crate) fn free_space(&mut self, setup: &CaptureSetup) {
        self.mirror.iter_mut().for_each(Mirror::release_all);
        self.mirror.take_if(|mirror| setup.spool.for_copies(MIRROR_COPIES, mirror.source()).dir() != self.dir);
    }

    /// Returns the fingerprint of the cut that was just taken.
    pub(crate) fn last(&self) -> Option<Fingerprint> {
        self.last
    }

    /// Returns the mirror, which has the cut that was just taken.
    pub(crate) fn mirror(&mut self) -> Result<&mut Mirror, FileFault> {
        self.mirror
            .as_mut()
            .filter(|_| self.last.is_some())
            .ok_or_else(|| FileFault::other("there is no cut to save"))
    }
}

enum CutFailure {
    Scan(Dropped),
    Pause(PauseEnd),
}

impl CutRequest<'_> {
    fn handles(&self) -> Handles {
        Handles::of(&self.pauser.map(Pauser::processes).unwrap_or_default())
    }

    /// Brings a cut into the mirror, which may still have the `last` one.
    fn update(
        &self,
        mirror: &mut Mirror,
        last: Option<Fingerprint>,
        paused: &mut Duration,
    ) -> Result<(), CutFailure> {
        let check_room = |mirror: &Mirror| mirror.check_room(self.inspected).map_err(Dropped::Store);
        if last.is_none() && !mirror.is_refilled() && check_room(mirror).is_err() {
            self.hash_ahead(mirror).map_err(CutFailure::Scan)?;
        }
        check_room(mirror).map_err(CutFailure::Scan)?;
        let needs_no_scan = self.pause
            && self.pauser.is_some()
            && last.is_some()
            && mirror.is_quiet()
            && mirror
                .read_open_files_ahead(&self.handles(), self.inspected, self.is_cancelled)
                .is_some_and(|bytes| bytes <= AHEAD_BYTES_MAX)
            && mirror.is_quiet()
            && last != Some(mirror.fingerprint());
        if !needs_no_scan {
            self.read_ahead(mirror).map_err(CutFailure::Scan)?;
        }
        // If the state still equals the last cut, that cut is current.
        if needs_no_scan || last != Some(mirror.fingerprint()) { self.cut(mirror, paused) } else { Ok(()) }
    }

    /// Reads the state without copying it. After a crash, the node has most pages, and a copy of all may never fit.
    fn hash_ahead(&self, mirror: &mut Mirror) -> Result<(), Dropped> {
        mirror.set_running(false);
        let read = mirror.read_ahead(&self.handles(), self.is_cancelled);
        mirror.set_running(self.setup.may_be_running(self.pauser));
        read.map(drop)
    }

    fn read_ahead(&self, mirror: &mut Mirror) -> Result<(), Dropped> {
        for _ in 0..AHEAD_ROUNDS_MAX {
            if mirror.read_ahead(&self.handles(), self.is_cancelled)? <= AHEAD_BYTES_MAX {
                break;
            }
        }
        Ok(())
    }

    fn cut(&self, mirror: &mut Mirror, paused: &mut Duration) -> Result<(), CutFailure> {
        if let Some(pauser) = self.pauser.filter(|_| self.pause && mirror.is_quiet()) {
            let read = self.while_paused(pauser, paused, |handles, limit| mirror.cut_open_files(handles, limit));
            match read.and_then(|read| mirror.confirm(&read, self.is_cancelled).map_err(CutFailure::Scan)) {
                Err(CutFailure::Scan(Dropped::Changed(_) | Dropped::Unjournaled(_) | Dropped::Unread(_))) => {
                    tracing::debug!("a closed entry has changed: pausing again, for a walk");
                    self.read_ahead(mirror).map_err(CutFailure::Scan)?;
                }
                result => return result.inspect(|()| tracing::debug!("the pause needed no walk")),
            }
        }
        let (mut backoff, mut tries) = (UNJOURNALED_BACKOFF, 1);
        loop {
            match self.cut_once(mirror, paused) {
                Err(CutFailure::Scan(Dropped::Unjournaled(_)))
                    if tries < UNJOURNALED_TRIES && *paused < self.setup.pause_max => {}
                result => return result,
            }
            tries += 1;
            sleep(backoff.next_delay());
        }
    }

    fn cut_once(&self, mirror: &mut Mirror, paused: &mut Duration) -> Result<(), CutFailure> {
        let Some(pauser) = self.pauser.filter(|_| self.pause) else {
            return mirror.cut(&self.handles(), false, self.is_cancelled).map_err(CutFailure::Scan);
        };
        self.while_paused(pauser, paused, |handles, limit| mirror.cut(handles, true, limit))
    }

    /// Pauses the command for a scan, and adds the time of the pause to `paused`.
    fn while_paused<T>(
        &self,
        pauser: &Pauser,
        paused: &mut Duration,
        scan: impl FnOnce(&Handles, &Limit<'_>) -> Result<T, Dropped>,
    ) -> Result<T, CutFailure> {
        let limit = self.setup.pause_max;
        let ends_at = Instant::now() + limit;
        let must_stop = || (self.is_cancelled)() || Instant::now() >= ends_at;
        let scan = |processes: &[_]| scan(&Handles::of(processes), &must_stop);
        let (result, length) = self.setup.paused.count(limit, || pauser.pause(limit, scan));
        *paused += length;
        result.map_err(CutFailure::Pause)?.map_err(CutFailure::Scan)
    }

    fn explain(&self, dropped: Dropped, dir: &Path) -> Uncut {
        let is_paused = self.pause && self.pauser.is_some();
        Uncut::Dropped(match dropped {
            Dropped::Changed(path) if is_paused => format!(
                "{} changed during the pause, so a process outside the command writes to it; start that process as \
                 part of the command",
                path.display()
            ),
            Dropped::Changed(path) => {
                format!("{} changed while it was read, and its writer is not paused", path.display())
            }
            Dropped::Unjournaled(path) => {
                format!("{} has no journal, and was always in the middle of a write", path.display())
            }
            Dropped::Stopped => return Uncut::of_pause(PauseEnd::Expired, self.setup),
            Dropped::Store(error) => format!(
                "{} cannot take the unsaved changes: {}; free some disk space, or give the node another disk",
                dir.display(),
                Cause(&error)
            ),
            Dropped::Unread(fault) => fault.to_string(),
        })
    }
}

/// Creates a mirror in a private file without a name in `dir`. It vanishes with this process.
fn new_mirror(dir: &Path, source: Source, request: &CutRequest<'_>) -> io::Result<Mirror> {
    Ok(Mirror::new(source, tempfile::tempfile_in(dir)?).sharing(request.inspected))
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}
