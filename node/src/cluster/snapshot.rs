//! Transfers the replicated state to a member that is far behind, in checksummed frames of bounded size.

use std::time::Duration;

use bincode::Options;
use cairn_client_protocol::wire::{self, Kind, WireError};
use cairn_store::meta::snapshot::Loader;
use cairn_store::record::bincode_options;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Cluster;
use crate::cluster::framing;
use crate::env::{Disk, Env, Stream};
use crate::raft::machine::{SNAPSHOT_MARGIN, Snapshot};
use crate::raft::message::{SnapshotHeader, SnapshotReply};
use crate::raft::types::Vote;
use crate::support::stop::Fault;

/// Sends a snapshot and waits until it is installed. `limit` is the time-out for each frame.
pub async fn send(
    env: &Env,
    mut stream: Box<dyn Stream>,
    vote: Vote,
    snapshot: Snapshot,
    limit: Duration,
) -> Result<SnapshotReply, String> {
    let late = || "the snapshot transfer to the member timed out".to_owned();
    let text = |e: WireError| e.to_string();
    let head = encode(&SnapshotHeader::new(vote, snapshot.meta))?;
    let begun = wire::send_bytes(&mut stream, Kind::Snapshot, &head);
    env.timeout(limit, begun).await.ok_or_else(late)?.map_err(text)?;
    framing::send(env, &mut stream, Kind::SnapshotPiece, snapshot.snapshot.records(), limit).await?;
    let (kind, body) = env.timeout(limit, wire::receive_bytes(&mut stream)).await.ok_or_else(late)?.map_err(text)?;
    if kind != Kind::SnapshotDone as u16 {
        return Err("the member replied with an unexpected frame".into());
    }
    decode::<Result<SnapshotReply, String>>(&body)?
}

/// Receives and installs a snapshot. `head` is its first frame, which the caller has already read.
///
/// `is_admitted` is checked for each piece: a peer could otherwise begin a snapshot, and finish it after it has lost its
/// rights.
pub async fn receive(
    cluster: &Cluster,
    mut stream: Box<dyn Stream>,
    head: &[u8],
    is_admitted: impl Fn() -> bool,
) -> Result<Box<dyn Stream>, WireError> {
    let head: SnapshotHeader = decode(head).map_err(WireError::Body)?;
    let mut loader = Loader::default();
    // The new snapshot must fit on the disk beside the current one.
    let free = cluster.env.on_disk(Disk::space).await.map_or(u64::MAX, |space| space.free);
    let mut room = free.saturating_sub(SNAPSHOT_MARGIN);
    loop {
        let piece = cluster.env.timeout(cluster.limits.idle, wire::receive_bytes(&mut stream)).await;
        let (kind, piece) = piece.ok_or_else(|| WireError::Io(std::io::ErrorKind::TimedOut.into()))??;
        if !is_admitted() {
            return Err(WireError::Io(std::io::ErrorKind::PermissionDenied.into()));
        }
        if kind != Kind::SnapshotPiece as u16 {
            return Err(WireError::Kind { found: kind, wanted: Kind::SnapshotPiece as u16 });
        }
        if piece.is_empty() {
            break;
        }
        let Some(left) = room.checked_sub(piece.len() as u64) else { return Err(no_room(cluster).await) };
        room = left;
        loader.add(&piece).map_err(|e| WireError::Body(e.to_string()))?;
    }
    let state = loader.finish().map_err(|e| WireError::Body(e.to_string()))?;
    // Everything in a snapshot is committed.
    if head.last_log_id.is_some_and(|last| cluster.view.borrow().is_replaced_by(&last)) {
        cluster.stop.fault(Fault::Forgotten);
        return Err(WireError::Body(Fault::Forgotten.to_string()));
    }
    let vote = head.vote;
    let snapshot = Snapshot { meta: head.into_meta(), snapshot: state };
    let installed = cluster.raft.install_full_snapshot(vote, snapshot).await;
    let installed = installed.map(|reply| SnapshotReply { vote: reply.vote }).map_err(|e| e.to_string());
    let body = encode(&installed).map_err(WireError::Body)?;
    wire::send_bytes(&mut stream, Kind::SnapshotDone, &body).await?;
    Ok(stream)
}

/// Rejects a snapshot that does not fit, after a delay because the leader retries immediately. The node keeps serving
/// what it has.
async fn no_room(cluster: &Cluster) -> WireError {
    tracing::warn!("not enough disk space for a metadata snapshot: this node cannot catch up");
    cluster.env.clock.sleep(cluster.limits.idle).await;
    WireError::Io(std::io::ErrorKind::StorageFull.into())
}

fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, String> {
    bincode_options().serialize(value).map_err(|e| e.to_string())
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    bincode_options().deserialize(bytes).map_err(|e| e.to_string())
}
