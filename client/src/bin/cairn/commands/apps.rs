//! `cairn apps`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;

#[derive(Debug, clap::Args)]
pub(crate) struct AppsArgs {
    /// List only names that start with PREFIX.
    prefix: Option<String>,
}

pub(crate) async fn run(client: &Client, args: AppsArgs, output: &Output) -> Result<u8, Report> {
    let prefix = args.prefix.unwrap_or_default();
    Name::check_prefix(&prefix).map_err(|error| Report::no_such_prefix(&prefix, &error))?;
    output.print(&views::Apps::new(&client.apps(&prefix).await?))?;
    Ok(0)
}
