//! `cairn save --check`: refuses a save before the application produces its content.
//!
//! A save without content gets the node's own refusal, but costs a log entry and counts as a failed save. It is
//! therefore sent only if a look-up of the name predicts a refusal.

use std::path::{Path, PathBuf};

use cairn_client_protocol::api::{Code, Error, SegmentDetail};
use cairn_client_protocol::fault::Fault;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_requests::spool::Spool;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::View;
use cairn_store::node::Role;
use cairn_store::segment::{Kind, Version};
use serde::Serialize;

use super::args::CheckArg;
use super::node::{NodeCache, SavingNode};

#[derive(Serialize)]
struct Checked<'a> {
    /// The directory in which a draft can be saved without a copy.
    spool: Option<&'a str>,
}

impl View for Checked<'_> {
    fn table(&self) -> String {
        self.spool.unwrap_or_default().to_owned()
    }
}

pub(super) async fn run(
    client: &Client,
    node: &NodeCache,
    options: SaveOptions<()>,
    content: CheckArg,
    output: &Output,
) -> Result<u8, Report> {
    options.check_limits()?;
    let node = node.get(client).await?;
    // A repeated request gets its first result, whatever has happened to the name since.
    if !options.repeats {
        match expects_refusal(client, &node, &options, content).await {
            Ok(false) => {}
            Ok(true) => save_nothing(client, options).await?,
            // A key may have the right to save a name, but not to see it. The node checks that right, and then rejects
            // the invalid `keep` without a log entry.
            Err(error) if error.code == Code::Denied => {
                save_nothing(client, SaveOptions { keep: 0, ..options }).await?
            }
            Err(error) => return Err(error.into()),
        }
    }
    output.print(&Checked { spool: node.spool.as_ref().map(Spool::dir).and_then(Path::to_str) })?;
    Ok(0)
}

/// Sends a save without content. Fails if the node has another objection than that the request is invalid.
async fn save_nothing(client: &Client, options: SaveOptions<()>) -> Result<(), Error> {
    let (options, ()) = options.with_source(Source::File { path: PathBuf::new(), take: false });
    match client.save_version(SaveOptions { repeats: true, may_degrade: false, ..options }).await {
        Err(Fault::Request(refusal)) => Err(refusal),
        Ok(_) | Err(Fault::File(_)) => Ok(()),
    }
}

async fn expects_refusal(
    client: &Client,
    SavingNode { hello, spool }: &SavingNode,
    options: &SaveOptions<()>,
    content: CheckArg,
) -> Result<bool, Error> {
    let is_storage = hello.role == Role::Storage;
    // Such an upload tries the other endpoints too.
    let may_move_on = spool.is_none() && client.endpoints().len() > 1 && (is_storage || options.epoch.is_some());
    let is_other_head = |head| options.if_version.is_some_and(|version| version != head);
    match client.show(&options.name).await {
        Ok(SegmentDetail { summary, lease, .. }) => {
            let is_other_owner =
                !options.claim && summary.owner.is_none_or(|owner| owner != hello.node && !may_move_on);
            let is_other_epoch = options.epoch.map_or(lease.is_some(), |epoch| epoch != summary.epoch);
            let is_other_kind = content == CheckArg::File && summary.kind != Kind::File;
            let head = summary.head.unwrap_or(Version::NONE);
            Ok(is_other_owner || is_other_epoch || is_other_kind || is_other_head(head))
        }
        Err(error) if error.code == Code::NotFound => {
            Ok(is_storage && !may_move_on || options.epoch.is_some() || is_other_head(Version::NONE))
        }
        Err(error) => Err(error),
    }
}
