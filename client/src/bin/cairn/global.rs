//! `cairn global`

use std::io::{self, IsTerminal};

use cairn_client::dial::Client;
use cairn_client::wire::BackupOf;

use crate::args::{AdoptArgs, StoredArgs};
use crate::meta;
use crate::output::Output;
use crate::report::Report;
use crate::views;

pub(crate) async fn status(client: &Client, output: &Output) -> Result<u8, Report> {
    output.print(&views::GlobalStatus::new(&client.global().await?))?;
    Ok(0)
}

pub(crate) async fn backup(client: &Client, args: StoredArgs, output: &Output) -> Result<u8, Report> {
    meta::write(client, BackupOf::Stored(args.cluster), &args.file, args.force, output).await
}

pub(crate) async fn adopt(client: &Client, args: AdoptArgs, output: &Output) -> Result<u8, Report> {
    let AdoptArgs { cluster, yes, dry_run } = args;
    let dir = meta::temp_dir()?;
    let backup = client.backup_of(BackupOf::Manifests(cluster), &dir.path().join("manifests"), false).await?;
    // Without a terminal, proceed unconfirmed. This is safe: a cluster with segments refuses the request, and global
    // storage is not modified.
    let yes = yes || !io::stdin().is_terminal();
    meta::begin(client, &backup, yes, dry_run, output).await
}
