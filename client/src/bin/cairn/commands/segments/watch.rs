//! `cairn watch`

use cairn_client_protocol::api::Code;
use cairn_client_requests::connection::{Client, TIMEOUT_MAX};
use cairn_client_requests::watch::{News, Watch};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Output, stdout_closed};
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;

use crate::commands::segments::args::WatchArgs;
use crate::commands::segments::outage;

pub(crate) async fn run(client: &Client, globals: &Globals, args: WatchArgs, output: &Output) -> Result<u8, Report> {
    let prefix = args.prefix.unwrap_or_default();
    Name::check_prefix(&prefix).map_err(|error| Report::no_such_prefix(&prefix, &error))?;
    // Without `--timeout`, wait indefinitely for a node to reply.
    let cluster = loop {
        let hello = tokio::select! {
            hello = client.hello() => hello,
            () = stdout_closed() => return Ok(0),
        };
        match hello {
            Ok(hello) => break hello.cluster,
            Err(error) if !error.retryable || error.code == Code::Denied || globals.timeout.is_some() => {
                return Err(error.into());
            }
            Err(_) => {}
        }
    };
    let client = client.resident_in(cluster, None).await?;
    let unlimited = client.with_timeout(TIMEOUT_MAX);
    outage::limit(&client, globals, output, print_changes(unlimited.watch(&prefix, args.from), output)).await
}

async fn print_changes(mut watch: Watch, output: &Output) -> Result<u8, Report> {
    loop {
        let news = watch.next().await?;
        // Stop if the reader has closed the pipe. Also stop after a gap, because the reader must list the segments
        // again.
        if !output.print_line(&views::News::new(&news))? || matches!(news, News::Relist(_)) {
            return Ok(0);
        }
    }
}
