//! `cairn global`

pub(crate) mod args;

use std::io::{self, IsTerminal};

use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::history::{TakeOptions, Taken};
use cairn_client_protocol::wire::BackupOf;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;

use crate::commands::bucket::take;
use crate::commands::global::args::{AdoptArgs, StoredArgs};
use crate::commands::recovery::meta;

pub(crate) async fn status(client: &Client, output: &Output) -> Result<u8, Report> {
    output.print(&views::GlobalStatus::new(&client.global_overview().await?))?;
    Ok(0)
}

pub(crate) async fn backup(client: &Client, args: StoredArgs, output: &Output) -> Result<u8, Report> {
    match meta::write(client, BackupOf::Stored(args.cluster), &args.file, args.force, output).await {
        Err(report) => Err(explain(client, report).await),
        done => {
            warn_of_damage(client, output).await;
            done
        }
    }
}

pub(crate) async fn adopt(client: &Client, args: AdoptArgs, output: &Output) -> Result<u8, Report> {
    let AdoptArgs { name, force, cluster, mut options } = args;
    if let Some(name) = name {
        return adopt_history(client, &name, force, output).await;
    }
    let dir = meta::temp_dir()?;
    let backup = match client.backup_of(BackupOf::Manifests(cluster), &dir.path().join("manifests"), false).await {
        Ok(backup) => backup,
        Err(fault) => return Err(explain(client, fault.into()).await),
    };
    warn_of_damage(client, output).await;
    // Without a terminal, proceed unconfirmed. This is safe: a cluster with segments refuses the request, and global
    // storage loses nothing.
    let is_unconfirmed = !options.yes && !options.dry_run && !io::stdin().is_terminal();
    if is_unconfirmed {
        let segments = views::counted(backup.state.segments.len() as u64, "segment", "segments");
        output.note(format_args!(
            "note: adopting {segments} without confirmation, because standard input is not a terminal"
        ));
    }
    options.yes |= is_unconfirmed;
    meta::begin(client, backup, options, output).await
}

async fn adopt_history(client: &Client, name: &Name, force: bool, output: &Output) -> Result<u8, Report> {
    let options = TakeOptions { force, replace: force, ..TakeOptions::default() };
    let Taken { head, epoch, .. } = take(client, name, options, output).await?;
    output.print(&views::Adopted { name, head, epoch })?;
    Ok(0)
}

/// Warns if the backup that the node has just sent may lack versions. A node of 0.2.0 only logs that.
async fn warn_of_damage(client: &Client, output: &Output) {
    if let Ok(count @ 1..) = client.skipped_versions().await {
        let versions = views::counted(count, "damaged version", "damaged versions");
        output.warn(&format!("global storage has {versions}, which may be lost; see the node's log for the objects"));
    }
}

/// Improves the error of a node that refused to read global storage.
async fn explain(client: &Client, report: Report) -> Report {
    if ![Code::Conflict.exit(), Code::NotFound.exit()].contains(&report.exit) {
        return report;
    }
    // Give the same cause as a save that needs global storage.
    if report.message.contains("no global storage") && client.global().await.is_ok_and(|all| all.nodes.is_empty()) {
        let message = "no node in this cluster has global storage".into();
        return Report { message, hint: Some("set global.url on a node".into()), ..report };
    }
    // A refusal on the data plane has no field for a hint, so the node appends it in parentheses.
    match report.message.strip_suffix(')').and_then(|text| text.rsplit_once(" (")) {
        Some((message, hint)) => Report { message: message.into(), hint: Some(hint.into()), ..report },
        None => report,
    }
}
