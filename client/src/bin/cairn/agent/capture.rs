//! Reads the state for the machine: looks at it, and takes cuts. The work runs on blocking threads.
//!
//! - `cutter`: takes cuts; `side_file`: finds a file of the state that is not saved;
//! - `copy`: copies the state into the spool without a cut; `sqlite`: snapshots of databases for such a copy.

pub(crate) mod copy;
pub(crate) mod cutter;
pub(crate) mod side_file;
pub(crate) mod sqlite;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client::agent::cut::{Fingerprint, Handles, Limit, Survey};
use cairn_client::agent::machine::{Capture, Cut, Event, Look, Print, Writer};
use cairn_client::protocol::fault::{Fault, FileFault};
use cairn_store::segment::Kind;
use tokio_util::sync::CancellationToken;

use super::driver::Agent;
use super::process::pauser::Pauser;
use copy::Staged;
use cutter::{CutRequest, Cutter, Uncut};
use side_file::SideFiles;

/// Interval at which the mirror of a state that seems unchanged gets the chance to audit it.
const AUDIT_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of different warnings about the state that are logged.
const WARNINGS_MAX: usize = 64;

/// The agent's knowledge of the files of its state.
#[derive(Debug, Default)]
pub(super) struct StateReader {
    known: Mutex<KnownFiles>,
    cutter: Mutex<Cutter>,
    side_files: Mutex<SideFiles>,
    /// The warnings that have been logged.
    warned: Mutex<BTreeSet<String>>,
}

#[derive(Debug, Default)]
struct KnownFiles {
    /// `None` while no command is running.
    pauser: Option<Arc<Pauser>>,
    /// The files of the newest version. It is empty if they are unknown.
    newest: Arc<Survey>,
    /// The files of the save in progress.
    inspected: Arc<Survey>,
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
    pub(super) fn set_pauser(&self, pauser: Option<Arc<Pauser>>) {
        lock(&self.known).pauser = pauser;
    }

    /// Records the files from which a command starts as those of the newest version. If that is a cut, it is unknown
    /// which of them were open.
    pub(super) async fn begin_run(self: &Arc<Self>, agent: &Agent, has_closed_version: bool) {
        let source = agent.state.source().filter(|_| has_closed_version && agent.job.capture == Capture::Auto);
        let surveyed = blocking(|_| source.map(|source| Survey::of(&source, &Handles::of(&[])).closed())).await;
        lock(&self.known).newest = Arc::new(surveyed.ok().flatten().unwrap_or_default());
    }

    /// Records that the files of the last inspection or cut are now those of the newest version. Open files count only
    /// if they `are_in_use`: a version with half a checkpoint must not end the wait for later ones.
    pub(super) fn set_saved(&self, are_in_use: bool) {
        let mut known = lock(&self.known);
        if are_in_use || known.inspected.writer() != Writer::Open {
            known.newest = Arc::clone(&known.inspected);
        }
    }

    /// Deletes the mirror, once a cut in progress has noticed that it is no longer needed.
    pub(super) fn end_ownership(self: &Arc<Self>) {
        let reader = Arc::clone(self);
        tokio::task::spawn_blocking(move || *lock(&reader.cutter) = Cutter::default());
    }

    /// Looks at the state. With `is_for_save`, a save may follow. Returns `None` if there is no state.
    pub(super) async fn look(self: &Arc<Self>, agent: &Arc<Agent>, is_for_save: bool) -> Option<Look> {
        let print = if agent.state.is_blank() { None } else { agent.state.look().await }?;
        let (reader, agent) = (Arc::clone(self), Arc::clone(agent));
        let looked = blocking(move |_| reader.survey(&agent, print, is_for_save)).await;
        Some(looked.ok().flatten().unwrap_or(Look::new(print, Writer::Unknown)))
    }

    fn survey(&self, agent: &Agent, mut print: Print, is_for_save: bool) -> Option<Look> {
        let (source, pauser) = (agent.state.source()?, lock(&self.known).pauser.clone());
        let handles = Handles::of(&pauser.as_deref().map(Pauser::processes).unwrap_or_default());
        let survey = Survey::of(&source, &handles);
        if agent.job.capture != Capture::Closed {
            let is_audit_due =
                |cutter: MutexGuard<'_, Cutter>| cutter.read_at.is_some_and(|at| at.elapsed() >= AUDIT_INTERVAL);
            let is_open = survey.writer() == Writer::Open || survey.has_database();
            let must_read = survey.may_hide_changes() || is_open && self.cutter.try_lock().is_ok_and(is_audit_due);
            print.sure &= !must_read;
        }
        let mut side_file = None;
        if source.kind == Kind::File && !agent.job.terms.hooks.has_snapshot() {
            let written = (!agent.job.command.is_empty()).then(|| handles.data_files());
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
        let look = Look {
            sound: survey.has_only_databases(),
            open: survey.open(&known.newest),
            has_database: survey.has_database(),
            has_side_file: side_file.is_some(),
            ..Look::new(print, survey.writer())
        };
        if is_for_save {
            known.inspected = Arc::new(survey);
        }
        Some(look)
    }

    /// Takes a cut.
    pub(super) async fn cut(self: Arc<Self>, agent: Arc<Agent>, pause: bool) -> Event {
        let cut = blocking(move |is_cancelled| {
            let (pauser, mut paused) = (lock(&self.known).pauser.clone(), Duration::ZERO);
            let request = CutRequest { agent: &agent, pauser: pauser.as_deref(), pause, is_cancelled };
            let taken = lock(&self.cutter).cut(&request, &mut paused);
            let cut = match taken {
                Ok(survey) => {
                    let mut known = lock(&self.known);
                    known.inspected = Arc::new(survey);
                    Cut::Taken(known.inspected.open(&known.newest))
                }
                Err(Uncut::Dropped(why)) => Cut::Dropped(why),
                Err(Uncut::Interrupted) => Cut::Interrupted,
            };
            Event::Cut(cut, paused)
        });
        cut.await.unwrap_or_else(|fault| Event::Cut(Cut::Dropped(fault.to_string()), Duration::ZERO))
    }

    /// Returns the fingerprint of the cut that was just taken.
    pub(super) fn last_cut(&self) -> Option<Fingerprint> {
        self.cutter.try_lock().ok()?.last()
    }

    /// Writes the cut that was just taken into the spool.
    pub(super) async fn stage_cut(self: &Arc<Self>, agent: &Agent) -> Result<Staged, Fault> {
        let (reader, spool) = (Arc::clone(self), agent.home.spool.clone());
        blocking(move |is_cancelled| lock(&reader.cutter).stage(&spool, is_cancelled)).await?
    }

    /// Logs each warning once, however often the state is saved.
    pub(super) fn warn(&self, warnings: &[String]) {
        let mut warned = lock(&self.warned);
        for warning in warnings {
            if warned.len() < WARNINGS_MAX && warned.insert(warning.clone()) {
                tracing::warn!("{warning}");
            }
        }
    }
}
