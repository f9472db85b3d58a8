//! `cairn claim`

use cairn_client_protocol::request_id;
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;

use crate::commands::ownership::args::ClaimArgs;

pub(crate) async fn run(client: &Client, args: ClaimArgs, output: &Output) -> Result<u8, Report> {
    let ClaimArgs { name, lease, if_epoch, request_id } = args;
    let request = request_id.unwrap_or_else(request_id::new_id);
    let claimed = client.claim(ClaimOptions { lease, if_epoch, request, ..ClaimOptions::new(name) }).await?;
    output.print(&views::Claimed::new(&claimed))?;
    Ok(0)
}
