//! Makes the owner's copy. A small one goes through the journal. A patch is already in its stack. Any other copy is the
//! spool file itself, if the file system allows.

use std::io;

use cairn_client_protocol::api::Error;
use cairn_store::crash_point;
use cairn_store::digest::BlockTable;
use cairn_store::disk::{SmallCopy, Toc};
use cairn_store::id::CopyId;
use cairn_store::segment::Receipt;
use tokio::sync::mpsc;

use super::content::{Content, source_failed};
use super::full_disk;
use super::inputs::CopyInputs;
use crate::core::Core;
use crate::env::Disk;
use crate::storage::patches::Patched;
use crate::transfer::small::Small;

/// Publishes the owner's copy once the digest is known, unless the save has ended and closed `listener`.
pub(super) async fn keep_own<T>(
    order: CopyInputs,
    patched: Option<Patched>,
    listener: &mpsc::Sender<T>,
) -> Result<Receipt, Error> {
    let core = order.core.clone();
    let copy = core.transfers.copy_id(order.source.opened.size());
    if let Some(Small { bytes, holes, table }) = order.source.small.clone() {
        let small = SmallCopy { toc: toc_of(&order, copy, table), holes, bytes };
        return core.storage.store_small(small).await.map_err(|e| failed(&core, &e));
    }
    if let Some(patched) = patched {
        let toc = toc_of(&order, copy, patched.content().table().clone());
        return core.storage.publish_patched(patched, toc).await.map_err(|e| failed(&core, &e));
    }
    let kept = keep(order, copy, listener).await;
    if kept.is_err() {
        core.storage.discard(copy).await;
    }
    kept
}

async fn keep<T>(order: CopyInputs, copy: CopyId, listener: &mpsc::Sender<T>) -> Result<Receipt, Error> {
    let CopyInputs { core, source: Content { file, is_private, opened, table, .. }, .. } = order.clone();
    let spare = core.storage.space.reserve();
    let adopt = move |disk: &Disk| disk.adopt(&file, opened.as_ref(), copy, spare);
    core.env.on_disk(adopt).await.map_err(|e| failed(&core, &e))?;
    crash_point!("own.adopted");
    if is_private {
        core.env.disk.set_private(copy);
    }
    let over = || Error::unavailable("the save has ended");
    let known = tokio::select! {
        known = table.whole() => known,
        () = listener.closed() => return Err(over()),
    };
    let table = match known {
        Some(Ok(table)) => table,
        Some(Err(why)) => return Err(source_failed(&why)),
        None => return Err(Error::unavailable("the node is stopping")),
    };
    let toc = toc_of(&order, copy, BlockTable::clone(&table));
    if listener.is_closed() {
        return Err(over());
    }
    let receipt = core.storage.publish(toc).await.map_err(|e| failed(&core, &e))?;
    crash_point!("own.published");
    Ok(receipt)
}

fn toc_of(CopyInputs { core, request, target, .. }: &CopyInputs, copy: CopyId, table: BlockTable) -> Toc {
    Toc {
        cluster: core.cluster.id(),
        node: core.me(),
        copy,
        segment: target.segment,
        name: request.name.clone(),
        version: target.head.next(),
        epoch: target.epoch,
        digest: table.digest(),
        table,
        until: core.cluster.commit_window(),
    }
}

fn failed(core: &Core, error: &io::Error) -> Error {
    match error.kind() {
        // The application's file was removed, replaced or truncated meanwhile.
        io::ErrorKind::NotFound
        | io::ErrorKind::InvalidInput
        | io::ErrorKind::InvalidData
        | io::ErrorKind::UnexpectedEof => source_failed(&error.to_string()),
        io::ErrorKind::StorageFull => full_disk(error),
        _ => core.storage.storage_failed(error, ""),
    }
}
