//! `cairn cluster recovery`

pub(crate) mod args;
pub(crate) mod meta;
pub(crate) mod recover;

use cairn_client_protocol::api::{Error, Recovery};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::confirm;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::meta::Phase;

use crate::commands::recovery::args::RecoveryArgs;

pub(crate) async fn run(client: &Client, args: RecoveryArgs, output: &Output) -> Result<u8, Report> {
    let mut recovery = client.recovery().await?;
    if args.end && !args.dry_run {
        if !args.yes && recovery.as_ref().is_some_and(|recovery| recovery.phase == Phase::Adopting) {
            confirm(question(recovery.as_ref()), "the recovery was not ended".into()).await?;
        }
        client.resume().await?;
        recovery = client.recovery().await.map_err(Error::unknown)?;
    }
    output.print(&views::Recovery::new(recovery.as_ref()))?;
    Ok(0)
}

fn question(recovery: Option<&Recovery>) -> String {
    match recovery.map_or(0, |recovery| recovery.missing) {
        0 => "End the recovery?".into(),
        1 => "End the recovery? One version still has no good copy.".into(),
        missing => format!("End the recovery? {missing} versions still have no good copy."),
    }
}
