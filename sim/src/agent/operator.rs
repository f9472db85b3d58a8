//! An operator who moves an application, rolls it back and changes its rules, and who sometimes gives up or is killed.

use std::time::Duration;

use anyhow::ensure;
use cairn_client_protocol::api::Outcome;
use cairn_client_requests::connection::Client;
use cairn_store::node::NodeName;
use cairn_store::steering::{Placement, Rule};
use tokio::time::{sleep, timeout};

use super::ledger::Ledger;
use crate::cluster::Cluster;
use crate::rng::SplitMix;

/// Longest delay before a command, in milliseconds.
const DELAY_MS_MAX: u64 = 6_000;
/// Time-out of a patient operator.
const PATIENT: Duration = Duration::from_secs(15);
/// Longest time after which an impatient operator gives up, or is killed, in milliseconds.
const IMPATIENT_MS_MAX: u64 = 3_000;

/// The commands of an operator.
#[derive(Clone, Copy, Debug)]
enum Steer {
    Move,
    RollBack,
    Place,
    Maintenance,
}

/// The operator of one application.
pub(super) struct Operator<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) ledger: &'a Ledger,
    /// The machines with an agent.
    pub(super) machines: Vec<&'a str>,
    pub(super) rng: SplitMix,
}

impl Operator<'_> {
    /// Runs one random command after a delay. Returns its name if it has succeeded.
    pub(super) async fn steer(&self) -> anyhow::Result<Option<&'static str>> {
        let rng = &self.rng;
        sleep(Duration::from_millis(rng.below(DELAY_MS_MAX))).await;
        let impatient = Duration::from_millis(100 + rng.below(IMPATIENT_MS_MAX));
        let (limit, killed_after) = rng.one_of([
            (PATIENT, PATIENT * 2),
            (PATIENT, PATIENT * 2),
            (impatient, PATIENT * 2),
            (PATIENT, impatient),
        ]);
        let steer = rng.one_of([
            Steer::Move,
            Steer::Move,
            Steer::Move,
            Steer::RollBack,
            Steer::RollBack,
            Steer::RollBack,
            Steer::Place,
            Steer::Maintenance,
        ]);
        let client = self.cluster.client_for(self.machine(), limit)?;
        tracing::info!(?steer, ?limit, ?killed_after, "the operator steers");
        timeout(killed_after, self.run(&client, steer)).await.unwrap_or(Ok(None))
    }

    /// Removes all rules, so that any agent can take over.
    pub(super) async fn clear_rules(&self) -> anyhow::Result<()> {
        let client = self.cluster.client_for(self.machine(), PATIENT)?;
        client.set_rule(self.ledger.name(), Rule::Maintenance(false)).await?;
        client.set_rule(self.ledger.name(), Rule::Placement(Placement::default())).await?;
        Ok(())
    }

    fn machine(&self) -> &str {
        self.machines.get(self.rng.index(self.machines.len())).copied().unwrap_or_default()
    }

    fn node(&self) -> anyhow::Result<NodeName> {
        self.cluster.machine(self.machine())?.node_name()
    }

    async fn run(&self, client: &Client, steer: Steer) -> anyhow::Result<Option<&'static str>> {
        let (name, rng) = (self.ledger.name(), &self.rng);
        let rule = match steer {
            Steer::Move => return self.move_to(client, &self.node()?).await,
            Steer::RollBack => return Ok(self.roll_back(client).await),
            Steer::Maintenance => Rule::Maintenance(rng.below(2) == 0),
            Steer::Place => {
                let prefer = (rng.below(2) == 0).then_some(self.node()?);
                let never = Some(self.node()?).filter(|never| Some(never) != prefer.as_ref());
                Rule::Placement(Placement { prefer, never: never.into_iter().collect() })
            }
        };
        Ok(client.set_rule(name, rule).await.ok().map(|_| "rule"))
    }

    async fn move_to(&self, client: &Client, node: &NodeName) -> anyhow::Result<Option<&'static str>> {
        let moved = client.move_to(self.ledger.name(), node).await;
        tracing::info!(%node, ?moved, "the move has ended");
        let Some(moved) = moved.ok().filter(|moved| moved.by_agent) else { return Ok(None) };
        let (name, epoch) = (self.ledger.name(), moved.epoch);
        ensure!(
            self.ledger.owner_in(epoch).as_ref() == Some(node),
            "R20: the move of {name} to {node} has succeeded, but {node} did not own it in epoch {epoch}"
        );
        Ok(Some("move"))
    }

    async fn roll_back(&self, client: &Client) -> Option<&'static str> {
        // A torn version could displace the last complete one.
        let versions: Vec<_> = self.ledger.kept().into_iter().filter(|(_, is_whole)| *is_whole).collect();
        let (version, _) = *versions.get(self.rng.index(versions.len()))?;
        self.ledger.rollback_requested();
        let rolled_back = client.roll_back(self.ledger.name(), version).await;
        tracing::info!(%version, ?rolled_back, "the rollback has ended");
        if rolled_back.as_ref().is_err_and(|error| error.outcome == Outcome::None) {
            self.ledger.rollback_refused();
        }
        rolled_back.ok().filter(|executed| executed.by_agent).map(|_| "rollback")
    }
}
