//! `soak failover`: repeatedly kills an application together with its node while a client increments a counter.
//!
//! `client/examples/counter.rs` runs under `cairn run` on two of four nodes. Each round kills the active node, its
//! agent, its guard and its application at the same time. The client records the time, server and epoch of every
//! reply. The killed side then restarts as the standby.

use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use cairn_store::node::NodeName;
use cairn_tests::agent::{Agent, is_gone, process};
use cairn_tests::site::Site;
use cairn_tests::wait::within;
use cairn_tests::{bins, files, ports};
use rustix::process::{Pid, Signal, kill_process};

use crate::args::{FailoverArgs, is_over};
use crate::ground::Ground;
use crate::report::note;

const NAME: &str = "app/counter";
/// Time-out of a takeover.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);
/// The client's time-outs for connecting and for a reply.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of leadership handovers to make the active node the leader.
const HANDOVERS_MAX: u32 = 6;
/// Delay before the client tries the next server.
const RETRY_DELAY: Duration = Duration::from_millis(5);

pub(crate) fn run(ground: &mut Ground, args: &FailoverArgs) -> anyhow::Result<()> {
    let site = Site::dev(&ground.root(), 4, 0, &ground.settings(&[]))?;
    let mut scenario = Scenario::open(ground.root(), site, args)?;
    let begun = Instant::now();
    let mut spans: [Vec<Duration>; 2] = Default::default();
    for round in 1..=args.rounds {
        if is_over(args.seconds, begun.elapsed()) {
            break;
        }
        ground.pause(200, 1200)?;
        if args.mib.is_none() && ground.chance.percent(50) {
            scenario.make_active_node_leader()?;
            // An election that takes longer than two thirds of the lease stops the application, and the standby takes
            // over.
            if scenario.settle()? {
                ground.count("takeovers because of an election", 1);
            }
        }
        let (led, span) = scenario.round()?;
        ground.count(
            if led { "rounds in which the leader was lost" } else { "rounds in which a follower was lost" },
            1,
        );
        spans[usize::from(led)].push(span);
        note(&format!("round {round}: {span:?}{}", if led { ", the leader" } else { "" }));
    }
    let (replies, wrong) = scenario.client.end();
    ground.count("answers to the client", replies);
    ground.checker.wrong.extend(wrong);
    for (what, spans) in ["a follower", "the leader"].iter().zip(&mut spans) {
        spans.sort();
        for (share, name) in [(50, "median"), (99, "99th percentile"), (100, "longest")] {
            let at = (spans.len() * share).div_ceil(100).saturating_sub(1);
            if let Some(span) = spans.get(at) {
                ground.count(&format!("{what} lost: {name}, ms"), u64::try_from(span.as_millis())?);
            }
        }
    }
    ensure!(ground.checker.wrong.is_empty(), "stopped because a check failed");
    Ok(())
}

/// One side of the failover pair: its node, its agent, and the address of its application.
struct Side {
    host: usize,
    address: SocketAddr,
    agent: Option<Agent>,
}

struct Scenario {
    root: PathBuf,
    site: Site,
    args: FailoverArgs,
    sides: Vec<Side>,
    /// Index of the active side.
    serving: usize,
    client: Client,
}

impl Scenario {
    fn open(root: PathBuf, site: Site, args: &FailoverArgs) -> anyhow::Result<Self> {
        let mut ports = ports::reserve(2);
        let mut side = |host| -> anyhow::Result<Side> {
            let port = ports.next().context("two ports")?;
            Ok(Side { host, address: SocketAddr::from(([127, 0, 0, 1], port)), agent: None })
        };
        let sides = vec![side(0)?, side(1)?];
        let client = Client::start(sides.iter().map(|side| side.address).collect());
        let mut scenario = Self { root, site, args: args.clone(), sides, serving: 0, client };
        if let Some(mib) = args.mib {
            let first = scenario.state(0)?;
            let folder = first.parent().context("the state has a parent directory")?;
            files::random(folder, "bulk", mib << 20, 1);
            std::fs::rename(folder.join("bulk"), first)?;
        }
        scenario.agent(0)?.until("started");
        scenario.stand_by(1)?;
        Ok(scenario)
    }

    fn state(&self, side: usize) -> anyhow::Result<PathBuf> {
        let folder = self.root.join(format!("place-{side}"));
        std::fs::create_dir_all(&folder)?;
        Ok(folder.join("state"))
    }

    /// Starts the agent of one side.
    fn agent(&mut self, side: usize) -> anyhow::Result<&mut Agent> {
        let state = self.state(side)?;
        let Side { host, address, .. } = &self.sides[side];
        let endpoint = self.site.hosts[*host].addresses.rpc.clone();
        let mut command =
            cairn_tests::run::cairn(&endpoint, ["run", NAME, "--standby", "--every", "never", "--lease"]);
        command.arg(&self.args.lease).arg("--state").arg(state).arg("--");
        // A large state is static. It is not saved for every reply.
        match self.args.mib {
            Some(_) => command.args(["sh", "-c", "while :; do sleep 1; done"]),
            None => command.arg(bins::example("counter")).args(["serve", &address.to_string()]),
        };
        Ok(self.sides[side].agent.insert(Agent::start(command)))
    }

    /// Starts the agent of one side and waits until it has the newest version.
    fn stand_by(&mut self, side: usize) -> anyhow::Result<()> {
        let agent = self.agent(side)?;
        agent.until("standing_by");
        if agent.count("applied") == 0 {
            agent.until("applied");
        }
        Ok(())
    }

    /// Tries to make the active node the leader, by stopping each other leader so that it hands over.
    fn make_active_node_leader(&mut self) -> anyhow::Result<()> {
        let serving = self.sides[self.serving].host;
        for _ in 0..HANDOVERS_MAX {
            let leader = self.leader()?;
            let leader = self.site.index(&leader)?;
            if leader == serving {
                break;
            }
            self.site.hosts[leader].stop()?;
            self.site.start(leader)?;
            self.site.until_whole()?;
        }
        Ok(())
    }

    /// Determines which side is active and waits until the other is on standby. Returns whether the active side
    /// changed.
    fn settle(&mut self) -> anyhow::Result<bool> {
        let reply_count = self.client.count();
        self.client.until_reply(reply_count)?;
        let before = self.serving;
        let now = self.client.server().context("the client has no reply")?;
        self.serving = now;
        if before != now {
            let other = self.sides[before].agent.as_mut().context("the previously active side has no agent")?;
            other.until("lost");
            other.until("standing_by");
        }
        Ok(before != now)
    }

    /// Kills the active side and restarts it as the standby. Returns whether its node was the leader, and the
    /// downtime.
    fn round(&mut self) -> anyhow::Result<(bool, Duration)> {
        let (lost, next) = (self.serving, 1 - self.serving);
        let leader = self.leader()?;
        let led = self.site.hosts[self.sides[lost].host].name == leader;
        let before = if self.args.mib.is_none() { self.client.until_reply(self.client.count())? } else { 0 };
        let agent = self.sides[lost].agent.take().context("the active side has no agent")?;
        let begun = self.kill(agent, self.sides[lost].host)?;
        let standby = self.sides[next].agent.as_mut().context("the standby side has no agent")?;
        let span = match self.args.mib {
            None => self.client.first_after(before)?.saturating_duration_since(begun),
            Some(_) => {
                standby.until("started");
                begun.elapsed()
            }
        };
        self.serving = next;
        self.site.start(self.sides[lost].host)?;
        self.site.until_whole()?;
        self.stand_by(lost)?;
        Ok((led, span))
    }

    /// Kills the node, agent, guard and application together, as if the machine had failed. Returns the time of the
    /// kill.
    fn kill(&mut self, mut agent: Agent, host: usize) -> anyhow::Result<Instant> {
        let guard = agent.guard();
        let path = format!("/proc/{0}/task/{0}/children", guard.as_raw_nonzero());
        let application: Pid = process(&std::fs::read_to_string(&path)?);
        let begun = Instant::now();
        self.site.hosts[host].signal(Signal::KILL);
        for pid in [agent.pid(), guard, application] {
            let _ = kill_process(pid, Signal::KILL);
        }
        agent.kill();
        self.site.hosts[host].kill();
        within(TAKEOVER_TIMEOUT, "the application has exited", || Ok(is_gone(application).then_some(())))?;
        Ok(begun)
    }

    fn leader(&self) -> anyhow::Result<NodeName> {
        let client = self.site.client(TAKEOVER_TIMEOUT);
        within(TAKEOVER_TIMEOUT, "there is a leader", || {
            Ok(self.site.wait(client.status()).ok().and_then(|status| status.leader))
        })
    }
}

/// A reply from the application.
#[derive(Clone, Copy, Debug)]
struct Reply {
    at: Instant,
    count: u64,
    epoch: u64,
    server: usize,
}

/// A client that sends increments in a loop, switches servers after an error, and records every reply.
struct Client {
    replies: Arc<Mutex<Vec<Reply>>>,
    end: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    fn start(servers: Vec<SocketAddr>) -> Self {
        let (replies, end) = (Arc::<Mutex<Vec<Reply>>>::default(), Arc::<AtomicBool>::default());
        let (recorded, ended) = (Arc::clone(&replies), Arc::clone(&end));
        let thread = std::thread::spawn(move || {
            let mut number = 1;
            let mut server = 0;
            while !ended.load(Ordering::Relaxed) {
                match ask(servers[server], number) {
                    Ok((count, epoch)) => {
                        let reply = Reply { at: Instant::now(), count, epoch, server };
                        recorded.lock().unwrap_or_else(PoisonError::into_inner).push(reply);
                        number += 1;
                    }
                    Err(_) => {
                        server = (server + 1) % servers.len();
                        std::thread::sleep(RETRY_DELAY);
                    }
                }
            }
        });
        Self { replies, end, thread: Some(thread) }
    }

    /// Returns the number of replies.
    fn count(&self) -> usize {
        self.replies.lock().unwrap_or_else(PoisonError::into_inner).len()
    }

    /// Returns the server that sent the latest reply.
    fn server(&self) -> Option<usize> {
        self.replies.lock().unwrap_or_else(PoisonError::into_inner).last().map(|reply| reply.server)
    }

    /// Waits until there are more than `before` replies, and returns their number.
    fn until_reply(&self, before: usize) -> anyhow::Result<usize> {
        within(TAKEOVER_TIMEOUT, "the client gets a reply", || {
            let count = self.replies.lock().unwrap_or_else(PoisonError::into_inner).len();
            Ok((count > before).then_some(count))
        })
    }

    /// Waits for the first reply with a higher epoch than the last of the first `before` replies, and returns its
    /// time.
    fn first_after(&self, before: usize) -> anyhow::Result<Instant> {
        within(TAKEOVER_TIMEOUT, "the new owner replies", || {
            let replies = self.replies.lock().unwrap_or_else(PoisonError::into_inner);
            let epoch = replies[before - 1].epoch;
            Ok(replies[before..].iter().find(|reply| reply.epoch > epoch).map(|reply| reply.at))
        })
    }

    /// Stops the client. Returns the number of replies and the violations among them.
    fn end(&mut self) -> (u64, Vec<String>) {
        self.end.store(true, Ordering::Relaxed);
        self.thread.take().map(JoinHandle::join);
        let replies = self.replies.lock().unwrap_or_else(PoisonError::into_inner);
        let mut wrong = Vec::new();
        for &[one, next] in replies.array_windows() {
            // With a single client, each count must be the previous one plus 1. Otherwise an acknowledged increment
            // was lost or applied twice.
            if next.count != one.count + 1 {
                wrong.push(format!("A: {next:?} follows {one:?}"));
            }
            if next.epoch < one.epoch || (next.epoch == one.epoch && next.server != one.server) {
                wrong.push(format!("B: {next:?} follows {one:?}"));
            }
        }
        (replies.len() as u64, wrong)
    }
}

fn ask(server: SocketAddr, number: u64) -> anyhow::Result<(u64, u64)> {
    let mut stream = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?;
    stream.set_read_timeout(Some(REPLY_TIMEOUT))?;
    stream.write_all(format!("client {number}\n").as_bytes())?;
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let (count, epoch) = line.trim().split_once(' ').context("expected a reply of the form COUNT EPOCH")?;
    Ok((count.parse()?, epoch.parse()?))
}
