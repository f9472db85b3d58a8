//! `cairn ls`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;

use crate::commands::segments::args::LsArgs;

pub(crate) async fn run(client: &Client, args: LsArgs, output: &Output) -> Result<u8, Report> {
    let prefix = args.prefix.or(args.prefix_flag).unwrap_or_default();
    Name::check_prefix(&prefix).map_err(|error| Report::no_such_prefix(&prefix, &error))?;
    let listing = views::Listing { order: args.order, lacking: args.lacking, since: args.since, limit: args.limit };
    let segments = listing.select(client.list_all(&prefix, args.owner).await?.into_iter());
    output.print(&views::Segments::new(&segments))?;
    Ok(0)
}
