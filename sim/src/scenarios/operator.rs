//! Two single machines share a history, and an operator or an outage disturbs them (R24, R26): an earlier head is put
//! back, a machine is restored from a snapshot, or the store returns for the wrong machine first.
//!
//! As in `rivals`, every version must begin with the one before it. A machine that has only crashed must lose no save.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use cairn_client_protocol::api::history::{TakeOptions, Taken};
use cairn_client_protocol::api::{Code, Error};
use cairn_node_history::{History, repair_head};
use cairn_store::archive::history::CursorState;
use cairn_store::segment::Ack;
use tokio::time::sleep;

use super::histories::{NAME, open_history};
use super::rivals::{Site, read_lineage};
use super::tier::{newest, until_reached};
use crate::cluster::Cluster;
use crate::objects::Fault;

const HEAD: &str = "names/app=db/head";
/// Number of times that each disturbance occurs.
const ROUNDS: usize = 2;
/// Number of saves after which retention has removed a version from its node.
const SAVES: usize = 4;
/// Time for which a node retries a take.
const TAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Duration of an outage, which exceeds the lease.
const OUTAGE: Duration = Duration::from_secs(5);
/// Time by which the store returns later for the owner. With the interval of renewals, it is within the lease.
const RETURN_DELAY: Duration = Duration::from_millis(700);
/// Time within which a node begins the upload of a save.
const UPLOAD_DELAY: Duration = Duration::from_millis(700);

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    cluster.objects.set_compares(true);
    let [first, second] = &*cluster.rivals else { bail!("the scenario needs two single machines") };
    first.ready().await?;
    second.ready().await?;
    let mut pair = Pair {
        cluster: &cluster,
        history: open_history(&cluster)?,
        owner: Site::of(first).await?,
        other: Site::of(second).await?,
        heads: Vec::new(),
    };
    pair.owner.take().await?;
    pair.work().await?;
    for _ in 0..ROUNDS {
        pair.hand_over().await?;
        pair.restore_owner().await?;
        pair.crash_owner_during_upload().await?;
        pair.end_outage_for_other_first().await?;
        pair.put_head_back().await?;
    }
    Ok(())
}

struct Pair<'a> {
    cluster: &'a Cluster,
    history: History,
    owner: Site<'a>,
    other: Site<'a>,
    /// Earlier contents of the head.
    heads: Vec<Bytes>,
}

impl Pair<'_> {
    /// Lets the owner save a version, which must become the history's newest.
    async fn work(&mut self) -> anyhow::Result<()> {
        ensure!(self.owner.save(Ack::Global).await?, "{} cannot save without a fault", self.owner.node);
        self.heads.extend(self.cluster.objects.bytes(HEAD));
        ensure!(read_lineage(&self.history).await? == self.owner.state, "R26: the history lacks the last save");
        Ok(())
    }

    async fn hand_over(&mut self) -> anyhow::Result<()> {
        self.release().await?;
        self.take_over().await
    }

    async fn release(&self) -> anyhow::Result<()> {
        Ok(self.owner.cluster.client(self.owner.node)?.release_history(&NAME.parse()?, false, None).await?)
    }

    async fn take_over(&mut self) -> anyhow::Result<()> {
        self.other.take().await?;
        ensure!(self.other.state == self.owner.state, "R26: {} continues from an earlier version", self.other.node);
        std::mem::swap(&mut self.owner, &mut self.other);
        self.work().await
    }

    async fn put_head_back(&mut self) -> anyhow::Result<()> {
        self.release().await?;
        let earlier = self.heads.get(self.cluster.rng.index(self.heads.len())).context("there is no head")?;
        self.cluster.objects.put_back(HEAD, earlier.clone());
        let saved = newest(self.owner.cluster)?.by_name(&NAME.parse()?).map(|segment| segment.head);
        match take_once(&self.other, TakeOptions::default()).await? {
            Err(Error { code: Code::Corrupt, .. }) => {
                ensure!(repair_head(&self.history).await?.is_some(), "the refused head needs no repair")
            }
            taken => ensure!(taken?.map(|taken| taken.head) == saved, "R26: a take has accepted a stale head"),
        }
        self.take_over().await
    }

    /// Restores the owner from a snapshot, and lets it save beyond the number of the history's newest version.
    async fn restore_owner(&mut self) -> anyhow::Result<()> {
        let (cluster, node) = (self.owner.cluster, self.owner.node);
        let machine = cluster.machine(node)?;
        let snapshot = (machine.snapshot(), cluster.oracle.borrow().clone(), self.owner.state.clone());
        for _ in 0..=cluster.rng.below(2) {
            self.work().await?;
        }
        let uploaded = self.owner.state.clone();
        cluster.crash(&[node]).await;
        let (disks, oracle, state) = snapshot;
        machine.restore(disks);
        cluster.oracle.replace(oracle);
        cluster.forget(&NAME.parse()?, None);
        self.owner.state = state;
        self.work_offline().await?;
        self.until_uploads_end().await?;
        ensure!(read_lineage(&self.history).await? == uploaded, "R26: a restored machine has replaced a version");
        self.owner.take().await?;
        ensure!(self.owner.state == uploaded, "R26: a restored machine continues from its own state");
        self.work().await
    }

    /// Cuts the power while the store may have an upload that the owner's cluster has not recorded.
    async fn crash_owner_during_upload(&mut self) -> anyhow::Result<()> {
        // The next request must be the upload, and no renewal.
        sleep(UPLOAD_DELAY).await;
        self.owner.disturb(Fault::Silent);
        self.save_locally(1).await?;
        sleep(UPLOAD_DELAY).await;
        self.save_locally(self.cluster.rng.index(SAVES + 1)).await?;
        self.owner.cluster.crash(&[self.owner.node]).await;
        self.work_offline().await?;
        self.until_uploads_end().await?;
        ensure!(read_lineage(&self.history).await? == self.owner.state, "R26: a crash has cost the owner its saves");
        self.work().await
    }

    async fn end_outage_for_other_first(&mut self) -> anyhow::Result<()> {
        let Self { cluster, owner, other, .. } = &*self;
        cluster.objects.fail(None, Fault::Down);
        ensure!(take_once(other, TakeOptions::default()).await?.is_err(), "a take has succeeded without the store");
        if cluster.rng.below(2) == 0 {
            other.cluster.crash(&[other.node]).await;
            other.cluster.start(&[other.node]).await;
        }
        sleep(OUTAGE).await;
        cluster.objects.clear_faults();
        owner.disturb(Fault::Down);
        until_reached(other.cluster).await?;
        let return_for_owner = async {
            sleep(RETURN_DELAY).await;
            cluster.objects.clear_faults();
        };
        let (taken, ()) = tokio::join!(biased; take_once(other, TakeOptions::default()), return_for_owner);
        let taken = taken?.map_err(|error| error.code);
        ensure!(taken == Err(Code::Conflict), "R24: an outage has ended the lease of a live owner: {taken:?}");
        until_reached(owner.cluster).await?;
        self.work().await
    }

    /// Starts the owner up to three times without the store, and lets it save each time.
    async fn work_offline(&mut self) -> anyhow::Result<()> {
        let (cluster, node) = (self.owner.cluster, self.owner.node);
        self.owner.disturb(Fault::Down);
        for start in 0..=cluster.rng.below(3) {
            if start > 0 {
                cluster.crash(&[node]).await;
            }
            cluster.start(&[node]).await;
            cluster.ready().await?;
            cluster.show(node, NAME).await?;
            let offline = newest(cluster)?.by_name(&NAME.parse()?).map(|segment| segment.id);
            take_once(&self.owner, TakeOptions { offline, ..TakeOptions::default() }).await??;
            self.save_locally(SAVES).await?;
        }
        cluster.objects.clear_faults();
        until_reached(cluster).await
    }

    async fn save_locally(&mut self, count: usize) -> anyhow::Result<()> {
        for _ in 0..count {
            ensure!(self.owner.save(Ack::All).await?, "{} cannot save without the store", self.owner.node);
        }
        Ok(())
    }

    /// Waits until the owner has uploaded its newest version, or has given the history up.
    async fn until_uploads_end(&self) -> anyhow::Result<()> {
        let name = NAME.parse()?;
        let have_ended = || {
            let state = newest(self.owner.cluster).ok()?;
            let segment = state.by_name(&name)?;
            let cursor = state.cursors.get(&segment.id)?;
            (cursor.state == CursorState::Superseded || cursor.version == segment.head).then_some(())
        };
        self.cluster.until("the end of the uploads", have_ended).await
    }
}

async fn take_once(site: &Site<'_>, options: TakeOptions) -> anyhow::Result<Result<Option<Taken>, Error>> {
    let name = NAME.parse()?;
    site.cluster.forget(&name, None);
    let client = site.cluster.client_for(site.node, TAKE_TIMEOUT)?;
    Ok(client.take_history(&name, TakeOptions { replace: true, ..options }, None, drop).await)
}
