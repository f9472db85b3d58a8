//! The agent's requests for its history: before it claims the name, while it runs, and after its last save.

use std::path::{Path, PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client_agent::driver::{AgentConfig, REQUEST_MAX};
use cairn_client_agent::machine::{Lineage, Topic};
use cairn_client_files::annex;
use cairn_client_protocol::api::history::{CheckStore, HistoryStatus, ShowHistory, TakeOptions, Taken};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use cairn_store::segment::{Kind, Version};
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};

use super::progress::{UploadLog, showing};
use super::{Coupling, EmbeddedNode, LEASE_DEFAULT, Store, ToArgs, lineage, store_warnings, with_hint};
use crate::linux::End;
use crate::local_node::Home;
use crate::note::Notes;
use crate::signals::Signals;
use crate::state::StatePath;

/// Time for which a start retries an unreachable store, without `--timeout`.
const TAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval between two requests for the status of the uploads.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The same while the bucket has the newest version, and that has not changed.
const IDLE_STATUS_INTERVAL: Duration = Duration::from_secs(4);
/// Age of a save from which its missing upload is reported.
const LAG_MAX: Duration = Duration::from_secs(60);

/// The bucket of an agent with `--to`.
pub(crate) struct Session<'a> {
    pub(crate) node: EmbeddedNode,
    /// Whether uploads fail or are overdue.
    pub(crate) is_behind: Arc<AtomicBool>,
    has_reported_store: AtomicBool,
    /// The node's directory.
    dir: PathBuf,
    options: TakeOptions,
    config: &'a AgentConfig,
    state: &'a StatePath,
    notes: Notes,
}

impl<'a> Session<'a> {
    pub(crate) async fn start(
        store: &Store,
        args: &ToArgs,
        starts_offline: bool,
        config: &'a AgentConfig,
        state: &'a StatePath,
        notes: Notes,
    ) -> Result<Self, Report> {
        let dir = args.node_dir_of(state.path());
        let folder = Some(Path::new(store.url.trim_start_matches("file://"))).filter(|path| path.is_absolute());
        [Some(dir.as_path()), folder, Store::key_file().as_deref()]
            .into_iter()
            .flatten()
            .try_for_each(|path| check_outside(state, path))?;
        let standby = config.settings.standby;
        let coupling = match (standby, starts_offline) {
            (true, _) => Coupling::Fenced,
            (false, true) => Coupling::Offline,
            (false, false) => Coupling::Loose,
        };
        let node = EmbeddedNode::writing(
            store,
            args,
            Some(&config.name),
            Some(&dir),
            config.lease.unwrap_or(LEASE_DEFAULT),
            coupling,
        )
        .await?;
        let options = args.take_options(state.kind().unwrap_or(Kind::File));
        let options = TakeOptions { standby, offline_after_release: starts_offline, ..options };
        Ok(Self {
            node,
            is_behind: Arc::default(),
            has_reported_store: false.into(),
            dir,
            options,
            config,
            state,
            notes,
        })
    }

    /// Takes the history, runs the agent, and releases the history. The caller has the lock on the state.
    pub(crate) async fn run(
        &self,
        signals: &mut Signals,
        agent: impl AsyncFnOnce(&mut Signals, bool) -> Result<End, Report>,
    ) -> Result<End, Report> {
        let (mut lineage, follows_other_machine) = tokio::select! {
            begun = self.begin() => begun?,
            () = signals.end() => return self.check_nothing_left().await,
        };
        let stop = signals.stopper();
        let watch = async {
            self.until_lost(&mut lineage).await;
            stop.notify_one();
            std::future::pending().await
        };
        let ended = tokio::select! {
            ended = agent(signals, follows_other_machine) => ended,
            ended = watch => ended,
        };
        signals.forget_stopper();
        let is_signalled = signals.has_ended;
        let released = tokio::select! {
            released = self.release(&mut lineage, is_signalled) => released,
            () = signals.end() => Err(Error::unavailable("the upload was interrupted")),
        };
        let may_continue = !signals.has_ended;
        match released {
            Ok(Some(Version::NONE)) => ended,
            Ok(Some(_)) => {
                ended.inspect(|_| self.notes.say(Topic::Released, None, None, "the bucket has the last version"))
            }
            Ok(None) => ended.and(Err(only_here(Error::unavailable("the agent has ended without its last save")))),
            Err(error) if may_continue && error.code == Code::NotFound => Ok(End::NodeReplaced),
            Err(error) if may_continue && error.code == Code::Conflict && self.options.standby => Ok(End::Superseded),
            Err(error) if error.code == Code::Conflict => Err(error.into()),
            Err(error) => Err(only_here(error)),
        }
    }

    /// Ends an agent that has not taken the history. Its previous run may have left changes.
    async fn check_nothing_left(&self) -> Result<End, Report> {
        match self.status(&self.node.client(REQUEST_MAX)).await {
            Ok(status) if !status.is_superseded && (status.is_claimed || !status.lag.is_zero()) => {
                Err(only_here(Error::unavailable("the previous run has not finished its upload")))
            }
            Err(error) if error.code != Code::NotFound => Err(only_here(error)),
            _ => Ok(End::Done),
        }
    }

    async fn status(&self, client: &Client) -> Result<HistoryStatus, Error> {
        client.send(&ShowHistory { name: self.config.name.clone() }).await
    }

    /// Takes the history. Also returns whether another machine has had it.
    async fn begin(&self) -> Result<(Lineage, bool), Report> {
        let Self { config, state, notes, options, .. } = self;
        let client = self.node.client(config.settings.timeout.unwrap_or(TAKE_TIMEOUT));
        let offline = lineage::read(state).map(|lineage| lineage.segment).filter(|_| !options.standby);
        // A standby may wait for months.
        let report_store = async {
            while !self.report_store().await {
                sleep(STATUS_INTERVAL).await;
            }
            std::future::pending().await
        };
        let taken = tokio::select! {
            taken = take(&client, config, TakeOptions { offline, ..*options }, notes) => taken.map_err(with_hint)?,
            never = report_store => never,
        };
        let taken = taken.ok_or_else(|| Report::internal("the history was not taken"))?;
        self.report_store().await;
        // A directory of an earlier release would have no safety pins until its node has run for a day.
        if let Err(error) = client.finish_upgrade().await {
            let text =
                format!("warning: safety pins need an upgrade of {}, which failed: {error}", self.dir.display());
            notes.say(Topic::Waiting, None, None, &text);
        }
        if taken.head == Version::NONE {
            let text = match taken.was_foreign {
                true => {
                    "warning: another machine has used this name, but has left no version: beginning a new history"
                }
                false => "the bucket has no version of this name: beginning a new history",
            };
            notes.say(Topic::Waiting, None, None, text);
        }
        Ok((lineage::follow(state, &taken).map_err(Fault::from)?, taken.was_foreign))
    }

    /// Reports the uploads, until another machine has the history or the node has lost its directory.
    async fn until_lost(&self, lineage: &mut Lineage) {
        let client = self.node.client(REQUEST_MAX);
        let mut has_reported_upkeep = false;
        let mut head = None;
        let mut uploads = None;
        loop {
            let status = match self.status(&client).await {
                Err(error) if error.code == Code::NotFound => {
                    let text = format!("the local copies in {} are gone: stopping", self.dir.display());
                    return self.notes.say(Topic::Lost, None, None, &text);
                }
                Ok(status) if status.is_superseded => {
                    return self.notes.say(
                        Topic::Lost,
                        None,
                        None,
                        "another machine has taken the history, or has written versions that this one lacks: stopping",
                    );
                }
                status => status,
            };
            self.report(status.as_ref().map_or_else(|error| Some(error.to_string()), trouble));
            // The start may have been offline.
            self.report_store().await;
            let mut is_idle = false;
            if let Ok(status) = &status {
                let uploads = uploads.get_or_insert_with(|| UploadLog::new(status.stored != Version::NONE));
                for line in uploads.lines(status, Instant::now()) {
                    self.notes.say(Topic::Waiting, None, None, &line);
                }
                lineage::advance(lineage, self.state, status.head).await;
                is_idle = head.replace(status.head) == Some(status.head)
                    && status.lag.is_zero()
                    && status.failure.is_none();
            }
            let upkeep_failure = status.ok().and_then(|status| status.upkeep_failure);
            if let Some(why) = upkeep_failure.as_ref().filter(|_| !has_reported_upkeep) {
                self.notes.say(
                    Topic::Waiting,
                    None,
                    None,
                    &format!("warning: the bucket may keep growing, or lack a pin: {why}"),
                );
            }
            has_reported_upkeep = upkeep_failure.is_some();
            sleep(if is_idle { IDLE_STATUS_INTERVAL } else { STATUS_INTERVAL }).await;
        }
    }

    /// Prints the warnings about the store once. Returns `false` while the node has not checked the store.
    async fn report_store(&self) -> bool {
        if self.has_reported_store.load(Ordering::Relaxed) {
            return true;
        }
        let Ok(Some(traits)) = self.node.client(REQUEST_MAX).send(&CheckStore::default()).await else { return false };
        for warning in store_warnings(traits, self.options.standby) {
            self.notes.say(Topic::Waiting, None, None, &format!("warning: {warning}"));
        }
        self.has_reported_store.store(true, Ordering::Relaxed);
        true
    }

    fn report(&self, trouble: Option<String>) {
        if self.is_behind.swap(trouble.is_some(), Ordering::Relaxed) != trouble.is_some() {
            let text = trouble.map(|why| format!("warning: new versions are only on this machine: {why}"));
            self.notes.say(Topic::Waiting, None, None, text.as_deref().unwrap_or("the bucket has caught up"));
        }
    }

    /// Uploads the last version, and returns it. Returns `None`, and keeps the head, if the agent has not released its claim: the files
    /// may then be unsaved, or still in use.
    async fn release(&self, lineage: &mut Lineage, is_signalled: bool) -> Result<Option<Version>, Error> {
        let client = self.node.client(self.config.settings.last_save);
        let HistoryStatus { head, is_claimed, .. } = self.status(&client).await?;
        lineage::advance(lineage, self.state, head).await;
        if self.is_behind.load(Ordering::Relaxed) {
            self.notes.say(Topic::Waiting, None, None, "waiting for the last upload; a further signal gives it up");
        }
        let release = async |observer| match is_signalled {
            true => client.release_history_urgently(&self.config.name, is_claimed, observer).await,
            false => client.release_history(&self.config.name, is_claimed, observer).await,
        };
        showing(&self.notes, "uploading", release).await?;
        Ok((!is_claimed).then_some(head))
    }
}

fn only_here(error: Error) -> Report {
    let message = format!("the last state may be only on this machine: {error}");
    Error { message, ..error }.hint("keep this disk, and run the same command again").into()
}

fn trouble(status: &HistoryStatus) -> Option<String> {
    status
        .failure
        .clone()
        .or_else(|| (status.lag >= LAG_MAX).then(|| format!("an upload has lasted over {LAG_MAX:?}")))
}

/// Refuses a path that would be saved with the state, and replaced with it.
fn check_outside(state: &StatePath, path: &Path) -> Result<(), Report> {
    let resolve = |path: &Path| path.canonicalize().or_else(|_| absolute(path)).unwrap_or_else(|_| path.into());
    let is_in = |folder: &Path| resolve(path).starts_with(resolve(folder));
    if is_in(state.path()) && !annex::of(state.path()).is_some_and(|annex| is_in(&annex)) {
        return Err(Report::invalid(format!("{} is inside the state", path.display()), "choose a path outside it"));
    }
    Ok(())
}

/// Imports a name that a cluster lacks from its global storage, if that has a history of it.
pub(crate) async fn import(
    home: &Home,
    config: &AgentConfig,
    state: &StatePath,
    notes: &Notes,
) -> Result<(), Report> {
    let client = home.local.with_timeout(config.settings.timeout.unwrap_or(TAKE_TIMEOUT));
    let options = TakeOptions { only_import: true, standby: config.settings.standby, ..TakeOptions::default() };
    match take(&client, config, options, notes).await {
        Ok(Some(taken)) => Ok(lineage::follow(state, &taken).map(drop).map_err(Fault::from)?),
        Err(error) if matches!(error.code, Code::Conflict | Code::Corrupt) => Err(error.into()),
        // An older node lacks the request. A newer one checks again before it registers the name.
        Ok(None) | Err(_) => Ok(()),
    }
}

async fn take(
    client: &Client,
    config: &AgentConfig,
    options: TakeOptions,
    notes: &Notes,
) -> Result<Option<Taken>, Error> {
    let on_wait = |left: Duration| {
        if options.standby {
            notes.notify(NotifyState::Ready);
            notes.say_once(Topic::StandingBy, None, None, "standing by: another machine has a lease on the history");
        } else {
            let text = format!("waiting {} s for the lease of the previous machine to end", left.as_secs() + 1);
            notes.say(Topic::Waiting, None, None, &text);
        }
    };
    let outlasts_outages = (options.standby || options.only_import) && config.settings.timeout.is_none();
    loop {
        let take = async |observer| client.take_history(&config.name, options, observer, &on_wait).await;
        match showing(notes, "downloading", take).await {
            // The node has retried for the client's whole time-out.
            Err(error) if outlasts_outages && error.code == Code::Unavailable && !error.retryable => {
                notes.say_once(Topic::Waiting, None, None, &format!("retrying after an error: {error}"));
                sleep(STATUS_INTERVAL).await;
            }
            taken => return taken,
        }
    }
}
