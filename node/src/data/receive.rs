//! The holder's side of a push: stores the bytes, then the block table, and only then issues the receipt (R10).

use std::io;
use std::time::Duration;

use cairn_client::wire::{self, Push, PushAnswer, PushDone, Refusal, RefusalCode, Sealed, WireError};
use cairn_store::crash_point;
use cairn_store::digest::{BlockTable, TableBuilder, table_len};
use cairn_store::disk::{Allocation, Holes, Toc};
use cairn_store::meta::state::COMMIT_WINDOW;
use cairn_store::segment::{Receipt, SIZE_MAX};
use cairn_store::time::LogTime;
use tokio::io::AsyncReadExt;

use super::draft::{Check, Draft};
use super::{Transfers, sparse};
use crate::env::Stream;
use crate::storage::refusal;

/// Receives one copy, whose payload lacks the known holes of `allocation`. An error closes the connection and discards the partial copy.
pub async fn receive(
    transfers: &Transfers,
    mut stream: Box<dyn Stream>,
    push: Push,
    allocation: Allocation,
) -> Result<Box<dyn Stream>, WireError> {
    let Some(_permit) = transfers.acquire_serve_permit().await else {
        let busy = refusal(RefusalCode::Busy, "this node has reached its limit of concurrent transfers");
        transfers.send_reply(&mut stream, &PushAnswer(Err(busy))).await?;
        return Ok(stream);
    };
    let holes = allocation.holes();
    let draft = match begin(transfers, &push, allocation).await {
        Ok(draft) => draft,
        Err(refused) => {
            transfers.send_reply(&mut stream, &PushAnswer(Err(refused))).await?;
            return Ok(stream);
        }
    };
    crash_point!("receive.begin");
    let received = take_bytes(transfers, stream, &push, &holes, &draft).await;
    match received {
        Ok((mut stream, arrived)) => {
            crash_point!("receive.arrived");
            let done = publish(transfers, &push, draft, arrived).await;
            crash_point!("receive.published");
            let Push { name, request, copy, size, .. } = &push;
            match &done {
                Ok(_) => tracing::info!(%name, %request, %copy, size, "received a copy and made it durable"),
                Err(refused) => {
                    tracing::warn!(%name, %request, %copy, %refused, "received a copy but refused it");
                    transfers.storage.discard(push.copy).await;
                }
            }
            transfers.send_reply(&mut stream, &PushDone(done)).await?;
            crash_point!("receive.told");
            Ok(stream)
        }
        Err(e) => {
            tracing::warn!(name = %push.name, request = %push.request, copy = %push.copy, error = %e, "failed to receive a copy");
            transfers.storage.discard(push.copy).await;
            Err(e)
        }
    }
}

/// Validates the push and reserves space for the copy.
async fn begin(transfers: &Transfers, push: &Push, allocation: Allocation) -> Result<Draft<Hashing>, Refusal> {
    if push.size > SIZE_MAX {
        let message = format!("the version has {} bytes, more than the limit of {SIZE_MAX}", push.size);
        return Err(refusal(RefusalCode::Other, message));
    }
    let known = transfers.cluster.view.borrow().state.segments.get(&push.segment).map(|s| s.epoch);
    // Check the epoch for saves only: a repair or a load of an old version is legitimate (R16).
    if push.save && known.is_some_and(|known| known > push.epoch) {
        return Err(refusal(RefusalCode::StaleEpoch, "the owner has changed"));
    }
    let draft = Draft::new(transfers, push.copy, push.size, Hashing(Some(TableBuilder::new(push.size))));
    draft.create(transfers, allocation).await.map_err(|e| transfers.storage.refuse_io(&e))?;
    Ok(draft)
}

/// Lowest hashing rate expected of a sender, in bytes per second.
const HASH_RATE_MIN: u64 = 64 << 20;

/// The result of a complete, verified transfer.
struct Arrived {
    table: BlockTable,
    /// The sender's log time.
    time: LogTime,
}

async fn take_bytes(
    transfers: &Transfers,
    stream: Box<dyn Stream>,
    push: &Push,
    holes: &Holes,
    draft: &Draft<Hashing>,
) -> Result<(Box<dyn Stream>, Result<Arrived, Refusal>), WireError> {
    let limits = transfers.limits.payload();
    let mut stream = stream;
    transfers.send_reply(&mut stream, &PushAnswer(Ok(()))).await?;
    let mut stream = match sparse::receive(&transfers.env, stream, draft, holes, 0..push.size, limits).await {
        Ok(stream) => stream,
        Err(e) => {
            // A disk error, unlike a connection error, may have to stop the node.
            if let Some(fault) = draft.take_fault() {
                tracing::warn!(copy = %push.copy, error = %fault, "failed to write a copy");
                transfers.storage.refuse_io(&fault);
            }
            return Err(e.into());
        }
    };
    let idle = transfers.limits.idle;
    let timed_out = || WireError::Io(io::ErrorKind::TimedOut.into());
    // The sender may hash more slowly than it sends.
    let timeout = idle.saturating_add(Duration::from_secs(push.size / HASH_RATE_MIN));
    let sealed: Sealed = transfers.env.timeout(timeout, wire::receive(&mut stream)).await.ok_or_else(timed_out)??;
    if sealed.table != table_len(push.size) {
        return Err(WireError::Body("the length of the block table does not match the size of the copy".into()));
    }
    let mut bytes = vec![0; usize::try_from(sealed.table).unwrap_or(0)];
    transfers.env.timeout(idle, stream.read_exact(&mut bytes)).await.ok_or_else(timed_out)??;
    // The receiver computes its own block table. The sender's is used only for comparison.
    let table = draft.with(|check| check.0.take()).and_then(TableBuilder::finish);
    let table = table.filter(|own| own.digest() == sealed.digest && own.as_bytes() == bytes);
    if table.is_none() {
        transfers.metrics.checksum_failures.inc();
    }
    let arrived = table.map(|table| Arrived { table, time: sealed.time });
    Ok((stream, arrived.ok_or_else(|| refusal(RefusalCode::Corrupt, "the data was corrupted in transit"))))
}

/// Syncs the bytes, publishes the block table and returns the receipt, in that order.
async fn publish(
    transfers: &Transfers,
    push: &Push,
    draft: Draft<Hashing>,
    arrived: Result<Arrived, Refusal>,
) -> Result<Receipt, Refusal> {
    let Arrived { table, time } = arrived?;
    draft.sync(transfers).await.map_err(|e| transfers.storage.refuse_io(&e))?;
    crash_point!("receive.synced");
    let toc = Toc {
        cluster: transfers.cluster.id(),
        node: transfers.cluster.me(),
        copy: push.copy,
        segment: push.segment,
        name: push.name.clone(),
        version: push.version,
        epoch: push.epoch,
        digest: table.digest(),
        table,
        // This node's log may be far behind. A receipt based only on its own log time could expire as it catches up.
        until: transfers.cluster.commit_window().max(time.after(COMMIT_WINDOW)),
    };
    transfers.storage.publish(toc).await.map_err(|e| transfers.storage.refuse_io(&e))
}

/// Builds the block table of the incoming blocks.
struct Hashing(Option<TableBuilder>);

impl Check for Hashing {
    fn check(&mut self, block: &[u8]) -> io::Result<()> {
        if let Some(table) = &mut self.0 {
            table.push(block);
        }
        Ok(())
    }
}
