//! The holder of one key. It makes requests within and beyond its rights, and judges the replies (R19).

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::file::{Load, Save};
use cairn_client_protocol::api::{ClaimRequest, Code, Error, LoadRequest, Progress, SaveRequest};
use cairn_client_protocol::key::Key;
use cairn_client_requests::fetch::{Fetch, FetchError, Wanted};
use cairn_store::access::{Right, Rights};
use cairn_store::name::Name;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::invariants::rights::covers;
use crate::world::Machine;

/// The names that the holders change.
const NAMES: [&str; 3] = ["app/web/state", "app/webshop/state", "db/state"];
/// Time-out of a request during faults.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Longest delay between two requests, in milliseconds.
const DELAY_MS_MAX: u64 = 300;

/// A client with one key.
pub(super) struct Holder {
    /// The key's name.
    pub(super) name: &'static str,
    /// A handle whose clients use the key.
    pub(super) cluster: Cluster,
    rights: Rights,
    /// Whether the key is meant to end, so that a denial may be correct at any time.
    may_end: Cell<bool>,
    /// Whether the key's revocation or expiry has been committed.
    has_ended: Cell<bool>,
}

impl Holder {
    /// Issues a key with the rights `may` on the names `on`.
    pub(super) async fn issue(
        cluster: &Cluster,
        name: &'static str,
        may: &[Right],
        on: &[&str],
        span: Option<Duration>,
    ) -> anyhow::Result<Self> {
        let on = on.iter().map(|name| name.parse()).collect::<Result<_, _>>()?;
        let rights = Rights { may: may.iter().copied().collect(), on };
        let key = cluster.add_key(name, rights.clone(), span).await?;
        Ok(Self::new(name, cluster.with_key(Some(key)), rights))
    }

    /// Returns a client of a closed cluster that has no key, and therefore no rights.
    pub(super) fn without_key(cluster: &Cluster) -> Self {
        Self::new("nobody", cluster.with_key(None), Rights { may: [].into(), on: [].into() })
    }

    /// Returns the holder of the key that replaces this one.
    pub(super) fn successor(&self, key: Key) -> Self {
        Self::new(self.name, self.cluster.with_key(Some(key)), self.rights.clone())
    }

    fn new(name: &'static str, cluster: Cluster, rights: Rights) -> Self {
        Self { name, cluster, rights, may_end: Cell::new(false), has_ended: Cell::new(false) }
    }

    /// Records that the key is going to be revoked or to expire.
    pub(super) fn expect_end(&self) {
        self.may_end.set(true);
    }

    /// Records that the key's revocation or expiry has been committed.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
    }

    fn may(&self, right: Right, name: &Name) -> bool {
        !self.has_ended.get() && covers(&self.rights, right, Some(name))
    }

    /// Makes random requests until `is_over` is set.
    pub(super) async fn work(&self, is_over: &Cell<bool>) -> anyhow::Result<()> {
        let (key, rng) = (self.name, &self.cluster.rng);
        while !is_over.get() {
            sleep(Duration::from_millis(rng.below(DELAY_MS_MAX))).await;
            let name: Name = rng.one_of(NAMES).parse()?;
            let right = rng.one_of([Right::Save, Right::Save, Right::Load, Right::Claim, Right::Watch, Right::Rm]);
            let Some(machine) = self.pick_machine(&name, right == Right::Save) else { continue };
            if right == Right::Load {
                // The data port decides by the node's own state, which may not show the key's end yet.
                let is_served = self.fetch(&machine, &name).await.is_some_and(|fetched| fetched.is_ok());
                let is_covered = covers(&self.rights, right, Some(&name));
                ensure!(is_covered || !is_served, "R19: {} served the bytes of {name} to {key}", machine.name);
            }
            let may = self.may(right, &name);
            let reply = self.ask(&machine, right, &name).await?;
            tracing::info!(key, %right, %name, reply = ?reply.as_ref().map_err(|error| error.code), "request finished");
            match reply {
                Ok(is_done) => ensure!(may || !is_done, "R19: {} let {key} {right} {name}", machine.name),
                Err(error) => ensure!(
                    error.code != Code::Denied || !may || self.may_end.get(),
                    "R19: {} did not let {key} {right} {name}: {error}",
                    machine.name
                ),
            }
        }
        Ok(())
    }

    /// Picks a running machine: the name's owner if that is preferred and possible, or else a random one.
    fn pick_machine(&self, name: &Name, prefers_owner: bool) -> Option<Rc<Machine>> {
        let running: Vec<_> = self.cluster.machines().iter().filter(|machine| machine.view().is_some()).collect();
        let any = *running.get(self.cluster.rng.index(running.len()))?;
        let owner = self.owner(any, name).filter(|owner| prefers_owner && owner.is_on());
        Some(owner.unwrap_or(any).clone())
    }

    /// Returns the machine that owns `name`, as far as `machine` knows.
    fn owner(&self, machine: &Machine, name: &Name) -> Option<&Rc<Machine>> {
        let state = machine.view()?.state;
        let owner = state.members.get(&state.by_name(name)?.owner?)?;
        self.cluster.machine_of(&owner.profile.name).ok()
    }

    /// Makes a request that needs `right`. The inner result is the reply: whether the work has finished.
    async fn ask(&self, machine: &Machine, right: Right, name: &Name) -> anyhow::Result<Result<bool, Error>> {
        let cluster = &self.cluster;
        let client = cluster.client_for(&machine.name, TIMEOUT)?;
        let (request, wait) = (cluster.new_request(), client.wait_in_all());
        Ok(match right {
            Right::Save => {
                let save = SaveRequest { wait, replicas: 1, ..cluster.save_request(name.as_str())? };
                machine.disk.write_spool(&save.file, &cluster.rng.bytes(1 + cluster.rng.index(20_000)))?;
                let asked = client.send(&Save::from(save.clone())).await;
                asked.map(|progress| matches!(progress, Progress::Done(_)))
            }
            Right::Load => {
                let load = LoadRequest { wait, ..cluster.load_request(name.as_str())? };
                let asked = client.send(&Load::from(load)).await;
                asked.map(|progress| matches!(progress, Progress::Done(_)))
            }
            Right::Claim => {
                let asked = client
                    .send(&ClaimRequest {
                        request,
                        wait,
                        name: name.clone(),
                        lease: None,
                        if_epoch: None,
                        create: None,
                    })
                    .await;
                asked.map(|_| true)
            }
            Right::Rm => client.remove(request, name, None).await.map(|()| true),
            _ => client.show(name).await.map(|_| true),
        })
    }

    /// Asks a machine's data port for its copy of the newest version. Returns `None` if it has none.
    async fn fetch(&self, machine: &Machine, name: &Name) -> Option<Result<(), FetchError>> {
        let state = machine.view()?.state;
        let node = state.node_named(&machine.node_name().ok()?)?.id;
        let record = state.by_name(name)?.versions.values().last()?;
        let copy = record.durable().find(|copy| copy.node == node)?.id;
        let wanted = Wanted { request: self.cluster.new_request(), copy, size: record.size, digest: record.digest };
        Some(match Fetch::open(&self.cluster.connector(), &machine.data(), wanted, 0, TIMEOUT).await {
            Ok(mut fetch) => fetch.next().await.map(drop),
            Err(error) => Err(error),
        })
    }

    /// Checks that both ports serve exactly those of `names` that the key may load. Every node must be up to date.
    pub(super) async fn check_reads(&self, names: &[&str]) -> anyhow::Result<()> {
        for text in names {
            let (key, name): (_, Name) = (self.name, text.parse()?);
            let may = self.may(Right::Load, &name);
            let machine = self.pick_machine(&name, false).context("no node is running")?;
            let owner = self.owner(&machine, &name).with_context(|| format!("{name} has no owner"))?;
            let fetched = self.fetch(owner, &name).await.with_context(|| format!("the owner lacks {name}"))?;
            ensure!(may || fetched.is_err(), "R19: {} served the bytes of {name} to {key}", owner.name);
            ensure!(!may || fetched.is_ok(), "R19: {} did not serve {name} to {key}: {fetched:?}", owner.name);

            let loaded = self.cluster.try_load(&machine.name, text, false).await?.map(drop);
            let (code, expected) = (loaded.as_ref().err().map(|error| error.code), (!may).then_some(Code::Denied));
            ensure!(code == expected, "R19: a load of {name} by {key} on {} returned {loaded:?}", machine.name);
        }
        Ok(())
    }
}
