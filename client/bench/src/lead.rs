//! `cairn bench lead`: how long the cluster cannot commit when its leader is killed, and when it hands over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::NodeState;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::report::Report;
use cairn_store::node::NodeName;
use tokio::time::sleep;

use super::args::LeadArgs;
use super::clients::Repeat;
use super::machine::MachineInfo;
use super::meta::Claimant;
use super::node_process::NodeProcess;
use super::program::Running;
use super::results::Sheet;
use super::scratch::Ground;
use super::site::TestCluster;
use super::small::Application;
use super::stats::{Spread, millis};
use super::status_line::Stage;

/// Size of the saved file, in bytes.
const SAVE_BYTES: usize = 4 << 10;
/// Time-out of a handover. It allows for the leader's minimum interval between handovers.
const HAND_OVER_MAX: Duration = Duration::from_secs(20);
/// How long claims continue after the new leader has taken over.
const AFTER: Duration = Duration::from_secs(1);
/// Time-out for all nodes to be up again.
const ALL_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster's nodes, and the processes of those that were restarted.
struct Nodes<'a> {
    site: &'a TestCluster,
    all: Vec<NodeProcess>,
    again: Vec<Running>,
}

pub(super) async fn run(
    args: &LeadArgs,
    site: &TestCluster,
    ground: &Ground,
    stage: &Stage,
) -> Result<Sheet, Report> {
    site.must_be_own("leaders can be killed only")?;
    let (machine, runs) = (MachineInfo::sample(ground.dir()), args.runs.runs);
    let mut nodes = Nodes { site, all: site.nodes().to_vec(), again: Vec::new() };
    let (mut killed, mut handed) = (Vec::new(), Vec::new());
    for turn in 0..runs {
        stage.run(turn, runs, "killing the leader");
        killed.push(millis(nodes.kill_leader(turn).await?));
        stage.run(turn, runs, "handing over leadership");
        handed.push(millis(nodes.hand_over(turn).await?));
    }
    Ok(Sheet::new("lead", machine, Vec::new())
        .runs(runs)
        .spread("killed_ms", Spread::of(killed))
        .spread("handed_over_ms", Spread::of(handed)))
}

impl Nodes<'_> {
    /// Kills the leader, and returns the time until a save through another node completes.
    async fn kill_leader(&mut self, turn: u32) -> Result<Duration, Report> {
        let leader = self.wait_until_all_up().await?;
        let client = self.other(&leader)?;
        let (name, bytes) = (self.site.name(&format!("lead/saved-{turn}"))?, Arc::from(vec![7; SAVE_BYTES]));
        let mut application = Application::new(self.site, client, name, 1, bytes).await?;
        let at = self.all.iter().position(|node| node.name == leader);
        let node = at.and_then(|at| self.all.get_mut(at));
        let node = node.ok_or_else(|| Report::internal(format!("{leader} is not on this machine")))?;
        node.kill()?;
        let begun = Instant::now();
        application.once().await?;
        let took = begun.elapsed();
        self.again.push(node.start()?);
        // The node may never have been marked as down, so wait for a reply from the node itself.
        self.site.client_of(&node.endpoint).status().await?;
        Ok(took)
    }

    /// Makes the leader hand over, and returns the duration of the slowest claim through another node.
    async fn hand_over(&mut self, turn: u32) -> Result<Duration, Report> {
        let leader = self.wait_until_all_up().await?;
        let client = self.other(&leader)?;
        let mut claimant = Claimant::new(&client, self.site.name(&format!("lead/claimed-{turn}"))?).await?;
        client.drain(&leader, true).await?;
        let handed_over = handed_over(&client, &leader);
        tokio::pin!(handed_over);
        let mut longest = Duration::ZERO;
        loop {
            let asked = Instant::now();
            tokio::select! {
                biased;
                over = &mut handed_over => {
                    over?;
                    // Count the pending claim too.
                    let longest = longest.max(asked.elapsed());
                    client.drain(&leader, false).await?;
                    return Ok(longest);
                }
                claimed = claimant.once() => claimed?,
            }
            longest = longest.max(asked.elapsed());
        }
    }

    /// Returns a client of a node other than the leader.
    fn other(&self, leader: &NodeName) -> Result<Client, Report> {
        let other = self.all.iter().find(|node| node.name != *leader);
        let other = other.ok_or_else(|| Report::internal("there is no other node"))?;
        Ok(self.site.client_of(&other.endpoint))
    }

    /// Waits until all nodes are up, and returns the leader.
    async fn wait_until_all_up(&self) -> Result<NodeName, Report> {
        let give_up = Instant::now() + ALL_UP_TIMEOUT;
        loop {
            let nodes = self.site.client.nodes().await?;
            let up = nodes.iter().all(|node| node.state == NodeState::Up);
            if let Some(leader) = nodes.iter().find(|node| node.leader && up) {
                return Ok(leader.name.clone());
            }
            if Instant::now() >= give_up {
                return Err(Report::internal("not all nodes came back up in time"));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Waits until another node has been the leader for [`AFTER`].
async fn handed_over(client: &Client, leader: &NodeName) -> Result<(), Report> {
    let give_up = Instant::now() + HAND_OVER_MAX;
    while client.status().await?.leader.is_none_or(|now| now == *leader) {
        if Instant::now() >= give_up {
            return Err(Report::internal(format!("{leader} did not hand over in time")));
        }
        sleep(POLL_INTERVAL).await;
    }
    sleep(AFTER).await;
    Ok(())
}
