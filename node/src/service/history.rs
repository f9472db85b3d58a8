//! The requests about histories in global storage, and their part in claims, renewals and removals.

mod retry;
mod take;

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::history::{
    CheckStore, HistoryStatus, LastAlias, PurgeHistory, ReadHistory, ReleaseHistory, RemoveIfUploaded, Resolved,
    SetAlias, StoreTraits, TakeHistory, Taking,
};
use cairn_client_protocol::api::{Code, Error, Progress};
use cairn_node_history::Admission;
use cairn_store::archive::history::CursorState;
use cairn_store::meta::{Command, Scope};
use cairn_store::name::Name;
use cairn_store::plan::archive::lag::unarchived_for;
use cairn_store::segment::{Epoch, Segment};
use futures::FutureExt;

use super::Service;
use super::errors::{answer, no_such_name};
use crate::history::{Histories, HistoryRole, Wanted, download, no_history};
use crate::support::jobs::Meter;
pub(super) use retry::retry_upload;
use retry::{retry, retry_while_advancing};
use take::Take;

impl Service {
    pub(super) async fn take_history(&self, request: TakeHistory) -> Result<Progress<Taking>, Error> {
        let is_in_use = || self.segment(&request.name).is_ok_and(|segment| take::has_had_owner(&segment));
        if request.options.only_import && (self.core.histories.is_none() || is_in_use()) {
            return Ok(Progress::Done(Taking::Done(None)));
        }
        let (id, asked) = (request.request, format!("{request:?}"));
        let histories = self.histories(|role| role != HistoryRole::Reader)?;
        let service = self.clone();
        let begin = |meter| async move {
            let _job = service.caller.job_share()?;
            let take = Take {
                service: &service,
                histories,
                request: &request,
                meter,
                has_recorded_start: false.into(),
                has_read_tip: false.into(),
            };
            // An import registers a segment with a later id. Its download may have outlasted the wait.
            let position = || service.segment(&request.name).ok().map(|segment| segment.id);
            let attempt = || take.attempt().boxed();
            let taken = match retry_while_advancing(&*service.core.env.clock, request.wait, position, &attempt).await
            {
                Err(error) => take.continue_offline(error).boxed().await,
                taken => taken,
            };
            service.caller.audit("take history", request.name.as_str(), Some(id), taken.as_ref().err());
            taken
        };
        self.core.requests.takes.run(&self.core.env, id, asked, begin).await
    }

    pub(super) async fn read_history(&self, request: ReadHistory) -> Result<Progress<()>, Error> {
        let asked = format!("{request:?}");
        let ReadHistory { request: id, name, which, wait } = request;
        let histories = self.histories(|role| role == HistoryRole::Reader)?;
        let Self { core, caller } = self.clone();
        let begin = |meter: Arc<Meter>| async move {
            let import = async || {
                histories.read_state().await?;
                let wanted =
                    Wanted { which, after: Epoch::default(), renumbered: None, pins: [].into(), kept: [].into() };
                let (command, _) = download(&histories, &name, wanted, &meter).await?;
                let reply = core.cluster.propose_and_see(command.by(caller.who()), histories.deadline()).await?;
                answer(&core, &name, reply).map(drop)
            };
            retry(&core.env, wait, &|| import().boxed()).await
        };
        self.core.requests.history_transfers.run(&self.core.env, id, asked, begin).await
    }

    pub(super) async fn release_history(&self, request: ReleaseHistory) -> Result<Progress<()>, Error> {
        let histories =
            self.histories(|role| matches!(role, HistoryRole::Embedded { .. } | HistoryRole::Mirrored { .. }))?;
        histories.read_state().await?;
        let uploader = histories.uploader(&*self.segment(&request.name)?);
        let observed = uploader.clone();
        let env = self.core.env.clone();
        let begin = |_| async move {
            let work = || match request.keeps_head {
                true => uploader.flush().boxed(),
                false => uploader.release(request.is_urgent).boxed(),
            };
            retry_upload(&env, request.wait, &uploader, &work).await
        };
        let jobs = &self.core.requests.history_transfers;
        match jobs.run(&self.core.env, request.request, request.name.to_string(), begin).await? {
            // The upload may have begun in the background.
            Progress::Running { steps, .. } => {
                let (done, total) =
                    observed.uploading().map(|upload| (upload.done, upload.total)).unwrap_or_default();
                Ok(Progress::Running { done, total, steps: steps + done })
            }
            done => Ok(done),
        }
    }

    pub(super) async fn purge_history(&self, request: PurgeHistory) -> Result<Progress<()>, Error> {
        let PurgeHistory { dry_run, request: id, name, wait } = request;
        if !self.core.limits.layout.has_histories() {
            return Err(no_history(&name));
        }
        let histories = self.histories(|role| role != HistoryRole::Reader)?;
        if dry_run {
            return histories.own_head(&name).boxed().await.map(|_| Progress::Done(()));
        }
        let asked = format!("purge {name}");
        let Self { core, caller } = self.clone();
        let begin = |_| async move {
            let _job = caller.job_share()?;
            let purged = retry(&core.env, wait, &|| histories.purge(&name).boxed()).await;
            caller.audit("purge history", name.as_str(), Some(id), purged.as_ref().err());
            purged
        };
        self.core.requests.history_transfers.run(&self.core.env, id, asked, begin).await
    }

    pub(super) async fn show_history(&self, name: &Name) -> Result<HistoryStatus, Error> {
        let core = &self.core;
        let histories = self.histories(|_| true)?;
        let state = histories.read_state().await?;
        let segment = state.by_name(name).ok_or_else(|| no_such_name(name))?;
        let cursor = state.cursors.get(&segment.id);
        let uploader = histories.running(segment.id);
        let rule = core.global.archive_rule(&state, false);
        Ok(HistoryStatus {
            head: segment.head,
            is_claimed: segment.owner.and(segment.claimed).is_some(),
            is_superseded: cursor.is_some_and(|cursor| cursor.state == CursorState::Superseded),
            lag: unarchived_for(segment, state.archive(segment.id), &rule, core.env.clock.wall()),
            failure: uploader.as_ref().and_then(|it| it.failure()).or_else(|| core.global.last_failure()),
            stored: state.newest_in_history(segment.id),
            uploading: uploader.as_ref().and_then(|it| it.uploading()),
            upkeep_failure: uploader.and_then(|it| it.upkeep_failure()),
        })
    }

    pub(super) async fn check_store(&self, request: CheckStore) -> Result<Option<StoreTraits>, Error> {
        let histories = self.histories(|role| role != HistoryRole::Reader)?;
        if let Some(name) = &request.probe {
            retry(&self.core.env, request.wait, &|| histories.probe_once(name).boxed()).await?;
        }
        Ok(histories.traits())
    }

    pub(super) async fn set_alias(&self, SetAlias { name, alias, labels }: SetAlias) -> Result<(), Error> {
        self.histories(|role| role == HistoryRole::Member)?.set_alias(&name, &alias, labels).boxed().await
    }

    pub(super) async fn resolve_alias(&self, alias: &Name) -> Result<Option<Resolved>, Error> {
        let resolved = self.histories(|_| true)?.resolve_alias(alias).boxed().await?;
        Ok(resolved.map(|(name, labels)| Resolved { name, labels }))
    }

    pub(super) async fn show_alias(&self, name: &Name) -> Result<LastAlias, Error> {
        let (alias, labels) = self.histories(|_| true)?.alias_of(name).boxed().await?;
        Ok(LastAlias { alias, labels })
    }

    pub(super) async fn remove_if_uploaded(&self, request: RemoveIfUploaded) -> Result<bool, Error> {
        let RemoveIfUploaded { request: id, name, wait } = request;
        let (tip, state) = self.histories(|role| role == HistoryRole::Member)?.read_tip(&name).boxed().await?;
        let segment = state.by_name(&name).ok_or_else(|| no_such_name(&name))?;
        // The tip has no description if its object is damaged.
        let is_uploaded = tip.newest().is_some_and(|(_, version)| version == segment.head)
            && tip.is_continued_by(&state, Some(segment));
        let Some(newest) = segment.versions.get(&segment.head).filter(|_| is_uploaded) else { return Ok(false) };
        let scope = Scope::IfNewest(newest.digest);
        let unregister = |request, segment| Command::Unregister { request, segment, scope };
        self.change(&name, id, "remove if uploaded", wait, unregister).await.map(|_| true)
    }

    /// Replaces the head before a lease is granted or renewed, if that lease has to fence other machines (R5).
    pub(super) async fn renew_head(&self, name: &Name) -> Result<(), Error> {
        let Some(histories) = self.core.histories.as_ref().filter(|it| it.setup.is_fenced()) else { return Ok(()) };
        histories.read_state().await?;
        let uploader = histories.uploader(&*self.segment(name)?);
        uploader.renew().boxed().await
    }

    /// Keeps an agent from starting empty while the name has a history.
    pub(super) async fn check_no_history(&self, name: &Name) -> Result<(), Error> {
        if !self.core.limits.layout.has_histories() {
            return Ok(());
        }
        let (tip, state) = self.histories(|_| true)?.read_tip(name).boxed().await?;
        if tip.is_continued_by(&state, None) && tip.admission(&state, None) == Admission::Free {
            return Ok(());
        }
        Err(Error::new(Code::Conflict, format!("{name} has a history in global storage"))
            .hint(format!("continue it with `cairn global adopt {name}`, or choose another name")))
    }

    /// Waits until the store has a change of a name's versions, if this node is mirrored.
    pub(super) async fn mirror(&self, name: &Name, wait: Duration) -> Result<(), Error> {
        let Some(histories) = self.core.histories.as_ref().filter(|it| it.setup.is_mirrored()) else { return Ok(()) };
        let uploader = histories.uploader(&*self.segment(name)?);
        retry_upload(&self.core.env, wait, &uploader, &|| uploader.flush().boxed()).await.map_err(Error::unknown)
    }

    /// Ends the history of a name that was just removed. Only a mirrored node waits for its store.
    pub(super) async fn end_history(&self, name: &Name, wait: Duration) -> Result<(), Error> {
        let Some(histories) = &self.core.histories else { return Ok(()) };
        let mark = || histories.mark_removed(name).boxed();
        if histories.setup.is_mirrored() {
            return retry(&self.core.env, wait, &mark).await.map_err(Error::unknown);
        }
        if let Err(error) = mark().await {
            tracing::warn!(%name, %error, "a removed name keeps its history, which an agent would import");
        }
        Ok(())
    }

    fn histories(&self, serves: fn(HistoryRole) -> bool) -> Result<Arc<Histories>, Error> {
        self.core.histories.clone().filter(|histories| serves(histories.setup.role)).ok_or_else(|| {
            Error::new(Code::Invalid, "this node has no access to histories for this request")
                .hint("set global.url, global.layout and global.key on it; see docs/bucket.md")
        })
    }

    fn segment(&self, name: &Name) -> Result<Arc<Segment>, Error> {
        self.core.now().state.by_name(name).cloned().ok_or_else(|| no_such_name(name))
    }
}
