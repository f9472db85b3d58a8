//! `cairn bench handshake`: the number of new connections per second that one node accepts.

use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::{CONNECT_MAX, dial};
use cairn_client_terminal::report::Report;

use super::args::HandshakeArgs;
use super::clients::{Repeat, Tally, repeat};
use super::machine::MachineInfo;
use super::results::Sheet;
use super::scratch::Ground;
use super::site::TestCluster;
use super::stats::Spread;
use super::status_line::Stage;

/// A client that connects, waits until the node has admitted it, and disconnects.
#[derive(Clone)]
struct Dialer {
    client: Client,
    endpoint: String,
}

impl Repeat for Dialer {
    async fn once(&mut self) -> Result<(), Report> {
        let dialled = dial(self.client.connector(), &self.endpoint, CONNECT_MAX).await;
        dialled.map(drop).map_err(|error| Report::internal(format!("cannot reach {}: {error}", self.endpoint)))
    }
}

pub(super) async fn run(
    args: &HandshakeArgs,
    site: &TestCluster,
    ground: &Ground,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let machine = MachineInfo::sample(ground.dir());
    let runs = args.runs.runs;
    let endpoint = site.endpoints.first().ok_or_else(|| Report::internal("the cluster has no nodes"))?;
    let dialer = Dialer { client: site.client.clone(), endpoint: endpoint.clone() };
    let mut dialers = vec![dialer; args.clients as usize];
    let mut tallies = Vec::new();
    for turn in 0..runs {
        stage.run(turn, runs, "cairn");
        tallies.push(repeat(&mut dialers, args.span.duration()).await?);
    }
    let of = |value: fn(&Tally) -> f64| Spread::of(tallies.iter().map(value));
    let facts = vec![("clients", args.clients.into()), ("seconds", args.span.seconds.into())];
    Ok(Sheet::new("handshake", machine, facts)
        .runs(runs)
        .spread("handshakes_per_second", of(|t| t.per_second))
        .spread("p50_ms", of(|t| t.p50_ms))
        .spread("p99_ms", of(|t| t.p99_ms)))
}
