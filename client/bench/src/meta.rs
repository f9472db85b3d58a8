//! `cairn bench meta`: the cost of committing a metadata change. Compares a claim with an etcd put.

use std::path::Path;
use std::time::Duration;

use cairn_client_protocol::api::ClaimRequest;
use cairn_client_protocol::request_id;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;

use super::args::MetaArgs;
use super::clients::{Repeat, Tallies, Tally, repeat};
use super::lab::etcd::{Etcd, Put};
use super::limit;
use super::machine::MachineInfo;
use super::results::Sheet;
use super::scratch::Ground;
use super::site::TestCluster;
use super::stats::Spread;
use super::status_line::Stage;

/// Time-out of a claim. It also limits how long the cluster remembers the reply for retries.
const CLAIM_MAX: Duration = Duration::from_secs(5);
/// Size of the value of an etcd put, in bytes.
const VALUE_BYTES: usize = 1 << 10;

/// A client that claims its own name over its own connection.
pub(super) struct Claimant {
    client: Client,
    name: Name,
}

impl Claimant {
    pub(super) async fn new(client: &Client, name: Name) -> Result<Self, Report> {
        // The name must exist, so save an empty version without replicas.
        let source = Source::stream(std::io::empty());
        client.save_version(SaveOptions { replicas: 0, ..SaveOptions::new(name.clone(), source) }).await?;
        let client = client.with_timeout(CLAIM_MAX);
        // Connect before the measurement.
        client.hello().await?;
        Ok(Self { client, name })
    }
}

impl Repeat for Claimant {
    async fn once(&mut self) -> Result<(), Report> {
        let (request, name) = (request_id::new_id(), self.name.clone());
        let request = ClaimRequest { request, wait: CLAIM_MAX, name, lease: None, if_epoch: None, create: None };
        self.client.send(&request).await?;
        Ok(())
    }
}

/// Measures one client and then many, and adds the results to `tallies`.
async fn measure(
    tallies: &mut Tallies,
    one: &mut Vec<impl Repeat>,
    many: &mut Vec<impl Repeat>,
    args: &MetaArgs,
) -> Result<(), Report> {
    tallies.one.push(repeat(one, args.span.duration()).await?);
    tallies.many.push(repeat(many, args.span.duration()).await?);
    Ok(())
}

pub(super) async fn run(
    args: &MetaArgs,
    site: &TestCluster,
    ground: &Ground,
    etcd: Option<&Path>,
    stage: &Stage,
) -> Result<Sheet, Report> {
    let (machine, runs) = (MachineInfo::sample(ground.dir()), args.runs.runs);
    let mut claimants = Vec::new();
    for (nth, client) in site.clients(args.clients + 1).enumerate() {
        claimants.push(Claimant::new(&client, site.name(&format!("meta/{nth}"))?).await?);
    }
    // The single client uses the first endpoint, for both Cairn and etcd.
    let mut claimant: Vec<_> = claimants.drain(..1).collect();
    let etcd = match etcd {
        Some(program) => Some(Etcd::start(program, ground).await?),
        None => None,
    };
    let (mut puts, mut put) = (Vec::new(), Vec::new());
    if let Some(etcd) = &etcd {
        for nth in 0..args.clients {
            puts.push(Put::new(etcd.endpoint(nth as usize), nth, VALUE_BYTES).await?);
        }
        put.push(Put::new(etcd.endpoint(0), args.clients, VALUE_BYTES).await?);
    }
    let (mut claims, mut peer, mut limits) = (Tallies::default(), Tallies::default(), Vec::new());
    for turn in 0..runs {
        stage.run(turn, runs, "cairn");
        ground.settle().await?;
        measure(&mut claims, &mut claimant, &mut claimants, args).await?;
        stage.run(turn, runs, "the machine's limit");
        let (log, span) = (ground.dir().join("log"), Duration::from_secs(1));
        let took = ground.blocking(move |stop| limit::append_again(&log, span, stop)).await?;
        limits.push(Tally::of(took, span)?);
        if etcd.is_some() {
            stage.run(turn, runs, "etcd");
            ground.settle().await?;
            measure(&mut peer, &mut put, &mut puts, args).await?;
        }
    }
    let of = |tallies: &[Tally], value: fn(&Tally) -> f64| Spread::of(tallies.iter().map(value));
    let rates = (of(&claims.many, |t| t.per_second), of(&peer.many, |t| t.per_second));
    let (p50, limit) = (of(&claims.one, |t| t.p50_ms), of(&limits, |t| t.p50_ms));
    let facts = vec![("clients", args.clients.into()), ("seconds", args.span.seconds.into())];
    Ok(Sheet::new("meta", machine, facts)
        .runs(runs)
        .spread("claims_per_second", rates.0)
        .spread("p50_ms", of(&claims.many, |t| t.p50_ms))
        .spread("p99_ms", of(&claims.many, |t| t.p99_ms))
        .spread("one_client_claims_per_second", of(&claims.one, |t| t.per_second))
        .spread("one_client_p50_ms", p50)
        .spread("one_client_p99_ms", of(&claims.one, |t| t.p99_ms))
        .spread("limit_p50_ms", limit)
        .ratio("limit_ratio", p50, limit)
        .spread("etcd_puts_per_second", rates.1)
        .spread("etcd_p50_ms", of(&peer.many, |t| t.p50_ms))
        .spread("etcd_one_client_puts_per_second", of(&peer.one, |t| t.per_second))
        .spread("etcd_one_client_p50_ms", of(&peer.one, |t| t.p50_ms))
        .ratio("etcd_ratio", rates.0, rates.1))
}
