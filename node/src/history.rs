//! Connects segments to their [histories](cairn_node_history) in global storage (R26).
//!
//! ```text
//! commit ─► background::global::histories ─► Uploader ─► patch ─► Raft: MoveCursor
//! service::history ─► Tip ─► download ─► Raft: Import ─► Uploader takes the head
//! ```
//!
//! - `setup`: the store, the keys and the node's role; `fitness`: the check of the store; `errors`: the messages for users;
//! - `uploader`: one segment's writer; `source`: the local copy that it reads; `tasks`: its periodic work;
//! - `restarts`, `outage`, `untaken`: the facts about its earlier runs and attempts that a node needs for a take;
//! - `drafts`: the record of its unfinished uploads; `pins`: follows the pins of users;
//! - `download`: turns a version of a history into a local copy; `aliases`: the second names of histories;
//! - `recall`: reads a version for a segment that exists; `salvage`: reads what a former cluster has written.

mod aliases;
mod download;
mod drafts;
mod errors;
mod fitness;
mod outage;
mod pins;
mod recall;
mod restarts;
pub(crate) mod salvage;
mod setup;
mod source;
mod tasks;
mod untaken;
mod uploader;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::format::head::{Hold, Terms};
use cairn_node_history::{Found, History, Tip, Writer};
use cairn_store::id::SegmentId;
use cairn_store::level::Level;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::segment::Segment;
use uuid::Uuid;

use crate::cluster::Cluster;
use crate::env::Env;
use crate::global::history::HistoryHost;
use crate::global::{GlobalError, GlobalStorage, is_there};
use crate::storage::Storage;
use crate::support::turns::Turns;
pub(crate) use download::{Wanted, download};
use drafts::DraftFile;
pub use errors::explain;
pub(crate) use errors::no_history;
use outage::OutageRecord;
pub(crate) use recall::Recall;
pub use recall::RecallError;
use restarts::RestartFile;
pub use setup::{HistoryRole, HistorySetup};
use untaken::Untaken;
pub(crate) use untaken::UntakenImport;
pub(crate) use uploader::Uploader;

/// Number of uploaders beyond which idle ones end. Each keeps a copy open.
const UPLOADERS_MAX: usize = 128;
/// Time-out of a request to the cluster, and of the few small requests that read or replace a head.
const SHORT_TIMEOUT: Duration = Duration::from_secs(15);

/// This node's access to the histories.
pub struct Histories {
    env: Env,
    cluster: Arc<Cluster>,
    storage: Arc<Storage>,
    global: Arc<GlobalStorage>,
    pub(crate) setup: HistorySetup,
    /// Held from the reading of a tip until its head is taken.
    pub(crate) turns: Turns<Name>,
    pub(crate) untaken: Untaken,
    uploaders: Mutex<BTreeMap<SegmentId, Arc<Uploader>>>,
    /// Whether the store has shown that it checks the conditions of writes.
    is_probed: AtomicBool,
    restarts: RestartFile,
    outage: OutageRecord,
    drafts: DraftFile,
}

impl Histories {
    pub(crate) fn new(
        env: Env,
        cluster: Arc<Cluster>,
        storage: Arc<Storage>,
        global: Arc<GlobalStorage>,
        setup: HistorySetup,
    ) -> Self {
        Self {
            env,
            cluster,
            storage,
            global,
            setup,
            turns: Turns::default(),
            untaken: Untaken::default(),
            uploaders: Mutex::default(),
            is_probed: false.into(),
            restarts: RestartFile::default(),
            outage: OutageRecord::default(),
            drafts: DraftFile::default(),
        }
    }

    fn history(&self, name: &Name) -> History {
        let host = HistoryHost::new(&self.env, self.setup.objects.clone());
        History::new(Arc::new(host), self.setup.secrets.clone(), name)
    }

    /// Reads a history's tip, and then the cluster's state, which therefore has all of its own uploads.
    pub(crate) async fn read_tip(&self, name: &Name) -> Result<(Tip, State), Error> {
        self.record_start().await?;
        self.global.wait_for_first_check().await;
        let tier = self.tier()?;
        let mut tip =
            self.unless_stalled(Tip::read(&self.history(name))).await.map_err(|error| explain(name, error))?;
        if tip.found.is_none() && !is_there(&self.global, &*self.setup.objects, tier).await {
            return Err(Error::unavailable(GlobalError::Changed.to_string()));
        }
        let state = self.read_state().await?;
        if let Some(segment) = state.by_name(name) {
            tip.restart = self.restart_of(segment.id).await;
        }
        Ok((tip, state))
    }

    /// Reads only a head. Returns its lease if this node has to wait for that, whichever versions the history has.
    pub(crate) async fn read_lease(&self, name: &Name) -> Result<Option<(Tip, Duration)>, Error> {
        self.tier()?;
        let tip = self.briefly(Tip::read_head(&self.history(name))).await.map_err(|error| explain(name, error))?;
        let foreign = tip.head().map(|head| &head.terms).filter(|terms| terms.cluster != self.cluster.id());
        let lease = match foreign {
            Some(&Terms { hold: Hold::LeaseMs(lease), .. }) => Some(Duration::from_millis(lease)),
            _ => self.lease_of_other_boot(&tip),
        };
        Ok(lease.map(|lease| (tip, lease)))
    }

    pub(crate) async fn read_state(&self) -> Result<State, Error> {
        let state = self.cluster.read(self.deadline()).await?.state;
        if state.level < Level::HISTORIES {
            return Err(Error::unavailable("histories need a finished upgrade").hint("see `cairn cluster upgrade`"));
        }
        Ok(state)
    }

    /// Marks a history whose segment this cluster has removed, so that no agent imports it again. It can be repeated.
    pub(crate) async fn mark_removed(&self, name: &Name) -> Result<(), Error> {
        let _turn = self.turns.wait(name).await;
        let history = self.history(name);
        let failed = |error| explain(name, error);
        let Some(found) = self.briefly(history.head()).await.map_err(failed)? else { return Ok(()) };
        let Terms { cluster, segment, hold, .. } = found.head.terms;
        let purges = self.setup.is_mirrored();
        // The name may have been registered again.
        let is_gone = cluster == self.cluster.id() && !self.read_state().await?.segments.contains_key(&segment);
        if !is_gone || hold == Hold::Removed && !purges {
            return Ok(());
        }
        let writer = self.take_as_removed(name, found).await?;
        if purges { writer.purge().await.map_err(failed) } else { Ok(()) }
    }

    /// Deletes the versions of a name that this cluster has removed. It can be repeated.
    pub(crate) async fn purge(&self, name: &Name) -> Result<(), Error> {
        let _turn = self.turns.wait(name).await;
        let (found, state) = self.own_head(name).await?;
        if state.by_name(name).is_some() {
            return Err(Error::new(Code::Conflict, format!("{name} was registered again, and keeps its history")));
        }
        self.take_as_removed(name, found).await?.purge().await.map_err(|error| explain(name, error))
    }

    /// Reads a head that this cluster has written last, and then the cluster's state.
    ///
    /// The head of an ancestor does not count, because that cluster may still run, as in a drill.
    pub(crate) async fn own_head(&self, name: &Name) -> Result<(Found, State), Error> {
        let (tip, state) = self.read_tip(name).await?;
        let found = tip.found.ok_or_else(|| no_history(name))?;
        if found.head.terms.cluster == self.cluster.id() { Ok((found, state)) } else { Err(errors::foreign(name)) }
    }

    async fn take_as_removed(&self, name: &Name, found: Found) -> Result<Writer, Error> {
        self.probe_once(name).await?;
        let terms = Terms { hold: Hold::Removed, ..found.head.terms.clone() };
        self.unless_stalled(Writer::take(&self.history(name), Some(found), terms))
            .await
            .map_err(|error| explain(name, error))
    }

    /// Returns a segment's uploader, and starts it if necessary.
    pub(crate) fn uploader(self: &Arc<Self>, segment: &Segment) -> Arc<Uploader> {
        let start = || {
            let uploader = Arc::new(Uploader::new(self.clone(), segment));
            self.env.spawn(tasks::run(uploader.clone()));
            uploader
        };
        self.uploaders().entry(segment.id).or_insert_with(start).clone()
    }

    /// Returns a segment's uploader if it is running.
    pub(crate) fn running(&self, segment: SegmentId) -> Option<Arc<Uploader>> {
        self.uploaders().get(&segment).cloned()
    }

    /// Returns whether further background uploads have to wait for an uploader to end.
    pub(crate) fn is_crowded(&self) -> bool {
        self.uploaders().len() >= UPLOADERS_MAX
    }

    /// Returns one current failure of this node's uploaders.
    pub(crate) fn failure(&self) -> Option<String> {
        self.uploaders().values().find_map(|uploader| uploader.failure().or_else(|| uploader.upkeep_failure()))
    }

    async fn briefly<T>(
        &self,
        work: impl Future<Output = Result<T, cairn_node_history::Error>>,
    ) -> Result<T, cairn_node_history::Error> {
        self.env.timeout(SHORT_TIMEOUT, work).await.unwrap_or_else(silent)
    }

    /// Works like [`Self::briefly`], for work that opens objects. Their first frames take long on a slow line.
    async fn unless_stalled<T>(
        &self,
        work: impl Future<Output = Result<T, cairn_node_history::Error>>,
    ) -> Result<T, cairn_node_history::Error> {
        self.setup.objects.unless_stalled(&*self.env.clock, SHORT_TIMEOUT, work).await.unwrap_or_else(silent)
    }

    /// Returns the lease for which this node has to wait even if its own cluster holds the head.
    pub(crate) fn lease_of_other_boot(&self, tip: &Tip) -> Option<Duration> {
        tip.lease_of_other_boot(Some(&self.boot()), self.setup.is_fenced())
    }

    /// Returns an id that survives a restart of the node, but no reboot and no copy of its directory.
    fn boot(&self) -> String {
        let kernel = self.env.boot_id.unwrap_or_default().as_u128();
        Uuid::from_u128(kernel ^ self.setup.directory_id).to_string()
    }

    pub(crate) fn deadline(&self) -> Duration {
        self.env.clock.now() + SHORT_TIMEOUT
    }

    fn uploaders(&self) -> MutexGuard<'_, BTreeMap<SegmentId, Arc<Uploader>>> {
        self.uploaders.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn silent<T>() -> Result<T, cairn_node_history::Error> {
    Err(cairn_node_history::Error::Store(format!("no reply within {SHORT_TIMEOUT:?}")))
}
