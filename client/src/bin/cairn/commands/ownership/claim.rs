//! `cairn claim`

use cairn_client::connection::Client;
use cairn_client::protocol::request_id;
use cairn_client::requests::claim::ClaimOptions;

use crate::commands::ownership::args::ClaimArgs;
use crate::terminal::output::Output;
use crate::terminal::report::Report;
use cairn_client::views;

pub(crate) async fn run(client: &Client, args: ClaimArgs, output: &Output) -> Result<u8, Report> {
    let ClaimArgs { name, lease, if_epoch, request_id } = args;
    let request = request_id.unwrap_or_else(request_id::new_id);
    let claimed = client.claim(ClaimOptions { lease, if_epoch, request, ..ClaimOptions::new(name) }).await?;
    output.print(&views::Claimed::new(&claimed))?;
    Ok(0)
}
