//! Sends a backup of the cluster's metadata to a client, as a sequence of records.

use cairn_client_protocol::api::{Code, Error, WAIT_MAX};
use cairn_client_protocol::wire::{AskBackup, BackupAnswer, BackupOf, Kind, RefusalCode, WireError};
use cairn_node_history::format::secrets::Secrets;
use cairn_store::access::{Names, Right};
use cairn_store::id::ClusterId;
use cairn_store::level::Level;
use cairn_store::meta::{Backup, Phase};

use super::{ServePermit, Transfers, too_busy};
use crate::access::gate::caller::Caller;
use crate::cluster::framing;
use crate::env::Stream;
use crate::global::salvage;
use crate::history::salvage::Heads;
use crate::storage::refusal;

/// Serves one backup request. A backup of this cluster includes everything committed before the request. It is sent
/// from a clone of the state, so it does not block commits. `reads` is the highest level that the client can read.
pub async fn serve(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    ask: AskBackup,
    reads: Level,
    caller: &Caller,
) -> Result<Box<dyn Stream>, WireError> {
    let found = find_for(transfers, ask, caller).await;
    caller.audit("backup", "", None, found.as_ref().err());
    let (found, _permit) = match found {
        Ok((found, permit)) if reads == Level::FIRST => (found.at_first_level(), permit),
        Ok(found) => found,
        Err(error) => {
            let code = match error.code {
                Code::Unavailable => RefusalCode::Busy,
                Code::Denied => RefusalCode::Stranger,
                Code::NotFound => RefusalCode::Gone,
                _ => RefusalCode::Other,
            };
            let hint = error.hint.map_or_else(String::new, |hint| format!(" ({hint})"));
            transfers.send_reply(&mut stream, &BackupAnswer(Err(refusal(code, error.message + &hint)))).await?;
            return Ok(stream);
        }
    };
    transfers.send_reply(&mut stream, &BackupAnswer(Ok(()))).await?;
    let (revision, segments) = (found.state.revision, found.state.segments.len());
    let (env, limit) = (&transfers.env, transfers.limits.idle);
    framing::send(env, &mut stream, Kind::BackupPiece, found.records(), limit).await.map_err(WireError::Body)?;
    tracing::info!(revision, segments, of = ?ask.of, "sent a metadata backup");
    Ok(stream)
}

/// Returns the backup, and the permit to send it.
async fn find_for(transfers: &Transfers, ask: AskBackup, caller: &Caller) -> Result<(Backup, ServePermit), Error> {
    caller.check(Right::Operate, Names::All)?;
    let permit = transfers.acquire_serve_permit_for(caller).await;
    let permit = permit.ok_or_else(|| Error::unavailable(too_busy().message))?;
    let found = find(transfers, ask).await?;
    // The read has brought this node up to date, and may have shown that the key was revoked.
    caller.check(Right::Operate, Names::All)?;
    Ok((found, permit))
}

async fn find(transfers: &Transfers, ask: AskBackup) -> Result<Backup, Error> {
    match ask.of {
        BackupOf::Cluster => {
            let state = transfers.logs.read(&|_| true, transfers.env.clock.now() + ask.wait.min(WAIT_MAX)).await?;
            if state.phase() == Some(Phase::Loading) {
                let half =
                    "the cluster is being restored and its metadata is incomplete; see `cairn cluster recovery`";
                return Err(Error::new(Code::Conflict, half));
            }
            Ok(Backup { taken: transfers.env.clock.wall(), state })
        }
        BackupOf::Stored(named) => Box::pin(stored(transfers, named)).await,
        BackupOf::Manifests(named) => Box::pin(rebuilt(transfers, named)).await,
    }
}

/// Returns a former cluster's newest backup, with the versions that it has uploaded since.
async fn stored(transfers: &Transfers, named: Option<ClusterId>) -> Result<Backup, Error> {
    let (cluster, heads) = former(transfers, named).await?;
    let secrets = transfers.histories.as_ref().map_or(Secrets::UNENCRYPTED, |it| it.setup.secrets.clone());
    let stored = salvage::newest_backup(&transfers.global, cluster, &secrets).await?;
    let taken = stored.taken;
    let backup = salvage::from_manifests(&transfers.global, cluster).await?.over(stored);
    match heads {
        Some(heads) => heads.merge(backup, Some(taken)).await,
        None => Ok(backup),
    }
}

/// Returns a backup that has only the versions which a former cluster has uploaded.
async fn rebuilt(transfers: &Transfers, named: Option<ClusterId>) -> Result<Backup, Error> {
    let (cluster, heads) = former(transfers, named).await?;
    let mut backup = salvage::from_manifests(&transfers.global, cluster).await?.backup;
    let key_error = heads.as_ref().and_then(Heads::key_error);
    let hint = match heads {
        Some(heads) => {
            backup = heads.merge(backup, None).await?;
            "see `cairn global status`, and docs/global-storage.md"
        }
        None => "if it has written histories, set global.layout and global.key; see docs/global-storage.md",
    };
    if backup.state.segments.is_empty() {
        let none = format!("cluster {cluster} has no intact manifest in global storage");
        return Err(key_error.unwrap_or_else(|| Error::new(Code::NotFound, none).hint(hint)));
    }
    Ok(backup)
}

/// Returns the cluster to restore, and the heads of all histories if this node reads any.
async fn former(transfers: &Transfers, named: Option<ClusterId>) -> Result<(ClusterId, Option<Heads<'_>>), Error> {
    transfers.global.readable().map_err(salvage::unavailable)?;
    let heads = match &transfers.histories {
        Some(histories) => Some(Heads::read(histories).await?),
        None => None,
    };
    let writers = heads.as_ref().map(Heads::clusters).unwrap_or_default();
    match salvage::former(&transfers.global, named, writers).await {
        Ok(cluster) => Ok((cluster, heads)),
        Err(none) if none.code == Code::NotFound => Err(heads.and_then(|heads| heads.key_error()).unwrap_or(none)),
        Err(error) => Err(error),
    }
}
