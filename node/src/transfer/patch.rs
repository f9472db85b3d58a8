//! Transfers a version as a patch of one that the receiver has ([`cairn_client_protocol::wire::patches`]).
//!
//! A push and a pull differ only in their first and last frame. `PatchSource` is the sender's side of the rest, and
//! `PatchReceiver` the receiver's. A receiver that declines the patch gets the version by another transfer.
//!
//! - `push`: both sides of a push. `pull`: the loader's side of a pull, whose other side is in [`super::serve`].
//! - `small`: a push in one message, to a holder that has the parent.

pub(super) mod pull;
pub(super) mod push;
pub(super) mod small;

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, PoisonError};

use cairn_client_protocol::wire::patches::{Changes, EDITS_SENT_MAX};
use cairn_client_protocol::wire::ranges::{Ask, HoleList};
use cairn_client_protocol::wire::{self, WireError};
use cairn_store::digest::{BlockTable, Digest, table_len};
use cairn_store::disk::PatchedCopy;
use cairn_store::patch::Patch;
use cairn_store::plan::patch::{changed_blocks, is_worthwhile};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::Transfers;
use super::range_sender::{RangeSender, holes_of, out_of_place};
use crate::env::catalogue::Held;
use crate::env::{PayloadLimits, Progress, ReadAt, Sink, Stream};
use crate::storage::patches::{PatchTurn, Patched, Patching, SmallPatch};
use crate::support::jobs::Meter;
use crate::support::metrics::Metrics;

/// Maximum number of new zeros in a patch that is received. The sender hears nothing while they are hashed.
const ZEROS_BYTES_MAX: u64 = 1 << 30;

/// A version that can be sent as a patch.
#[derive(Clone)]
pub struct PatchSource {
    /// The whole version.
    pub content: Arc<dyn ReadAt>,
    /// Its block table.
    pub table: Arc<BlockTable>,
    /// What is known of its changed pages.
    pub history: History,
    /// The client's patch, if it fits into one message.
    pub small: Option<Arc<SmallPatch>>,
}

/// The source of a version's changed pages.
#[derive(Clone)]
pub enum History {
    /// There is none, so whole blocks are sent.
    Unknown,
    /// The patch from the one version with this digest.
    Parent(Digest, Arc<Patch>),
    /// The same version in a stack.
    Stack(Arc<PatchedCopy>),
}

impl History {
    /// Returns the patch from the version with this digest. This call blocks.
    pub(crate) fn since(&self, digest: Digest) -> Option<Patch> {
        match self {
            Self::Unknown => None,
            Self::Parent(parent, patch) => (*parent == digest).then(|| Patch::clone(patch)),
            // Damaged records only cost precision here.
            Self::Stack(version) => version.changes_since(digest, EDITS_SENT_MAX).ok()?,
        }
    }
}

impl PatchSource {
    /// Describes a version that no client has handed over as a patch.
    pub fn new(content: Arc<dyn ReadAt>, table: Arc<BlockTable>, history: History) -> Self {
        Self { content, table, history, small: None }
    }

    /// Describes the changes since the receiver's version, and sends the data that it requests. Returns the connection
    /// and the number of bytes sent.
    pub(super) async fn send(
        &self,
        transfers: &Transfers,
        mut stream: Box<dyn Stream>,
        since: Digest,
        progress: Progress,
    ) -> Result<(Box<dyn Stream>, u64), WireError> {
        let history = self.history.clone();
        let known = transfers.env.blocking(move || history.since(since)).await?;
        let mut message = Vec::new();
        if let Some(patch) = known {
            wire::send(&mut message, &Changes::Known(patch)).await?;
        } else {
            let holes = holes_of(&transfers.env, &self.content).await?;
            wire::send(&mut message, &Changes::Unknown(HoleList::of(&holes))).await?;
            message.extend_from_slice(self.table.as_bytes());
        }
        let described = async { stream.write_all(&message).await.and(stream.flush().await) };
        let limit = transfers.time_limit_for(message.len() as u64);
        transfers.env.timeout(limit, described).await.ok_or(io::Error::from(ErrorKind::TimedOut))??;

        let mut sender = RangeSender::new(transfers, self.content.clone(), self.table.size(), progress);
        match sender.next(stream).await? {
            (stream, Ask::End) => Ok((stream, sender.sent)),
            (_, other) => Err(out_of_place(&other)),
        }
    }
}

/// The reason why a receiver has not made a version from a patch.
#[derive(Debug, thiserror::Error)]
enum Declined {
    /// The patch is too large, or the parent cannot take it.
    #[error("this node needs the whole version")]
    NeedsWhole,
    /// The sender's block table or data is wrong.
    #[error("the patched version does not match its digest")]
    Mismatch,
    /// The local disk is full or has failed.
    #[error(transparent)]
    Disk(io::Error),
}

/// The receiver's side of one transfer.
struct PatchReceiver<'a> {
    transfers: &'a Transfers,
    parent: Held,
    /// The size and the digest of the new version.
    wanted: (u64, Digest),
    limits: PayloadLimits,
    meter: Arc<Meter>,
}

/// A verified version, and the number of its bytes that were transferred.
type Received = Result<(Patched, u64), Declined>;

impl PatchReceiver<'_> {
    /// Receives the changes, and requests and applies their data.
    async fn run(
        &self,
        mut stream: Box<dyn Stream>,
        turn: PatchTurn,
    ) -> Result<(Box<dyn Stream>, Received), WireError> {
        let Self { transfers, .. } = self;
        let begun = match self.receive_patch(&mut stream).await? {
            Ok(patch) => self.begin(turn, patch).await,
            Err(declined) => Err(declined),
        };
        let (patch, patching) = match begun {
            Ok(begun) => begun,
            Err(declined) => {
                return transfers.send_reply(&mut stream, &Ask::End).await.map(|()| (stream, Err(declined)));
            }
        };
        let (length, state) = (patch.data_bytes(), Arc::new(Mutex::new(Ok(patching))));
        if length > 0 {
            transfers.send_reply(&mut stream, &Ask::Bytes(patch.data().collect())).await?;
            let sink =
                PatchSink { state: state.clone(), metrics: transfers.metrics.clone(), meter: self.meter.clone() };
            stream = stream.receive_payload(&transfers.env, length, Box::new(sink), self.limits).await?;
        }
        transfers.send_reply(&mut stream, &Ask::End).await?;
        let finish = move || take(&state)?.finish();
        let patched = self.meter.while_ticking(&transfers.env, transfers.env.blocking(finish)).await?;
        let received = patched.map_err(|error| self.declined_after(error)).and_then(|patched| {
            if patched.content().table().digest() != self.wanted.1 {
                transfers.metrics.checksum_failures.inc();
                return Err(Declined::Mismatch);
            }
            transfers.metrics.reused.inc_by(patch.size() - length);
            Ok((patched, length))
        });
        Ok((stream, received))
    }

    /// Returns the patch that the sender describes, or that follows from its block table.
    async fn receive_patch(&self, stream: &mut Box<dyn Stream>) -> Result<Result<Patch, Declined>, WireError> {
        let (Self { transfers, .. }, (size, digest), parent) = (self, self.wanted, self.parent.copy);
        let holes = match transfers.receive_frame(stream, self.limits.idle).await? {
            Changes::Known(patch) => {
                return Ok(Some(patch).filter(|patch| patch.size() == size).ok_or(Declined::Mismatch));
            }
            Changes::Unknown(holes) => holes.checked(size)?,
        };
        let mut table = vec![0; usize::try_from(table_len(size)).unwrap_or(0)];
        let read = transfers.env.timeout(transfers.time_limit_for(table_len(size)), stream.read_exact(&mut table));
        read.await.ok_or(io::Error::from(ErrorKind::TimedOut))??;
        let Ok(table) = BlockTable::checked(size, &table, digest) else { return Ok(Err(Declined::Mismatch)) };
        let old = transfers.env.on_disk(move |disk| disk.read_toc(parent)).await.map_err(|_| Declined::NeedsWhole);
        Ok(old.map(|old| changed_blocks(&old.table, &table, holes.ranges(), EDITS_SENT_MAX)))
    }

    async fn begin(&self, turn: PatchTurn, patch: Patch) -> Result<(Patch, Patching), Declined> {
        let zeros = patch.new_zeros(self.parent.size);
        if !is_worthwhile(patch.data_bytes(), patch.size()) || zeros > ZEROS_BYTES_MAX {
            return Err(Declined::NeedsWhole);
        }
        match self.transfers.storage.begin_patch(turn, self.parent.copy, patch.clone()).await {
            Ok(Ok(patching)) => Ok((patch, patching)),
            Ok(Err(_)) => Err(Declined::NeedsWhole),
            Err(error) => Err(self.declined_after(error)),
        }
    }

    fn declined_after(&self, error: io::Error) -> Declined {
        if error.kind() != ErrorKind::InvalidData {
            return Declined::Disk(error);
        }
        tracing::warn!(copy = %self.parent.copy, %error, "cannot patch an earlier version");
        self.transfers.storage.suspect(self.parent.copy);
        Declined::NeedsWhole
    }
}

/// The patch that is being written, or the error that has ended it.
type SharedPatching = Arc<Mutex<io::Result<Patching>>>;

fn take(state: &SharedPatching) -> io::Result<Patching> {
    std::mem::replace(&mut state.lock().unwrap_or_else(PoisonError::into_inner), Err(ErrorKind::Interrupted.into()))
}

/// Appends a payload to a patch. After an error it discards the rest, so that the connection can carry the refusal.
struct PatchSink {
    state: SharedPatching,
    metrics: Metrics,
    meter: Arc<Meter>,
}

impl Sink for PatchSink {
    fn block(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.metrics.received.inc_by(bytes.len() as u64);
        self.meter.add(bytes.len() as u64);
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if let Ok(Err(error)) = state.as_mut().map(|patching| patching.append(bytes)) {
            *state = Err(error);
        }
        Ok(())
    }
}
