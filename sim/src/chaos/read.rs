//! Reads every retained version once the cluster is healthy, and checks that acknowledged versions still exist.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cairn_client_protocol::api::Code;
use cairn_store::meta::State;
use cairn_store::name::Name;
use cairn_store::segment::{Segment, Version, VersionRecord};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};

use super::client::{CALM_TIMEOUT, Desk};
use crate::expect::{Expected, Listed};
use crate::history::{Ask, Reply};
use crate::invariants::acknowledged::Kept;
use crate::world::Machine;

/// Number of names that are read concurrently.
const READERS: usize = 6;
/// Time-out of a load of a version that has no intact copy.
const LOST_TIMEOUT: Duration = Duration::from_secs(1);

/// A: loads every listed version on a random executor. Also loads the head of every name, which records its owner and
/// head in the history.
pub(super) async fn everything(desk: &Desk, executors: &[Rc<Machine>]) -> anyhow::Result<Vec<Kept>> {
    let state = executors.first().and_then(|machine| machine.view()).context("no node is running")?.state;
    desk.history.borrow_mut().lowered = desk.cluster.oracle.borrow().chronicle.keeps().to_vec();
    check_acknowledged(desk, &state)?;
    let asked: BTreeSet<Name> = desk.history.borrow().calls.iter().map(|call| call.name.clone()).collect();
    let reader = Reader { desk, state: &state, executors };
    let read: Vec<Vec<Kept>> =
        stream::iter(&asked).map(|name| reader.read(name)).buffered(READERS).try_collect().await?;
    Ok(read.concat())
}

/// Reads the versions of a healthy cluster.
struct Reader<'a> {
    desk: &'a Desk,
    state: &'a State,
    executors: &'a [Rc<Machine>],
}

impl Reader<'_> {
    async fn load(
        &self,
        name: &Name,
        version: Option<Version>,
        timeout: Duration,
    ) -> anyhow::Result<(&Machine, Reply)> {
        let (desk, rng) = (self.desk, &self.desk.cluster.rng);
        let machine = self.executors.get(rng.index(self.executors.len())).context("no executor")?;
        let ask = Ask::Load { version, claim: false, stale: false };
        let reply = desk.call_for(timeout, machine, desk.cluster.new_request(), name, ask).await?;
        Ok((machine, reply))
    }

    /// Loads the newest version of `name`, then each of its versions.
    async fn read(&self, name: &Name) -> anyhow::Result<Vec<Kept>> {
        let Some(segment) = self.state.by_name(name) else {
            let (machine, head) = self.load(name, None, CALM_TIMEOUT).await?;
            // A save that its client abandoned may have registered the name since.
            let now = machine.view().context("the node is not running")?.state;
            let is_there = now.by_name(name).is_some();
            ensure!(head == Reply::Absent || is_there, "{name} does not exist, but a load returned {head:?}");
            return Ok(Vec::new());
        };
        // Without an intact copy, the load would only time out.
        if segment.versions.last_key_value().is_some_and(|(_, head)| self.is_intact(head)) {
            let (_, head) = self.load(name, None, CALM_TIMEOUT).await?;
            ensure!(head.is_success(), "A: the newest version of {name} does not load: {head:?}");
        }
        let mut kept = Vec::new();
        for (version, record) in &segment.versions {
            let intact = self.is_intact(record);
            let timeout = if intact { CALM_TIMEOUT } else { LOST_TIMEOUT };
            let (machine, reply) = self.load(name, Some(*version), timeout).await?;
            // A load may complete the replication of a newer version, after which retention deletes this one.
            let now = machine.view().context("the node is not running")?.state;
            let still = |segment: &Arc<Segment>| segment.versions.contains_key(version);
            if reply == Reply::Absent && !now.by_name(name).is_some_and(still) {
                continue;
            }
            kept.push(Kept {
                name: name.clone(),
                version: *version,
                digest: record.digest,
                intact,
                loaded: match reply {
                    Reply::Loaded { read, .. } => Ok(read),
                    Reply::Refused(code) => Err(code),
                    Reply::Absent => Err(Code::NotFound),
                    _ => Err(Code::Unavailable),
                },
            });
        }
        Ok(kept)
    }

    /// Whether a surviving machine has a referenced copy that no fault has damaged.
    fn is_intact(&self, record: &VersionRecord) -> bool {
        record.durable().any(|copy| {
            let name = self.state.members.get(&copy.node).map(|member| &member.profile.name);
            let machine = name.and_then(|name| self.desk.cluster.machine_of(name).ok());
            machine.is_some_and(|machine| !machine.is_lost() && !machine.is_damaged(copy.id))
        })
    }
}

/// A: checks that the acknowledged versions are still listed.
fn check_acknowledged(desk: &Desk, state: &State) -> anyhow::Result<()> {
    let history = desk.history.borrow();
    for (name, calls) in history.by_name() {
        let listed = state.by_name(name).map(|segment| Listed {
            segment: segment.id,
            head: segment.head,
            versions: segment.versions.iter().map(|(version, record)| (*version, record.digest)).collect(),
        });
        let (_, wrong) = Expected::of(&calls, &history).due(name, listed.as_ref());
        if let Some(wrong) = wrong.first() {
            bail!("{wrong}");
        }
    }
    Ok(())
}
