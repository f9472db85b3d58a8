//! `cairn bench fill`: saves many tiny segments and leaves them in the cluster, for `tests/bench/run`.

use std::time::Instant;

use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use futures::future::try_join_all;

use super::args::FillArgs;
use super::clients::Repeat;
use super::machine::MachineInfo;
use super::results::{Sheet, number};
use super::scratch::Ground;
use super::site::TestCluster;
use super::small::Application;

/// Number of concurrent clients.
const CLIENTS: u32 = 96;
/// Size of each version, in bytes.
const VERSION_BYTES: usize = 64;

pub(super) async fn run(args: &FillArgs, site: &TestCluster, ground: &Ground) -> Result<Sheet, Report> {
    let machine = MachineInfo::sample(ground.dir());
    let begun = Instant::now();
    try_join_all((0..).zip(site.clients(CLIENTS)).map(|(first, client)| save_share(args, site, client, first)))
        .await?;
    let rate = f64::from(args.segments) * f64::from(args.versions) / begun.elapsed().as_secs_f64();
    Ok(Sheet::new("fill", machine, vec![("segments", args.segments.into())])
        .one("saves_per_second", number(Some(rate))))
}

async fn save_share(args: &FillArgs, site: &TestCluster, client: Client, first: u32) -> Result<(), Report> {
    for nth in (first..args.segments).step_by(CLIENTS as usize) {
        let name = format!("{}{nth}", args.prefix).parse::<Name>();
        let name = name.map_err(|error| Report::no_such_prefix(&args.prefix, &error))?;
        let mut application =
            Application::new(site, client.clone(), name, args.replicas, [0; VERSION_BYTES].into()).await?;
        for _ in 1..args.versions {
            application.once().await?;
        }
    }
    Ok(())
}
