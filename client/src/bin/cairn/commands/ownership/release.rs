//! `cairn release`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;

use crate::commands::ownership::args::ReleaseArgs;

pub(crate) async fn run(client: &Client, args: ReleaseArgs, output: &Output) -> Result<u8, Report> {
    client.release(client.new_request(), &args.name, args.epoch).await?;
    output.print(&views::Released { name: &args.name, owner: None, epoch: args.epoch })?;
    Ok(0)
}
