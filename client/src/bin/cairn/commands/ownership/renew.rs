//! `cairn renew`

use cairn_client::connection::Client;

use crate::commands::ownership::args::RenewArgs;
use crate::terminal::output::Output;
use crate::terminal::report::Report;
use cairn_client::views;

pub(crate) async fn run(client: &Client, args: RenewArgs, output: &Output) -> Result<u8, Report> {
    let span = client.renew(client.new_request(), &args.name, args.epoch).await?;
    output.print(&views::Renewed::new(&args.name, args.epoch, span))?;
    Ok(0)
}
