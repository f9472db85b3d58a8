//! Keeps a rollback in a cluster from choosing a [checkpoint](cairn_client_protocol::checkpoint) that lacks a part.

use std::collections::BTreeSet;
use std::io::{Read, Seek};

use cairn_client_protocol::api::Code;
use cairn_client_protocol::checkpoint::{Checkpoint, LIST_BYTES_MAX, MAGIC};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::fetch::Range;
use cairn_client_requests::load::LoadOptions;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};

/// Refuses a version that is a checkpoint without all its parts.
pub(super) async fn check(client: &Client, name: &Name, version: Version) -> Result<(), Report> {
    match check_if_readable(client, name, version).await {
        // A key may roll back without the right to read. The rollback itself reports a missing version.
        Err(report) if [Code::Denied.exit(), Code::NotFound.exit()].contains(&report.exit) => Ok(()),
        checked => checked,
    }
}

async fn check_if_readable(client: &Client, name: &Name, version: Version) -> Result<(), Report> {
    let shown = client.show(name).await?;
    let size = shown.versions.iter().find(|kept| kept.version == version).map_or(0, |kept| kept.size);
    let prefix = format!("{name}/");
    if shown.summary.kind != Kind::File || size < MAGIC.len() as u64 || Name::check_prefix(&prefix).is_err() {
        return Ok(());
    }
    let below = client.list_all(&prefix, None).await?;
    // Without any part there is no job to lose, so the rollback of an ordinary file needs no load.
    if !below.iter().any(|it| it.name.as_str().strip_prefix(&prefix).is_some_and(is_part)) {
        return Ok(());
    }
    let present: BTreeSet<Name> = below.into_iter().filter(|it| it.head.is_some()).map(|it| it.name).collect();
    let start = load_start(client, name, version, size.min(LIST_BYTES_MAX as u64)).await?;
    let Some(checkpoint) = Checkpoint::parse(name, version, &start) else { return Ok(()) };
    Ok(checkpoint.check_whole(|part| present.contains(part))?)
}

/// Returns whether a name below another one has the form `EPOCH-VERSION-ID/RANK`.
fn is_part(below: &str) -> bool {
    let Some((attempt, rank)) = below.split_once('/') else { return false };
    attempt.split('-').count() == 3 && rank.parse::<u32>().is_ok()
}

async fn load_start(client: &Client, name: &Name, version: Version, length: u64) -> Result<Vec<u8>, Report> {
    let failed = || Report::io("cannot use a temporary file");
    let mut file = tempfile::tempfile().map_err(failed())?;
    let options = LoadOptions {
        version: Some(version),
        range: Some(Range { offset: 0, length }),
        output: Some(Output::stream(file.try_clone().map_err(failed())?)),
        ..LoadOptions::new(name.clone())
    };
    client.load_copied(options).await?;
    let mut start = Vec::new();
    file.rewind().and_then(|()| file.read_to_end(&mut start)).map_err(failed())?;
    Ok(start)
}
