//! Sends a backup of the cluster's metadata to a client, as a sequence of records.

use cairn_client_protocol::api::{Code, Error, WAIT_MAX};
use cairn_client_protocol::wire::{AskBackup, BackupAnswer, BackupOf, Kind, RefusalCode, WireError};
use cairn_store::access::{Names, Right};
use cairn_store::level::Level;
use cairn_store::meta::{Backup, Phase};

use super::{ServePermit, Transfers, too_busy};
use crate::access::gate::caller::Caller;
use crate::cluster::framing;
use crate::env::Stream;
use crate::global::salvage;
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
        BackupOf::Stored(named) => {
            let cluster = salvage::former(&transfers.global, named).await?;
            let stored = salvage::newest_backup(&transfers.global, cluster).await?;
            Ok(salvage::from_manifests(&transfers.global, cluster).await?.over(stored))
        }
        BackupOf::Manifests(named) => {
            let cluster = salvage::former(&transfers.global, named).await?;
            let salvage = salvage::from_manifests(&transfers.global, cluster).await?;
            if salvage.backup.state.segments.is_empty() {
                let none = format!("cluster {cluster} has no intact manifest in global storage");
                return Err(
                    Error::new(Code::NotFound, none).hint("see `cairn global status`, and docs/global-storage.md")
                );
            }
            Ok(salvage.backup)
        }
    }
}
