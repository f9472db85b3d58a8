//! `cairn spool`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::View;
use serde::Serialize;

#[derive(Serialize)]
struct Spool {
    path: String,
}

impl View for Spool {
    fn table(&self) -> String {
        self.path.clone()
    }
}

pub(crate) async fn run(client: &Client, output: &Output) -> Result<u8, Report> {
    output.print(&Spool { path: client.spool().await?.dir().display().to_string() })?;
    Ok(0)
}
