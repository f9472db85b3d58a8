//! `cairn bench many`: memory use, restart time, join time and look-up rate with a large number of segments.
//!
//! The segments are registered as a restored backup, so that no data has to be written: each has one version without
//! copies.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use cairn_client_protocol::key::KEY_VARIABLE;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, NodeId, RequestId, SegmentId};
use cairn_store::meta::{RestoreStep, Source};
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Kind, Registration, Segment, Version, VersionRecord};
use cairn_store::time::{LogTime, WallTime};
use futures::{StreamExt, TryStreamExt, stream};
use uuid::Uuid;

use super::args::ManyArgs;
use super::clients::{Repeat, repeat};
use super::cpu;
use super::machine::MachineInfo;
use super::node_process::NodeProcess;
use super::program::{Running, cairnd, free_ports};
use super::results::{Sheet, number};
use super::scratch::Ground;
use super::site::{Shape, TestCluster};
use super::stats::millis;
use super::status_line::Stage;

/// Segments per log entry, which makes an entry about 45 KiB.
const SEGMENTS_PER_ENTRY: u64 = 180;
/// Lower bound of `raft.snapshot_every`. A benchmark with fewer entries makes no snapshot.
const SNAPSHOT_EVERY_MIN: u64 = 2000;
/// Number of concurrent restore requests.
const CONCURRENT_STEPS: usize = 8;
/// Time-out for a restarted or joining node to reply.
const START_MAX: Duration = Duration::from_secs(300);

/// Returns a cluster shape that takes its first snapshot at about the end of the registration.
pub(super) fn shape(args: &ManyArgs) -> Shape {
    let entries = (args.segments / SEGMENTS_PER_ENTRY).max(SNAPSHOT_EVERY_MIN);
    Shape { set: vec![format!("raft.snapshot_every={entries}")], ..Shape::default() }
}

/// A client that looks up segments over its own connection.
struct LookupClient {
    client: Client,
    next: u64,
    segments: u64,
}

impl LookupClient {
    async fn new(client: &Client, nth: u64, segments: u64) -> Result<Self, Report> {
        let client = client.with_timeout(client.timeout());
        // Connect before the measurement.
        client.hello().await?;
        Ok(Self { client, next: nth, segments })
    }
}

impl Repeat for LookupClient {
    async fn once(&mut self) -> Result<(), Report> {
        // A prime stride spreads the look-ups over all names. Each reader starts at a different one.
        self.next = (self.next + 7_919) % self.segments;
        self.client.show(&name(self.next)?).await?;
        Ok(())
    }
}

pub(super) async fn run(
    args: &ManyArgs,
    site: &TestCluster,
    ground: &Ground,
    stage: &Stage,
) -> Result<Sheet, Report> {
    site.must_be_own("this many segments can be registered only")?;
    let (machine, segments) = (MachineInfo::sample(ground.dir()), args.segments);
    stage.say("registering");
    let begun = Instant::now();
    register(&site.client, segments).await?;
    let registered = begun.elapsed();

    stage.say("looking up");
    let mut readers = Vec::new();
    for (nth, client) in (0..).zip(site.clients(args.clients)) {
        readers.push(LookupClient::new(&client, nth * 104_729 % segments, segments).await?);
    }
    let lookups = repeat(&mut readers, args.span.duration()).await?;

    stage.say("backing up");
    let begun = Instant::now();
    let backup = ground.dir().join("backup");
    site.client.backup(&backup, false).await?;
    let backed_up = begun.elapsed();
    let bytes = fs::metadata(&backup).ok().map(|about| about.len());
    let most = site.nodes().iter().map(|node| node.pid.and_then(cpu::peak_bytes)).max().flatten();

    let snapshots: Vec<(Duration, u64)> = site.nodes().iter().filter_map(snapshot).collect();
    let longest = snapshots.iter().map(|(took, _)| millis(*took)).max_by(f64::total_cmp);

    stage.say("restarting a node");
    let last = site.nodes().last().ok_or_else(|| Report::internal("the cluster has no nodes"))?;
    let (again, restarted) = restart(site, last.clone(), segments).await?;
    let restarted_bytes = cpu::peak_bytes(again.pid());

    stage.say("joining a node");
    let (joiner, joined) = join(site, &ground.folder("joined")?, segments).await?;
    let joined_bytes = cpu::peak_bytes(joiner.pid());
    let facts =
        vec![("segments", segments.into()), ("clients", args.clients.into()), ("seconds", args.span.seconds.into())];
    let seconds = registered.as_secs_f64();
    Ok(Sheet::new("many", machine, facts)
        .one("registered_per_second", number(Some(segments as f64 / seconds)))
        .one("peak_bytes", most)
        .one("lookups_per_second", number(Some(lookups.per_second)))
        .one("lookup_p50_ms", number(Some(lookups.p50_ms)))
        .one("lookup_p99_ms", number(Some(lookups.p99_ms)))
        .one("snapshot_ms", number(longest))
        .one("snapshot_bytes", snapshots.iter().map(|(_, bytes)| *bytes).max())
        .one("backup_ms", number(Some(millis(backed_up))))
        .one("backup_bytes", bytes)
        .one("restart_ms", number(Some(millis(restarted))))
        .one("restart_peak_bytes", restarted_bytes)
        .one("join_ms", number(Some(millis(joined))))
        .one("join_peak_bytes", joined_bytes))
}

/// Registers `segments` segments through the restore protocol.
async fn register(client: &Client, segments: u64) -> Result<(), Report> {
    let source = Source { cluster: ClusterId(Uuid::now_v7()), revision: 1 };
    let floor = Epoch(1).next_generation();
    client.restore_step(RestoreStep::Begin { source, ancestors: Vec::new(), floor }).await?;
    let starts = (0..segments).step_by(usize::try_from(SEGMENTS_PER_ENTRY).unwrap_or(usize::MAX));
    let steps = starts.map(|start| async move {
        let some =
            (start..segments.min(start + SEGMENTS_PER_ENTRY)).map(segment).collect::<Result<Vec<_>, Report>>()?;
        Ok::<_, Report>(client.restore_step(RestoreStep::Segments { source, segments: some }).await?)
    });
    stream::iter(steps).buffer_unordered(CONCURRENT_STEPS).try_collect::<()>().await?;
    client.restore_step(RestoreStep::End { source }).await?;
    Ok(client.resume().await?)
}

/// Returns the write time and size of a node's newest snapshot. The time runs from the file's creation to its rename
/// after the sync, which updates its `ctime`. Returns `None` if there is no snapshot or the file system does not
/// record creation times.
fn snapshot(node: &NodeProcess) -> Option<(Duration, u64)> {
    let about = fs::metadata(node.dir.join("snapshots/state")).ok()?;
    let begun = about.created().ok()?.duration_since(UNIX_EPOCH).ok()?;
    let ended = Duration::new(u64::try_from(about.ctime()).ok()?, u32::try_from(about.ctime_nsec()).ok()?);
    Some((ended.checked_sub(begun)?, about.len()))
}

fn name(number: u64) -> Result<Name, Report> {
    let text = format!("bench/many/{:03}/segment-{number}", number % 1000);
    text.parse().map_err(|error| Report::internal(format!("{text}: {error}")))
}

fn segment(number: u64) -> Result<Segment, Report> {
    let request = RequestId(Uuid::from_u128(u128::from(number) + 1));
    let record = VersionRecord {
        size: 64 << 10,
        digest: Digest::of(&number.to_le_bytes()),
        created: WallTime(0),
        epoch: Epoch(1),
        owner: NodeId(1),
        request,
        wanted: 2,
        copies: Vec::new(),
        ended: Vec::new(),
        pinned: false,
    };
    Ok(Segment {
        id: SegmentId(Uuid::from_u128(u128::from(number) + 1)),
        name: name(number)?,
        kind: Kind::File,
        owner: None,
        epoch: Epoch(1),
        head: Version(1),
        versions: BTreeMap::from([(Version(1), Arc::new(record))]),
        keep: 2,
        labels: BTreeMap::new(),
        registered: Registration { request, at: LogTime(0), epoch: Epoch(1) },
        claimed: None,
        modified: WallTime(0),
        revision: 0,
    })
}

/// Kills and restarts a node. Returns it with the time it took to catch up.
async fn restart(site: &TestCluster, mut node: NodeProcess, segments: u64) -> Result<(Running, Duration), Report> {
    node.kill()?;
    let begun = Instant::now();
    let started = node.start()?;
    wait_until_caught_up(site, &node.endpoint, segments).await?;
    Ok((started, begun.elapsed()))
}

/// Adds a new node. Returns it with the time it took to join and catch up.
async fn join(site: &TestCluster, dir: &Path, segments: u64) -> Result<(Running, Duration), Report> {
    let [rpc, data, http] = free_ports()?.map(|port| format!("127.0.0.1:{port}"));
    let config = dir.join("cairnd.toml");
    let text = format!(
        "[node]\nname = \"joined\"\ndir = \".\"\n[listen]\nrpc = \"{rpc}\"\ndata = \"{data}\"\nhttp = \"{http}\"\n"
    );
    fs::write(&config, text).map_err(|error| Report::internal(format!("{}: {error}", config.display())))?;
    let begun = Instant::now();
    let mut joining = Command::new(cairnd()?.as_os_str());
    joining.arg("join").arg("--config").arg(&config).arg("--seed").args(&site.endpoints);
    // Without the variable, the node joins with the operator key that the seeds have left on this machine.
    let joined = joining.env_remove(KEY_VARIABLE).stdin(Stdio::null()).output();
    let joined = joined.map_err(|error| Report::internal(format!("cannot start cairnd: {error}")))?;
    if !joined.status.success() {
        let why = String::from_utf8_lossy(&joined.stderr);
        return Err(Report::internal(format!("`cairnd join` failed: {}", why.trim())));
    }
    let started = Running::node(&config)?;
    wait_until_caught_up(site, &rpc, segments).await?;
    Ok((started, begun.elapsed()))
}

/// Waits until the node has applied all committed entries, by making a linearizable look-up.
async fn wait_until_caught_up(site: &TestCluster, endpoint: &str, segments: u64) -> Result<(), Report> {
    let client = site.client_with(vec![endpoint.to_owned()], START_MAX.max(site.client.timeout()));
    client.show(&name(segments - 1)?).await?;
    Ok(())
}
