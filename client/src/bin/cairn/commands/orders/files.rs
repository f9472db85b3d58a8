//! `cairn rollback --files`

use std::os::unix::fs::MetadataExt;

use cairn_client_host::bucket::{Coupling, EmbeddedNode, LEASE_DEFAULT, ToArgs};
use cairn_client_protocol::api::history::TakeOptions;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::connection::Client;
use cairn_client_requests::given;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::progress::ProgressLine;
use cairn_client_terminal::report::Report;
use cairn_client_views::RolledBack;
use cairn_store::steering::GIVEN_FILES;

use crate::commands::bucket::take;
use crate::commands::orders::args::RollbackArgs;

pub(crate) async fn run(
    client: &Client,
    globals: &Globals,
    args: RollbackArgs,
    output: &Output,
) -> Result<u8, Report> {
    let ([name], Some(path)) = (args.names.names.as_slice(), &args.files) else {
        return Err(Report::invalid("--files takes a single name", "run the command once for each name"));
    };
    let given = given::inspect(path).await?;
    if given.path.metadata().is_ok_and(|found| found.uid() == 0) {
        let path = given.path.display();
        output.warn(&format!(
            "{path} belongs to root, and keeps its owners; if {name} runs as another user, chown it and repeat this"
        ));
    }
    let replace = async |client: &Client| {
        let progress = ProgressLine::default();
        client.roll_back_to_files(name, given, progress.observer()).await
    };
    let (executed, warnings) = match args.store() {
        None => replace(client).await?,
        Some(store) => {
            let existing = ToArgs::for_existing();
            let node =
                EmbeddedNode::writing(&store, &existing, Some(name), None, LEASE_DEFAULT, Coupling::Loose).await?;
            let client = node.client(globals.timeout());
            let options = TakeOptions { replace: true, ..TakeOptions::default() };
            take(&client, name, options, output).await.map_err(|report| {
                match report.code == Code::NotFound.to_string() {
                    true => Report {
                        hint: Some("check the URL and the name; `cairn save --to` begins a history".into()),
                        ..report
                    },
                    false => report,
                }
            })?;
            let replaced = replace(&client).await;
            // After a failure, the next agent should not have to wait for the lease either.
            let released = client.release_history(name, false, ProgressLine::default().observer()).await;
            let replaced = replaced?;
            released.map_err(Error::unknown)?;
            replaced
        }
    };
    warnings.iter().for_each(|warning| output.warn(warning));
    output.print(&RolledBack::new(name, GIVEN_FILES, executed)).map(|()| 0)
}
