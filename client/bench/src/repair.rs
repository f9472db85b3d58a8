//! `cairn bench repair`: how long it takes to re-replicate a lost node's copies, and how that affects concurrent
//! saves.

use std::time::{Duration, Instant};

use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_client_terminal::report::Report;
use futures::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::args::RepairArgs;
use super::clients::{Tally, repeat};
use super::limit;
use super::machine::MachineInfo;
use super::results::{Sheet, number};
use super::scratch::Ground;
use super::site::{Shape, TestCluster};
use super::small::Application;
use super::stats::{Spread, millis};
use super::status_line::Stage;

/// Number of nodes, including the one that is killed.
const NODES: u16 = 5;
/// Setting for how long a node is down before its copies are re-replicated.
const AFTER: &str = "repair.after=1s";
/// Settings for `--unthrottled`: a rate that no current disk reaches, and more concurrent transfers.
const UNTHROTTLED: [&str; 2] = ["repair.rate=16GiB", "repair.transfers=8"];
/// Number of concurrent saves while the segments are created.
const CONCURRENT_SAVES: usize = 4;
/// Size of a small file, in bytes.
const SMALL_BYTES: u64 = 64 << 10;
/// Number of runs that measure the machine's own copy rate, and the most bytes copied in each.
const LIMIT_RUNS: u32 = 5;
const LIMIT_BYTES_MAX: u64 = 1 << 30;
/// Interval between checks of the repair's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time without progress after which the benchmark fails.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns a five-node shape that starts repairs quickly and at the requested rate.
pub(super) fn shape(args: &RepairArgs) -> Shape {
    let mut set = vec![AFTER.to_owned()];
    if args.unthrottled {
        set.extend(UNTHROTTLED.map(str::to_owned));
    } else if let Some(rate) = args.rate {
        set.push(format!("repair.rate={rate}"));
    }
    Shape { nodes: NODES, set }
}

pub(super) async fn run(
    args: &RepairArgs,
    site: &TestCluster,
    ground: &Ground,
    stage: &Stage,
) -> Result<Sheet, Report> {
    site.must_be_own("nodes can be killed only")?;
    let machine = MachineInfo::sample(ground.dir());
    let [lost, others @ ..] = site.nodes() else { return Err(Report::internal("the cluster has no nodes")) };
    stage.say("saving");
    let owner = site.client_of(&lost.endpoint);
    let saves = (0..args.segments).map(|nth| save(site, ground, &owner, nth, args.size));
    stream::iter(saves).buffer_unordered(CONCURRENT_SAVES).try_collect::<()>().await?;
    let rate = limit_of(args, ground, stage).await?;

    let mut applications = Vec::new();
    if !args.unthrottled {
        let file = ground.random("small", SMALL_BYTES).await?;
        let bytes: std::sync::Arc<[u8]> = std::fs::read(&file).map_err(super::scratch::failed("read", &file))?.into();
        for (nth, node) in (0..args.clients).zip(others.iter().cycle()) {
            let (client, name) = (site.client_of(&node.endpoint), site.name(&format!("small/{nth}"))?);
            applications.push(Application::new(site, client, name, 1, bytes.clone()).await?);
        }
    }
    let idle = tally(&mut applications, args.span.duration(), stage, "saving small files").await?;

    ground.settle().await?;
    stage.say("repairing");
    let watch = site.client_with(others.iter().map(|node| node.endpoint.clone()).collect(), site.client.timeout());
    lost.kill()?;
    let (bytes, begin) = begun(&watch).await?;
    let (ended, busy) = tokio::join!(
        ended(&watch),
        tally(&mut applications, args.span.duration(), stage, "repairing, and saving small files")
    );
    let (took, busy) = (ended? - begin, busy?);
    // Discard the save latencies if the repair finished before they were all measured.
    let busy = busy.filter(|_| took >= args.span.duration());

    let facts = vec![
        ("segments", args.segments.into()),
        ("size_bytes", args.size.into()),
        ("unthrottled", args.unthrottled.into()),
        ("clients", applications.len().into()),
        ("seconds", args.span.seconds.into()),
    ];
    let speed = bytes as f64 / took.as_secs_f64();
    let of = |tally: Option<Tally>, value: fn(&Tally) -> f64| number(tally.as_ref().map(value));
    let p99_ratio = busy.zip(idle).map(|(busy, idle)| busy.p99_ms / idle.p99_ms);
    Ok(Sheet::new("repair", machine, facts)
        .one("repaired_bytes", bytes)
        .one("repair_ms", number(Some(millis(took))))
        .one("repair_bytes_per_second", number(Some(speed)))
        .spread("limit_bytes_per_second", rate)
        .one("limit_ratio", number(rate.map(|rate| speed / rate.median)))
        .one("saves_per_second", of(idle, |t| t.per_second))
        .one("p50_ms", of(idle, |t| t.p50_ms))
        .one("p99_ms", of(idle, |t| t.p99_ms))
        .one("repairing_saves_per_second", of(busy, |t| t.per_second))
        .one("repairing_p50_ms", of(busy, |t| t.p50_ms))
        .one("repairing_p99_ms", of(busy, |t| t.p99_ms))
        .one("p99_ratio", number(p99_ratio)))
}

/// Saves one segment through the node that will be killed, with one replica.
async fn save(site: &TestCluster, ground: &Ground, owner: &Client, nth: u64, size: u64) -> Result<(), Report> {
    let source = Source::File { path: ground.random(&format!("segment-{nth}"), size).await?, take: true };
    let options = SaveOptions { replicas: 1, ..SaveOptions::new(site.name(&format!("repair/{nth}"))?, source) };
    owner.save_version(options).await?;
    Ok(())
}

/// Measures the machine's own copy rate in bytes per second: from an uncached file over loopback to disk.
async fn limit_of(args: &RepairArgs, ground: &Ground, stage: &Stage) -> Result<Option<Spread>, Report> {
    let size = args.size.saturating_mul(args.segments).min(LIMIT_BYTES_MAX);
    let file = ground.random("limit", size).await?;
    let mut rates = Vec::new();
    for turn in 0..LIMIT_RUNS {
        stage.run(turn, LIMIT_RUNS, "the machine's limit");
        ground.drop_caches(vec![file.clone()]).await?;
        let (from, to) = (file.clone(), ground.dir().join("limit-copy"));
        let took = ground
            .blocking(move |stop| {
                let begun = Instant::now();
                limit::send(&from, std::slice::from_ref(&to), stop)?;
                Ok(begun.elapsed())
            })
            .await?;
        rates.push(size as f64 / took.as_secs_f64());
    }
    Ok(Spread::of(rates))
}

/// Measures saves of small files. Returns `None` if there are no clients.
async fn tally(
    applications: &mut Vec<Application>,
    span: Duration,
    stage: &Stage,
    what: &str,
) -> Result<Option<Tally>, Report> {
    if applications.is_empty() {
        return Ok(None);
    }
    stage.say(what);
    repeat(applications, span).await.map(Some)
}

/// Waits for the first copy to be repaired, because the leader delays the start. Returns the bytes to repair, and the
/// last time at which none had been.
async fn begun(watch: &Client) -> Result<(u64, Instant), Report> {
    let start = Instant::now();
    let (mut most, mut begin) = (0, start);
    while start.elapsed() < STALL_TIMEOUT {
        let (now, lacking) = (Instant::now(), watch.repairs().await?.bytes);
        if lacking < most {
            return Ok((most, begin));
        }
        (most, begin) = (lacking, now);
        sleep(POLL_INTERVAL).await;
    }
    Err(Report::internal("the repair did not start"))
}

/// Waits until no copy is missing, and returns that time.
async fn ended(watch: &Client) -> Result<Instant, Report> {
    let (mut least, mut moved) = (u64::MAX, Instant::now());
    loop {
        let (now, lacking) = (Instant::now(), watch.repairs().await?.bytes);
        if lacking == 0 {
            return Ok(now);
        }
        if lacking < least {
            (least, moved) = (lacking, now);
        }
        if moved.elapsed() >= STALL_TIMEOUT {
            return Err(Report::internal(format!("the repair is making no progress: {lacking} bytes remain")));
        }
        sleep(POLL_INTERVAL).await;
    }
}
