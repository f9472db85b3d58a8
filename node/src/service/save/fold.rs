//! A fold: a keeper turns the records of a commit log into the next version (R25).
//!
//! It merges them into one patch of a local copy, and replicates the result like a save. The keepers keep their records,
//! so a fold waits only briefly for other nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error, SaveRequest};
use cairn_client_protocol::wire::patches::Predecessor;
use cairn_store::commit_log::LogBase;
use cairn_store::disk::{empty_patch_file, read_patch_file};
use cairn_store::id::{CopyId, RequestId};
use cairn_store::meta::{Command, Fold, LogCommand, Rejection, State, keepers};
use cairn_store::plan::place::Wish;
use cairn_store::segment::{Ack, Segment, VersionRecord};

use super::content::Content;
use super::inputs::CopyInputs;
use super::patcher::{Patcher, Prepared, is_lost_parent, prepare};
use super::safety::{give_way, guard_predecessor};
use super::transfer::{Replication, Tolerance};
use super::{Permit, Target};
use crate::commit_log::KeptLog;
use crate::core::Core;
use crate::env::Disk;
use crate::support::jobs::Meter;

/// Time-out of the look-up and of the commit.
const RAFT_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for which a fold waits for its targets, in addition to twice the time of its own copy.
const LINGER_MAX: Duration = Duration::from_millis(250);

/// Commits the confirmed records of a log. With `closes`, seals the log and commits all its records.
pub(crate) async fn fold(core: &Arc<Core>, log: &KeptLog, closes: bool) -> Result<(), Error> {
    let permit =
        core.logs.folding.clone().acquire_owned().await.map_err(|_| Error::unavailable("the node is stopping"))?;
    let state = core.cluster.read(core.env.clock.now() + RAFT_TIMEOUT).await?.state;
    let pending = if closes { state.closable_log(log.segment) } else { state.open_log(log.segment) };
    let (Some(known), Some(head), Some(segment), Some(record)) = (
        pending,
        keepers::head(&state, log.segment, log.id),
        state.segments.get(&log.segment),
        state.head_of(log.segment),
    ) else {
        return Ok(());
    };
    let position = if closes { log.seal().position } else { log.state().confirmed };
    let has_head = keepers::held_head(&state, log.segment, log.id, core.me()).is_some();
    if !closes && position <= head.position {
        return Ok(());
    }
    if closes && log.seal().is_recovered {
        core.logs.note_end(log.segment, known, position).await;
    }
    if position == head.position && has_head && known.is_open {
        return propose(core, LogCommand::Close { segment: log.segment, log: log.id, position }).await.map(drop);
    }
    let (request, meter) = (RequestId(core.env.uuid()), Arc::default());
    let folding = Folding { core, log, state: &state, segment, head, record, position, closes, request, meter };
    let Err(error) = folding.run((None, permit)).await else { return Ok(()) };
    Err(if give_way(core, &error).await {
        Error { code: Code::Unavailable, retryable: true, ..error }
    } else {
        error
    })
}

/// Returns whether the command was applied. Another keeper may have been faster.
async fn propose(core: &Core, command: LogCommand) -> Result<bool, Error> {
    match core.cluster.propose_and_see(Command::Log(command), core.env.clock.now() + RAFT_TIMEOUT).await? {
        Ok(_) => Ok(true),
        Err(Rejection::LogChanged | Rejection::HeadMoved { .. } | Rejection::NoSuchSegment) => Ok(false),
        Err(rejection) => Err(Error::new(Code::Internal, rejection.to_string())),
    }
}

struct Folding<'a> {
    core: &'a Arc<Core>,
    log: &'a KeptLog,
    state: &'a State,
    segment: &'a Segment,
    head: LogBase,
    /// The head's record.
    record: &'a VersionRecord,
    /// The last record to include.
    position: u64,
    closes: bool,
    request: RequestId,
    meter: Arc<Meter>,
}

impl Folding<'_> {
    async fn run(&self, permit: Permit) -> Result<(), Error> {
        let Self { core, log, segment, position, closes, request, .. } = *self;
        let begun = core.env.clock.now();
        let (content, own) = self.prepare().await?;
        let wish =
            Wish { owner: Some(core.me()), size: content.opened.size(), tie: core.env.rng.next(), ..Wish::default() };
        let mut transfer = Replication::begin(self.inputs(content), own, wish, permit, Ack::Local, Tolerance::Single);
        Box::pin(guard_predecessor(transfer.inputs())).await?;
        let table = transfer.until_enough().await?;
        let silent = log.state().silent.clone();
        transfer
            .linger(LINGER_MAX + 2 * core.env.clock.now().saturating_sub(begun), |node| !silent.contains(node))
            .await?;
        // A slow target must not hold up other folds.
        transfer.release_permit();

        let fold = Fold {
            segment: segment.id,
            log: log.id,
            request,
            node: core.me(),
            after: segment.head,
            position,
            closes,
            size: table.size(),
            digest: table.digest(),
            receipts: transfer.receipts(),
        };
        if propose(core, LogCommand::Fold(fold)).await? {
            core.metrics.saved(core.env.clock.now().saturating_sub(begun));
            transfer.finish_in_background(segment.head.next());
        }
        Ok(())
    }

    /// Applies the records to the first intact parent: the head's local copy, the base's, or the head from another node.
    async fn prepare(&self) -> Result<Prepared, Error> {
        let Self { core, state, segment, head, record, .. } = *self;
        let patcher = Patcher { core, meter: &self.meter };
        let _head = core.storage.keep(segment.id, head.version).await;
        let (base, _base) = self.log.state().base.clone();
        // The head of an earlier close may have one record more than this keeper.
        for parent in [head, base].into_iter().filter(|parent| parent.position <= self.position) {
            let Some(copy) = core.storage.find_copy(segment.id, parent.version, parent.digest).await else {
                continue;
            };
            if let Some(prepared) = self.apply(&patcher, copy, parent.position).await? {
                return Ok(prepared);
            }
        }
        let deadline = core.env.clock.now() + RAFT_TIMEOUT;
        let copy = patcher.fetch(state, (segment, head.version, record), self.request, deadline).await?;
        self.apply(&patcher, copy, head.position)
            .await?
            .ok_or_else(|| Error::new(Code::Corrupt, "the base of its log is damaged"))
    }

    /// Applies the records that follow `after` to a copy. Returns `None` if that copy is missing or damaged.
    async fn apply(&self, patcher: &Patcher<'_>, copy: CopyId, after: u64) -> Result<Option<Prepared>, Error> {
        let (files, positions) = (self.log.state().files, after + 1..=self.position);
        let read = move |disk: &Disk| {
            let file = match positions.is_empty() {
                true => empty_patch_file(disk.read_info(copy)?.size)?,
                false => disk.read_log(files, positions)?,
            };
            Ok((read_patch_file(&file)?, file))
        };
        let read = self.core.env.on_disk(read).await;
        let ((patch, data_at), file) = read.map_err(|error| Error::new(Code::Corrupt, error.to_string()))?;
        match patcher.apply_to(self.segment, copy, patch, (Arc::new(file), data_at)).await {
            Ok((parent, patched)) => Ok(Some(prepare(String::new(), parent, patched, None))),
            Err(error) if is_lost_parent(&error) => Ok(None),
            Err(error) => Err(patcher.explain(&error)),
        }
    }

    /// Describes the fold as the save whose copies it makes.
    fn inputs(&self, content: Content) -> CopyInputs {
        let Segment { id, kind, epoch, head, keep, registered, .. } = *self.segment;
        let request = SaveRequest {
            request: self.request,
            wait: RAFT_TIMEOUT,
            name: self.segment.name.clone(),
            file: String::new(),
            kind,
            replicas: self.record.wanted,
            ack: Ack::Local,
            keep,
            if_version: Some(head),
            epoch: Some(epoch),
            labels: BTreeMap::new(),
            archive: None,
        };
        let target = Target { segment: id, registered: registered.request, epoch, head, new: false, keep };
        CopyInputs::new(
            self.core,
            &Arc::new(request),
            target,
            Predecessor { segment: id, version: head },
            content,
            &self.meter,
        )
    }
}
