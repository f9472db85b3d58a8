//! `cairn renew`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;

use crate::commands::ownership::args::RenewArgs;

pub(crate) async fn run(client: &Client, args: RenewArgs, output: &Output) -> Result<u8, Report> {
    let span = client.renew(client.new_request(), &args.name, args.epoch).await?;
    output.print(&views::Renewed::new(&args.name, args.epoch, span))?;
    Ok(0)
}
