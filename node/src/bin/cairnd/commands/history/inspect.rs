//! Reads a history for the checks that `cairn` makes before a rollback, and before it installs a service.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_client_protocol::api::history::{StoredNewest, StoredVersion, Which};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::checkpoint::{Checkpoint, LIST_BYTES_MAX, MAGIC};
use cairn_node::env::ObjectError;
use cairn_node::global::history::HistoryHost;
use cairn_node::history::explain;
use cairn_node_history::format::head::Hold;
use cairn_node_history::format::secrets::Secrets;
use cairn_node_history::{Choice, Error as Failed, History, Restore};
use cairn_store::archive::key::MARK;
use cairn_store::archive::manifest::Manifest;
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};
use cairn_store::time::WallTime;
use futures::{StreamExt, stream};

/// Number of parts that are opened concurrently. Each reads ahead.
const CONCURRENT_PARTS: usize = 4;

pub(super) async fn newest(host: Arc<HistoryHost>, secrets: Secrets, name: &Name) -> Result<StoredNewest, Error> {
    match read_newest(&History::new(host.clone(), secrets, name)).await {
        // A directory cannot be listed before its first use.
        Err(Failed::Store(_)) if matches!(host.objects.size(MARK).await, Err(ObjectError::Missing)) => {
            Ok(StoredNewest::default())
        }
        read => read.map_err(|error| explain(name, error)),
    }
}

async fn read_newest(history: &History) -> Result<StoredNewest, Failed> {
    let hold = history.head().await?.map(|found| found.head.terms.hold);
    let Some(hold) = hold.filter(|hold| *hold != Hold::Removed) else { return Ok(StoredNewest::default()) };
    let version = match Restore::open(history, Choice::Newest).await {
        Err(Failed::NoVersion) => None,
        opened => {
            let &Manifest { version, kind, size, created_ms, .. } = opened?.manifest();
            Some(StoredVersion { version, kind, size, created: WallTime(created_ms) })
        }
    };
    Ok(StoredNewest { version, is_held: hold != Hold::Released })
}

/// Refuses a version that is a checkpoint without all its parts.
pub(super) async fn check_parts(
    host: Arc<HistoryHost>,
    secrets: Secrets,
    name: &Name,
    which: Which,
) -> Result<(), Error> {
    let history = |name: &Name| History::new(host.clone(), secrets.clone(), name);
    let (version, start) = match read_start(&history(name), which).await {
        Ok(read) => read,
        Err(error @ (Failed::Store(_) | Failed::Denied(_) | Failed::Superseded(_))) => {
            return Err(explain(name, error));
        }
        // The rollback fails for the same reason, and reports it.
        Err(_) => return Ok(()),
    };
    let Some(checkpoint) = Checkpoint::parse(name, version, &start) else { return Ok(()) };
    // A history lists this version for as long as any other, and `--at` can choose it.
    if checkpoint.parts.is_empty() {
        let message = format!("version {version} of {name} has no checkpoint, so the job would start over");
        return Err(Error::new(Code::Invalid, message).hint("choose a later version, or give a new job its own name"));
    }
    let open = async |part| (part, read_newest(&history(part)).await);
    let mut opened = stream::iter(&checkpoint.parts).map(&open).buffered(CONCURRENT_PARTS);
    let mut present = BTreeSet::new();
    while let Some((part, newest)) = opened.next().await {
        match newest {
            Ok(StoredNewest { version: Some(_), .. }) => present.insert(part),
            Ok(_) | Err(Failed::Broken { .. }) => break,
            Err(error) => return Err(explain(part, error)),
        };
    }
    checkpoint.check_whole(|part| present.contains(part))
}

/// Returns the number of a version, and the bytes in which a checkpoint lists its parts.
async fn read_start(history: &History, which: Which) -> Result<(Version, Vec<u8>), Failed> {
    let choice = match which {
        Which::Newest => Choice::Newest,
        Which::Number(version) => Choice::Number(version),
        Which::At(time) => Choice::At(time),
    };
    let mut restore = Restore::open(history, choice).await?;
    let mut start = Vec::new();
    while restore.manifest().kind == Kind::File
        && (start.is_empty() || start.starts_with(MAGIC) && start.len() < LIST_BYTES_MAX)
        && let Some(block) = restore.next_block().await?
    {
        start.extend(block);
    }
    Ok((restore.manifest().version, start))
}
