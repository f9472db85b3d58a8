//! `cairn show`, `cairn history`

use cairn_client_protocol::api::steer::Steered;
use cairn_client_protocol::api::{NodeInfo, SegmentDetail};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;

use crate::commands::segments::args::{HistoryArgs, NamesArgs};
use crate::commands::segments::names::for_each;

pub(crate) async fn show(client: &Client, names: NamesArgs, output: &Output) -> Result<u8, Report> {
    let show = async |name: Name| {
        output.print(&Shown::ask(client, &name).await?.view())?;
        if names.is_set() && output.has_notes() { output.print_plain(b"\n") } else { Ok(()) }
    };
    for_each(names.resolve(client).await?, output, show).await
}

pub(crate) async fn history(client: &Client, args: HistoryArgs, output: &Output) -> Result<u8, Report> {
    output.print(&views::History::new(Shown::ask(client, &args.name).await?.view(), args.since))?;
    Ok(0)
}

/// The replies that describe a segment.
struct Shown {
    detail: SegmentDetail,
    steered: Steered,
    nodes: Vec<NodeInfo>,
}

impl Shown {
    async fn ask(client: &Client, name: &Name) -> Result<Self, Report> {
        let (detail, steered) = (client.show(name).await?, client.steering(name).await?);
        // The first reply does not say which holders are up. If this request fails, that stays unknown.
        Ok(Self { detail, steered, nodes: client.nodes().await.unwrap_or_default() })
    }

    fn view(&self) -> views::Detail<'_> {
        views::Detail::new(&self.detail, &self.nodes).steered(&self.steered)
    }
}
