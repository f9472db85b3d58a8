//! `cairn pin`, `cairn unpin`

use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::Version;

use crate::commands::segments::args::{PinArgs, UnpinArgs};
use crate::commands::segments::names::for_each;

pub(crate) async fn pin(client: &Client, args: PinArgs, output: &Output) -> Result<u8, Report> {
    let pin = async |(name, version): (Name, Option<Version>)| {
        client.pin(client.new_request(), &name, version.unwrap_or_default()).await?;
        output.print(&views::Pinned { name: &name, version, pinned: true })
    };
    for_each(args.names.resolve_versions(client, &args.which, output).await?, output, pin).await
}

pub(crate) async fn unpin(client: &Client, args: UnpinArgs, output: &Output) -> Result<u8, Report> {
    let unpin = async |(name, version): (Name, Option<Version>)| {
        client.unpin(client.new_request(), &name, version).await?;
        output.print(&views::Pinned { name: &name, version, pinned: false })
    };
    for_each(args.names.resolve_versions(client, &args.which, output).await?, output, unpin).await
}
