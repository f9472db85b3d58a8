//! `soak crash`: nodes abort at each crash point in turn and are restarted.
//!
//! A hit counts only if the process logged the name of the crash point and then died of SIGABRT.

use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus};
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use cairn_sim::history::Reply;
use cairn_store::node::{NodeName, Role};
use cairn_tests::bins;
use cairn_tests::site::{Host, SETTLE_TIMEOUT, Site};
use cairn_tests::store::url_of;
use cairn_tests::wait::within;
use rustix::process::Signal;

use crate::args::{CrashArgs, is_over};
use crate::ground::{Ground, SMALL_LOG};
use crate::load::Workload;
use crate::recover;
use crate::report::note;

/// Node settings. Frequent snapshots, like the small log, make nodes reach the snapshot crash points.
const SETTINGS: [(&str, &str); 7] = [
    ("raft.snapshot_every", "30"),
    // A leader crashes every few seconds, so elections must not dominate the run time.
    ("raft.heartbeat", "60ms"),
    ("raft.election_min", "300ms"),
    ("raft.election_max", "600ms"),
    ("limits.down_after", "1s"),
    // Sweep unreferenced objects from global storage and back up the metadata continuously.
    ("global.sweep_every", "1s"),
    ("global.backup_every", "1s"),
];
/// Maximum number of nodes that are armed with a crash point at the same time.
const ARMED_MAX: usize = 3;
/// Time for an armed node to reach its crash point.
const HIT_TIMEOUT: Duration = Duration::from_secs(6);
/// Maximum number of times that a node passes a crash point before it aborts there.
const PASSES_MAX: u64 = 256;
/// Number of client calls for which a node stays down to fall behind. They add more entries than the log retains.
const DOWNTIME_CALLS: usize = 120;
/// Longest time that a node stays down to fall behind.
const DOWNTIME_MAX: Duration = Duration::from_secs(20);
/// Interval at which the leader is killed for crash points that need an election.
const ELECTION_INTERVAL: Duration = Duration::from_secs(2);
/// Percentage of crashes after which the node's data directory is checked.
const FSCK_PERCENT: u64 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// A crash point, as listed by `cairnd crash-points`.
struct Point {
    name: String,
    way: String,
    hits: u64,
    /// Limit on the passes before a node aborts here. It grows after a hit and shrinks after a miss.
    passes: u64,
    /// Consecutive attempts without a hit.
    missed: u64,
}

/// A node that is set to abort at a crash point.
struct Armed {
    host: usize,
    point: usize,
    nth: u64,
    /// Number of client calls at which the node is started. `None` once it is running.
    start: Option<usize>,
    since: Instant,
    nudged: Instant,
    asked: bool,
}

pub(crate) fn run(ground: &mut Ground, args: &CrashArgs) -> anyhow::Result<()> {
    let points = list(ground, args)?;
    if points.is_empty() {
        ground.skip("this build of cairnd has no crash points: use a debug build with the crash-points feature");
        return Ok(());
    }
    // The crash points of a recovery need their own scenario.
    let (recover, mut points): (Vec<Point>, Vec<Point>) =
        points.into_iter().partition(|point| point.way == "recover");
    if !recover.is_empty() {
        let names: Vec<String> = recover.into_iter().map(|point| point.name).collect();
        recover::run(ground, &names, args.hits)?;
    }
    let mut hosts = Site::plan(&ground.root(), 3, 1, &ground.settings(&SETTINGS), ".")?;
    let tier = ground.root().join("tier");
    std::fs::create_dir(&tier)?;
    for host in &mut hosts {
        host.env.extend(SMALL_LOG.map(|(key, value)| (key.to_owned(), value.to_owned())));
        // Storage-only nodes with access to global storage would do all the uploads, but most crash points are armed
        // on executors.
        if host.role == Role::Executor {
            host.env.push(("CAIRN_GLOBAL_URL".to_owned(), url_of(&tier)));
        }
    }
    let mut site = Site::found(hosts)?;
    let load = ground.load(&site, Workload { large: 2, sparse_percent: 60, ..Workload::default() })?;
    within(SETTLE_TIMEOUT, "a save is acknowledged", || {
        let history = ground.book.history();
        Ok(history.calls.iter().any(|call| matches!(call.result(), Reply::Saved { .. })).then_some(()))
    })?;
    let begun = Instant::now();
    let mut auditing = Duration::ZERO;
    let mut hits = 0;
    let mut audited = 0;
    let mut armed: Vec<Armed> = Vec::new();
    loop {
        let open = points.iter().any(|point| point.hits < args.hits);
        let over = is_over(args.seconds, begun.elapsed().saturating_sub(auditing));
        if !open || over || hits - audited >= args.audit_every {
            // Kill the nodes that are still armed. The audit restarts them without a crash point.
            armed.drain(..).for_each(|armed| site.hosts[armed.host].kill());
            audited = hits;
            if !open || over {
                break;
            }
            note(&format!(
                "{hits} hits, at least {} per crash point",
                points.iter().map(|point| point.hits).min().unwrap_or(0)
            ));
            let start = Instant::now();
            ground.audit(&mut site, &load)?;
            auditing += start.elapsed();
        }
        arm(ground, &mut site, &mut points, &mut armed, args.hits)?;
        hits += poll_armed(ground, &mut site, &mut points, &mut armed, args.hits)?;
        nudge(&mut site, &points, &mut armed)?;
        cairn_tests::wait::pause(POLL_INTERVAL)?;
    }
    for point in &points {
        ground.count(&format!("hits of {}", point.name), point.hits);
        if point.hits < args.hits && args.seconds.is_none() {
            ground.checker.wrong.push(format!("{} was hit {} times, expected {}", point.name, point.hits, args.hits));
        }
    }
    ground.finish(&mut site, load)
}

fn list(ground: &mut Ground, args: &CrashArgs) -> anyhow::Result<Vec<Point>> {
    let listed = Command::new(bins::cairnd()).arg("crash-points").output()?;
    if !listed.status.success() {
        return Ok(Vec::new());
    }
    let text = String::from_utf8(listed.stdout)?;
    let point = |line: &str| {
        let (name, way) = line.split_once(' ')?;
        Some(Point { name: name.into(), way: way.into(), hits: 0, passes: 1, missed: 0 })
    };
    let mut points: Vec<Point> = text.lines().filter_map(point).collect();
    points.retain(|point| args.only.is_empty() || args.only.iter().any(|word| point.name.contains(word)));
    ensure!(!points.is_empty(), "no crash point matches {:?}", args.only);
    while args.sample.is_some_and(|sample| points.len() > sample) {
        let drawn = ground.chance.below(points.len() as u64);
        points.remove(usize::try_from(drawn)?);
    }
    Ok(points)
}

/// Arms nodes with crash points while both are available.
fn arm(
    ground: &mut Ground,
    site: &mut Site,
    points: &mut [Point],
    armed: &mut Vec<Armed>,
    wanted: u64,
) -> anyhow::Result<()> {
    while armed.len() < ARMED_MAX {
        let open = free(points, armed, wanted);
        let Some(fewest) = open.iter().map(|index| points[*index].hits).min() else { return Ok(()) };
        let next: Vec<usize> = open.into_iter().filter(|index| points[*index].hits <= fewest + 1).collect();
        let point = *ground.chance.one(&next);
        // Prefer a node that has just crashed, or else pick a random one. Storage-only nodes reach fewer crash
        // points, so they are picked less often.
        let crashed = (0..site.hosts.len()).find(|index| !site.hosts[*index].runs() && !is_armed(armed, *index));
        let drawn = if ground.chance.percent(12) { site.hosts.len() } else { site.executors().len() } as u64;
        let host = crashed.unwrap_or(usize::try_from(ground.chance.below(drawn))?);
        if is_armed(armed, host) {
            continue;
        }
        site.hosts[host].kill();
        let nth = match points[point].way.as_str() {
            // Also crash on later passes, not only on the first after a start or an election.
            "load" | "lead" if ground.chance.percent(60) => ground.chance.between(1, points[point].passes),
            _ => 1,
        };
        let now = Instant::now();
        let start = ground.book.len() + if points[point].way == "behind" { DOWNTIME_CALLS } else { 0 };
        armed.push(Armed { host, point, nth, start: Some(start), since: now, nudged: now, asked: false });
    }
    Ok(())
}

/// Returns the crash points that need more hits and are not armed on any node.
fn free(points: &[Point], armed: &[Armed], wanted: u64) -> Vec<usize> {
    let is_given = |index: &usize| armed.iter().any(|armed| armed.point == *index);
    (0..points.len()).filter(|index| points[*index].hits < wanted && !is_given(index)).collect()
}

fn is_armed(armed: &[Armed], host: usize) -> bool {
    armed.iter().any(|armed| armed.host == host)
}

/// Starts the armed nodes that are due and checks which have crashed. Returns the number of hits.
fn poll_armed(
    ground: &mut Ground,
    site: &mut Site,
    points: &mut [Point],
    armed: &mut Vec<Armed>,
    wanted: u64,
) -> anyhow::Result<u64> {
    let mut hits = 0;
    let mut behind = false;
    let now = Instant::now();
    let mut left = Vec::new();
    for mut one in armed.drain(..) {
        let (host, point) = (&mut site.hosts[one.host], &mut points[one.point]);
        if let Some(start) = one.start {
            if ground.book.len() >= start || one.since.elapsed() >= DOWNTIME_MAX {
                if point.way == "behind" {
                    // The current leader retains the entries that a follower lacks. A new leader does not.
                    behind = true;
                }
                let spec = format!("{}:{}", point.name, one.nth);
                host.spawn(&[("CAIRN_CRASH_POINT", &spec)])?;
                (one.start, one.since) = (None, now);
            }
            left.push(one);
            continue;
        }
        match host.ended() {
            Some(status) => {
                count_hit(ground, host, &point.name, one.nth, status)?;
                point.hits += 1;
                point.passes = (point.passes + point.passes / 4 + 1).min(PASSES_MAX);
                point.missed = 0;
                hits += 1;
                if ground.chance.percent(FSCK_PERCENT) {
                    ground.checker.check_data_dir(site, one.host)?;
                    ground.count("data directories checked after a crash", 1);
                }
            }
            None if one.since.elapsed() >= HIT_TIMEOUT => {
                // Perhaps only another node reaches this point. Restart this one, so that it is not preferred next.
                host.kill();
                host.spawn(&[])?;
                point.passes = (point.passes / 4).max(1);
                point.missed += 1;
                ground.count("attempts without a hit", 1);
                note(&format!("  no node reached {}:{}", point.name, one.nth));
                ensure!(point.missed < 40, "no node reached {} in 40 attempts", point.name);
            }
            None => left.push(one),
        }
    }
    armed.extend(left);
    if behind {
        restart_leader(site, armed)?;
    }
    // A crashed node stays down until it is armed again, unless no crash point can be assigned to it.
    let all_given = armed.len() >= ARMED_MAX || free(points, armed, wanted).is_empty();
    // A node that is not armed must not exit.
    for (index, host) in site.hosts.iter_mut().enumerate() {
        if let Some(status) = host.ended().filter(|_| !is_armed(armed, index)) {
            bail!("{} exited unexpectedly: {status}; {}", host.name, host.log_tail());
        }
        if !host.runs() && !is_armed(armed, index) && all_given {
            host.spawn(&[])?;
        }
    }
    Ok(hits)
}

/// Checks that the node aborted at its crash point, and counts the bytes that took the IO paths that the simulation
/// does not cover.
pub(crate) fn count_hit(
    ground: &mut Ground,
    host: &Host,
    name: &str,
    nth: u64,
    status: ExitStatus,
) -> anyhow::Result<()> {
    let wanted = format!("crash point {name}:{nth} ");
    let output = host.output();
    let line = output.lines().rev().find_map(|line| line.split_once(&wanted).map(|(_, rest)| rest.to_owned()));
    let aborted = status.signal() == Some(Signal::ABORT.as_raw());
    let Some(line) = line.filter(|_| aborted) else {
        bail!("{} should have aborted at {name}:{nth}, but exited with {status}; {}", host.name, host.log_tail());
    };
    for (key, what) in [("sendfile=", "MiB by sendfile"), ("direct=", "MiB by O_DIRECT")] {
        let value =
            line.split_whitespace().find_map(|word| word.strip_prefix(key)).and_then(|n| n.parse::<u64>().ok());
        ground.count(what, value.unwrap_or(0) >> 20);
    }
    Ok(())
}

/// Triggers crash points that client load does not reach: kills the leader to force an election, or sends SIGTERM to
/// a node.
fn nudge(site: &mut Site, points: &[Point], armed: &mut Vec<Armed>) -> anyhow::Result<()> {
    let mut leaders = Vec::new();
    for one in armed.iter_mut().filter(|one| one.start.is_none()) {
        let way = points[one.point].way.as_str();
        let host = &site.hosts[one.host];
        match way {
            "end" if !one.asked => {
                // Wait until the node replies, which shows that its signal handlers are installed.
                let client = host.client(Duration::from_millis(200));
                if site.wait(client.hello()).is_ok() {
                    host.signal(Signal::TERM);
                    one.asked = true;
                }
            }
            "lead" | "elect" if one.nudged.elapsed() >= ELECTION_INTERVAL => {
                one.nudged = Instant::now();
                let client = host.client(Duration::from_millis(500));
                if let Ok(status) = site.wait(client.status())
                    && let Some(leader) = status.leader.filter(|leader| *leader != host.name)
                {
                    leaders.push(leader);
                }
            }
            _ => {}
        }
    }
    for leader in leaders {
        restart(site, armed, &leader)?;
    }
    Ok(())
}

/// Kills and restarts the current leader.
fn restart_leader(site: &mut Site, armed: &mut Vec<Armed>) -> anyhow::Result<()> {
    let client = site.client(Duration::from_millis(500));
    match site.wait(client.status()) {
        Ok(status) => status.leader.map_or(Ok(()), |leader| restart(site, armed, &leader)),
        Err(_) => Ok(()),
    }
}

/// Kills a node and restarts it without a crash point.
fn restart(site: &mut Site, armed: &mut Vec<Armed>, name: &NodeName) -> anyhow::Result<()> {
    let index = site.index(name)?;
    armed.retain(|armed| armed.host != index);
    site.hosts[index].kill();
    site.hosts[index].spawn(&[])
}
