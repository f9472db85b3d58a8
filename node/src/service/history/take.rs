//! Takes a history for a client: checks the head's holder, imports the newest version, and replaces the head.
//!
//! The head is replaced last. A failed download therefore disturbs no other machine, and each step can be repeated.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cairn_client_protocol::api::history::{TakeHistory, TakeOptions, Taken, Taking, Which};
use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::{Admission, Tip};
use cairn_store::archive::history::{Cursor, CursorState};
use cairn_store::disk::Disk;
use cairn_store::id::{RequestId, SegmentId};
use cairn_store::lease::LEASE_MAX;
use cairn_store::meta::{Command, Rejection, Request, Scope, State};
use cairn_store::segment::{Segment, Version};

use crate::history::{Histories, UntakenImport, Wanted, download};
use crate::service::Service;
use crate::service::errors::answer;
use crate::service::step::until;
use crate::support::jobs::Meter;

/// Longest interval between two checks of a lease that an outage has prolonged.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval and number of the checks for the space of a removed segment.
const ROOM_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const ROOM_CHECKS_MAX: u32 = 75;

pub(super) struct Take<'a> {
    pub(super) service: &'a Service,
    pub(super) histories: Arc<Histories>,
    pub(super) request: &'a TakeHistory,
    pub(super) meter: Arc<Meter>,
    pub(super) has_recorded_start: AtomicBool,
    pub(super) has_read_tip: AtomicBool,
}

/// Returns `false` for a segment that was only imported. The take of its head may have failed.
pub(super) fn has_had_owner(segment: &Segment) -> bool {
    segment.owner.is_some() || segment.claimed.is_some()
}

impl Take<'_> {
    pub(super) async fn attempt(&self) -> Result<Taking, Error> {
        let turn = self.histories.turns.wait(&self.request.name).await;
        // The node may just have started.
        self.histories.read_state().await?;
        self.histories.record_start().await?;
        self.has_recorded_start.store(true, Ordering::Relaxed);
        let mut could_read = false;
        let taking = self.read_and_continue(&mut could_read).await;
        self.has_read_tip.fetch_or(could_read, Ordering::Relaxed);
        drop(turn);
        let TakeOptions { standby, has_seen_lease, .. } = self.request.options;
        if standby
            && !has_seen_lease
            && self.histories.setup.serves_one_agent()
            && matches!(taking, Ok(Taking::Leased { .. }))
            && let Err(error) = self.service.core.env.on_disk(Disk::mark_standby).await
        {
            tracing::error!(%error, "failed to record that this machine stands by; a mistyped URL would not be refused");
        }
        match &taking {
            Err(error) if error.code == Code::Unavailable => self.histories.record_outage(could_read).await,
            // The caller takes this lease for expired, and would ask again without a pause.
            Ok(Taking::Leased { tag, left }) if self.request.expired.as_ref() == Some(tag) => {
                self.service.core.env.clock.sleep(OUTAGE_CHECK_INTERVAL.min(*left)).await
            }
            _ => {}
        }
        taking
    }

    async fn read_and_continue(&self, could_read: &mut bool) -> Result<Taking, Error> {
        let TakeHistory { name, options, expired, .. } = self.request;
        // A standby asks every few seconds for months, and the store charges for each listing and each byte.
        if options.has_seen_lease
            && expired.is_none()
            && let Some((tip, lease)) = self.histories.read_lease(name).await?
        {
            *could_read = true;
            if let Some(leased) = self.check_holder(&tip, Admission::AfterLease(lease)).await? {
                return Ok(leased);
            }
        }
        let (tip, state) = self.histories.read_tip(name).await?;
        *could_read = true;
        self.continue_from(&tip, &state).await
    }

    async fn continue_from(&self, tip: &Tip, state: &State) -> Result<Taking, Error> {
        let TakeHistory { name, options, .. } = self.request;
        let core = &self.service.core;
        let segment = state.by_name(name).map(Arc::as_ref);
        let is_empty = tip.version == Version::NONE;
        let is_foreign = tip.head().is_some_and(|head| head.terms.cluster != core.cluster.id());
        let was_foreign = is_foreign || self.untaken(segment).is_some_and(|import| import.was_foreign);
        if options.only_import && (is_empty || segment.is_some_and(has_had_owner)) {
            return Ok(Taking::Done(None));
        }
        let lease = self.histories.lease_of_other_boot(tip);
        let admission = lease.map_or_else(|| tip.admission(state, segment), Admission::AfterLease);
        if let Some(leased) = self.check_holder(tip, admission).await? {
            return Ok(leased);
        }
        let mut imported = None;
        let has_other_pins = is_foreign && self.histories.setup.is_mirrored() && !tip.keeps_same_versions(segment);
        if !tip.is_continued_by(state, segment) || ((options.roll_back_to.is_some() || has_other_pins) && !is_empty) {
            imported = Some(self.import(tip, state, segment).await?);
        } else if is_empty && segment.is_none_or(|segment| segment.head == Version::NONE) {
            self.begin_empty(tip, segment).await?;
        }
        let state = core.now().state;
        let segment =
            state.by_name(name).filter(|it| options.roll_back_to.is_some() || tip.is_continued_by(&state, Some(it)));
        let segment = segment.ok_or_else(|| Error::unavailable(format!("{name} has changed during its import")))?;
        if imported.is_some() {
            self.histories.untaken.insert(&state, segment, was_foreign);
        }
        let uploader = self.histories.uploader(segment);
        if options.roll_back_to.is_some() {
            uploader.expect_rollback(tip);
        }
        uploader.take(tip, &state).await?;
        self.histories.untaken.remove(segment);
        Ok(Taking::Done(Some(Taken { stored: tip.newest(), was_foreign, imported, ..self.taken(segment) })))
    }

    /// Returns the import of an earlier attempt, if the segment has been unused since.
    fn untaken(&self, segment: Option<&Segment>) -> Option<UntakenImport> {
        self.histories.untaken.get(segment.filter(|segment| !has_had_owner(segment))?)
    }

    async fn begin_empty(&self, tip: &Tip, registered: Option<&Segment>) -> Result<(), Error> {
        let TakeHistory { name, options, .. } = self.request;
        let kind = options.create.ok_or_else(|| self.nothing_to_continue(tip))?;
        if registered.is_some() {
            return Ok(());
        }
        let core = &self.service.core;
        let segment = SegmentId(core.env.uuid());
        self.propose(Command::Register { request: self.step(), name: name.clone(), segment, owner: core.me(), kind })
            .await
    }

    fn nothing_to_continue(&self, tip: &Tip) -> Error {
        let (name, address) = (&self.request.name, self.histories.setup.objects.address());
        if !tip.is_removed() {
            let error = Error::new(Code::NotFound, format!("{address} has no version of {name}"));
            return error.hint("check the URL and the name");
        }
        Error::new(Code::NotFound, format!("{address} has no version of {name} to continue, because it was removed"))
            .hint(format!("unless it was purged, get its files with `cairn load {name} --from URL --out PATH`"))
    }

    /// Returns the reply for a caller that has to wait.
    async fn check_holder(&self, tip: &Tip, admission: Admission) -> Result<Option<Taking>, Error> {
        let TakeHistory { name, options, expired, .. } = self.request;
        let Some(found) = &tip.found else { return Ok(None) };
        match admission {
            Admission::AfterLease(lease) => {
                let lease = lease.min(LEASE_MAX);
                let leased = |left| Taking::Leased { tag: found.tag.0.clone(), left };
                if options.standby {
                    self.histories.refuse_unfit(name).await?;
                }
                let rest = self.histories.rest_after_outage(name, &found.tag, lease).await?;
                if expired.as_ref() == Some(&found.tag.0) {
                    return Ok((!rest.is_zero()).then(|| leased(rest)));
                }
                let ignores_age = options.standby || !rest.is_zero();
                let age = if ignores_age { Duration::ZERO } else { self.histories.age_of_head(name).await? };
                Ok(Some(leased(lease.saturating_sub(age))))
            }
            Admission::ByForce if !options.force => {
                let message = format!("cluster {} writes the history of {name}", found.head.terms.cluster);
                let remedy = match self.histories.setup.lease() {
                    Some(_) => "pass --take-over".into(),
                    None => format!("run `cairn global adopt {name} --force`"),
                };
                Err(Error::new(Code::Conflict, message).hint(format!("if that cluster is gone, {remedy}")))
            }
            _ => Ok(None),
        }
    }

    async fn import(&self, tip: &Tip, state: &State, outdated: Option<&Segment>) -> Result<Version, Error> {
        let TakeHistory { name, options, .. } = self.request;
        if outdated.is_some() && !options.replace && self.untaken(outdated).is_none() {
            return Err(Error::new(
                Code::Conflict,
                format!("this cluster's {name} does not continue the history of that name"),
            )
            .hint("load the versions that you need, and then replace them with --force"));
        }
        self.service.core.storage.check_restored().await?;
        self.histories.refuse_unfit(name).await?;
        let mirrored = tip.head().filter(|_| self.histories.setup.is_mirrored());
        let (pins, kept) = mirrored.map(|head| (head.pins.clone(), head.kept.clone())).unwrap_or_default();
        let wanted = Wanted {
            pins,
            kept,
            which: options.roll_back_to.unwrap_or(Which::Newest),
            after: tip.epoch(),
            renumbered: options.roll_back_to.map(|_| tip.version.next()),
        };
        let size = tip.size().unwrap_or(0);
        let mut unremoved = outdated;
        let room = self.service.core.storage.room().await;
        if let Some(segment) = unremoved.take_if(|it| room < size && self.is_expendable(state, it)) {
            tracing::info!(%name, "removing the outdated local versions to make room for the download");
            self.remove(state, segment).await?;
            self.await_room(size, None).await;
        }
        let (import, version) = download(&self.histories, name, wanted, &self.meter).await?;
        if let Some(segment) = unremoved {
            self.remove(state, segment).await?;
        }
        self.propose(import).await?;
        // The agent's load comes next. Without room, it would delete replaced files that may have unsaved writes.
        if outdated.is_some() && self.histories.setup.serves_one_agent() {
            self.await_room(size, outdated).await;
        }
        Ok(version)
    }

    /// Returns whether an outdated segment may go before its successor has arrived, because its head was uploaded.
    fn is_expendable(&self, state: &State, segment: &Segment) -> bool {
        let uploaded = state.cursors.get(&segment.id).map_or(Version::NONE, |cursor| cursor.version);
        self.histories.setup.serves_one_agent() && uploaded >= segment.head
    }

    async fn remove(&self, state: &State, &Segment { id: segment, epoch, .. }: &Segment) -> Result<(), Error> {
        // The caller is an embedded node's only agent, so the lease is that of a dead one.
        if state.lease(segment).is_some() && self.histories.setup.lease().is_some() {
            self.propose(Command::Release { request: self.step(), segment, epoch }).await?;
        }
        self.propose(Command::Unregister { request: self.step(), segment, scope: Scope::Segment }).await
    }

    /// Gives the collector time to free `bytes`, or else all space of the segment `removed`. The next write reports a
    /// lack that remains.
    async fn await_room(&self, bytes: u64, removed: Option<&Segment>) {
        let core = &self.service.core;
        for _ in 0..ROOM_CHECKS_MAX {
            if core.storage.room().await >= bytes {
                return;
            }
            if let Some(segment) = removed
                && core.storage.copies_before(segment.id, segment.head.next()).await.is_empty()
                && self.histories.running(segment.id).is_none()
                && !core.env.disk.has_released_stacks()
            {
                return;
            }
            core.env.clock.sleep(ROOM_CHECK_INTERVAL).await;
        }
    }

    /// Lets a segment continue although the store has never replied, if it may. Otherwise returns the store's `error`.
    pub(super) async fn continue_offline(&self, error: Error) -> Result<Taking, Error> {
        let TakeHistory { name, options, .. } = self.request;
        let is_offline = error.code == Code::Unavailable
            && self.has_recorded_start.load(Ordering::Relaxed)
            && !self.has_read_tip.load(Ordering::Relaxed);
        let state = self.service.core.now().state;
        let segment = state.by_name(name).filter(|it| is_offline && Some(it.id) == options.offline);
        let Some((segment, &cursor)) = segment.and_then(|it| Some((it, state.cursors.get(&it.id)?))) else {
            return Err(error);
        };
        match cursor.state {
            CursorState::Writing => {}
            // The uploader checks the head before it writes, as it does after a crash.
            CursorState::Released if options.offline_after_release => {
                let to = Cursor { state: CursorState::Writing, ..cursor };
                self.histories.uploader(segment).record(Some(cursor), to).await?;
            }
            _ => return Err(error),
        }
        Ok(Taking::Done(Some(self.taken(segment))))
    }

    fn taken(&self, &Segment { id: segment, epoch, head, .. }: &Segment) -> Taken {
        let cluster = self.service.core.cluster.id();
        Taken { segment, epoch, head, cluster, stored: None, was_foreign: false, imported: None }
    }

    /// Returns a new id. Each attempt plans from the state, so it needs no earlier reply.
    fn step(&self) -> Request {
        let core = &self.service.core;
        until(core, RequestId(core.env.uuid()), self.histories.deadline())
    }

    async fn propose(&self, command: Command) -> Result<(), Error> {
        let Service { core, caller } = self.service;
        match core.cluster.propose_and_see(command.by(caller.who()), self.histories.deadline()).await? {
            Err(Rejection::NameTaken { .. }) => {
                Err(Error::unavailable("another request has just registered the name"))
            }
            reply => answer(core, &self.request.name, reply).map(drop),
        }
    }
}
