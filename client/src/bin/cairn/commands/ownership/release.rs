//! `cairn release`

use cairn_client::connection::Client;

use crate::commands::ownership::args::ReleaseArgs;
use crate::terminal::output::Output;
use crate::terminal::report::Report;
use cairn_client::views;

pub(crate) async fn run(client: &Client, args: ReleaseArgs, output: &Output) -> Result<u8, Report> {
    client.release(client.new_request(), &args.name, args.epoch).await?;
    output.print(&views::Released { name: &args.name, owner: None, epoch: args.epoch })?;
    Ok(0)
}
