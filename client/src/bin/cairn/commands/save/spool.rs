//! `cairn spool`

use cairn_client::connection::Client;
use cairn_client::views::View;
use serde::Serialize;

use crate::terminal::output::Output;
use crate::terminal::report::Report;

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
