//! An open cluster gets keys and is closed. Keys with different rights then work concurrently, while leaders crash and
//! are cut off, keys are revoked, renewed and expire, and the cluster's key is rotated. Finally, a voter returns to a
//! majority whose other members have all joined while it was down.
//!
//! The oracle judges every entry (R19). `holder` judges the replies that the keys get on both ports.

mod holder;

use std::cell::Cell;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cairn_client_protocol::api::{Code, SaveRequest};
use cairn_store::access::{Right, Rights, Who};
use cairn_store::disk::Ticket;
use cairn_store::meta::State;
use futures::future::try_join_all;
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::world::Machine;
use holder::Holder;

/// The machines that form the cluster at first.
const FIRST: [&str; 3] = ["n1", "n2", "n3"];
/// The machines that join while a voter is down.
const LATE: [&str; 2] = ["n4", "n5"];
/// Names that never change after the start. The key for the first must not cover the second.
const KEPT: [&str; 3] = ["app/web/kept", "app/webshop/kept", "db/kept"];
/// Lifetime of the key that expires.
const BRIEF: Duration = Duration::from_secs(4);
/// Time for which a renewed key stays valid.
const GRACE: Duration = Duration::from_secs(1);
/// Longest duration of a fault, in milliseconds.
const FAULT_MS_MAX: u64 = 2_500;
/// Slowdown of a disk that makes a save outlast a revocation.
const SLOW_DISK: u32 = 300;
/// Time that a transfer of the leadership gets before it is requested again.
const TRANSFER_MAX: Duration = Duration::from_secs(2);
/// Latest crash after the start of a close, in milliseconds.
const CRASH_WITHIN_MS: u64 = 100;
/// Time for which that node is down. A close waits for less.
const AWAY_FOR: Duration = Duration::from_secs(10);
/// Maximum number of requested transfers.
const TRANSFERS_MAX: usize = 20;

pub(super) async fn play(cluster: Cluster) -> anyhow::Result<()> {
    for (node, name) in FIRST.into_iter().zip(KEPT) {
        cluster.save(node, name, &cluster.rng.bytes(1 + cluster.rng.index(40_000))).await?;
    }
    cluster.become_operator().await?;
    let all = [Right::Watch, Right::Load, Right::Save, Right::Claim, Right::Rm];
    let web = Holder::issue(&cluster, "web", &all, &["app/web"], None).await?;
    let twin = Holder::issue(&cluster, "twin", &[Right::Save], &["app/web", "db"], None).await?;
    let eyes = Holder::issue(&cluster, "eyes", &[Right::Watch, Right::Monitor], &[], None).await?;
    close(&cluster).await?;
    let nobody = Holder::without_key(&cluster);

    // The order varies, so that a bug that one check finds does not hide the others.
    let first = cluster.rng.index(3);
    for turn in first..first + 3 {
        match turn % 3 {
            0 => revoke_during_save(&cluster).await?,
            1 => check_all(&[&web, &twin, &eyes, &nobody]).await?,
            _ => share_request_id(&cluster, &web, &twin).await?,
        }
    }

    let shop = Holder::issue(&cluster, "shop", &all, &["app/webshop"], None).await?;
    let reader = Holder::issue(&cluster, "reader", &[Right::Load, Right::Claim], &["app"], None).await?;
    let brief = Holder::issue(&cluster, "brief", &all, &["db"], Some(BRIEF)).await?;
    [&shop, &reader, &brief].into_iter().for_each(Holder::expect_end);
    let is_over = Cell::new(false);
    let holders = [&web, &twin, &eyes, &nobody, &shop, &reader, &brief];
    let changes = async {
        let renewed = change_keys(&cluster, &shop, &reader, &brief).await;
        is_over.set(true);
        renewed
    };
    let (_, renewed) = futures::try_join!(try_join_all(holders.map(|holder| holder.work(&is_over))), changes)?;

    meet_unknown_leader(&cluster).await?;
    check_all(&holders).await?;
    check_all(&[&renewed]).await
}

async fn check_all(holders: &[&Holder]) -> anyhow::Result<()> {
    try_join_all(holders.iter().map(|holder| holder.check_reads(&KEPT))).await.map(drop)
}

/// Closes the cluster. In half of the runs, one node crashes meanwhile, and may not know that when it returns.
async fn close(cluster: &Cluster) -> anyhow::Result<()> {
    until_keys_spread(cluster).await?;
    let away = [cluster.rng.one_of(FIRST)];
    if cluster.rng.below(2) == 0 {
        let interrupt = async {
            sleep(Duration::from_millis(cluster.rng.below(CRASH_WITHIN_MS))).await;
            cluster.crash(&away).await;
            sleep(AWAY_FOR).await;
            cluster.start(&away).await;
        };
        let is_closed = |machine: &Machine| machine.keys().is_some_and(|keys| keys.ring.is_closed);
        let (closed, ()) = futures::join!(cluster.close(), interrupt);
        let is_confirmed =
            FIRST.into_iter().all(|node| cluster.machine(node).is_ok_and(|machine| is_closed(machine)));
        ensure!(closed.is_err() || is_confirmed, "the close succeeded, but a node is still open");
        cluster.ready().await?;
    }
    cluster.close().await?;
    until_keys_spread(cluster).await
}

/// Waits until the cluster is healthy, and every node has applied the newest entry and updated its keyring.
async fn until_keys_spread(cluster: &Cluster) -> anyhow::Result<()> {
    cluster.ready().await?;
    let newest = cluster.moment().revision;
    let running: Vec<_> = cluster.machines().iter().filter(|machine| machine.is_on()).collect();
    let is_spread = || running.iter().all(|machine| is_in_step(machine, newest)).then_some(());
    cluster.until("the newest keys on every node", is_spread).await
}

fn is_in_step(machine: &Machine, revision: u64) -> bool {
    let (Some(view), Some(keys)) = (machine.view(), machine.keys()) else { return false };
    let (state, access) = (&view.state, &view.state.access);
    state.revision >= revision
        && state.can_close().is_ok()
        && (keys.served(), keys.ring.is_closed) == (access.cluster_key, access.is_closed)
}

/// Revokes a key after its save has passed the node's own check. The oracle judges the commit.
async fn revoke_during_save(cluster: &Cluster) -> anyhow::Result<()> {
    let holder = Holder::issue(cluster, "once", &[Right::Save], &["once"], None).await?;
    let leader = cluster.leader().await?;
    let node = FIRST.into_iter().find(|node| *node != leader).context("no follower")?;
    let (machine, request) = (cluster.machine(node)?, cluster.save_request("once")?);
    machine.disk.slow(SLOW_DISK);
    let revoke = async {
        let is_registered = || machine.view()?.state.by_name(&request.name).map(drop);
        cluster.until("the registration", is_registered).await?;
        cluster.remove_key("once").await?;
        machine.disk.slow(1);
        anyhow::Ok(())
    };
    // The save succeeds only in the rare runs in which its commit comes first.
    let (saved, ()) = futures::try_join!(holder.cluster.save_with(node, &request, b"late"), revoke)?;
    let is_settled = || {
        let state = machine.view()?.state;
        state.by_name(&request.name).is_none_or(|segment| !segment.versions.is_empty()).then_some(())
    };
    cluster.until("the revoked save to free its name", is_settled).await?;
    tracing::info!(saved = ?saved.map(|saved| saved.version), "revoked a key during its save");
    until_keys_spread(cluster).await
}

/// R19: checks that two keys with the same request id each get their own reply, also when they retry, and
/// cannot save the spool file of another application.
async fn share_request_id(cluster: &Cluster, one: &Holder, other: &Holder) -> anyhow::Result<()> {
    let (node, request) = (cluster.rng.one_of(FIRST), cluster.save_request("app/web/shared")?);
    for (holder, version) in [(one, 1), (other, 2), (one, 1), (other, 2)] {
        let request = SaveRequest { file: Ticket(cluster.new_request().0).to_text(), ..request.clone() };
        let what = || format!("R19: the key {} did not get its own reply to a shared request id", holder.name);
        let saved = holder.cluster.save_with(node, &request, holder.name.as_bytes()).await;
        let saved = saved.with_context(what)?.with_context(what)?;
        ensure!(saved.version.0 == version, "{}: version {}", what(), saved.version);
    }
    let guessed = SaveRequest { file: "state".into(), ..cluster.save_request("app/web/shared")? };
    let refused = one.cluster.save_with(node, &guessed, b"another application's").await?;
    ensure!(refused.is_err_and(|error| error.code == Code::Denied), "R19: a key saved a file with a guessed name");
    Ok(())
}

/// Revokes, renews and rotates keys, each during a fault of the leader. Returns the successor of `renewed`.
async fn change_keys(
    cluster: &Cluster,
    renewed: &Holder,
    revoked: &Holder,
    expiring: &Holder,
) -> anyhow::Result<Holder> {
    let revoke = async {
        cluster.remove_key(revoked.name).await?;
        revoked.end();
        anyhow::Ok(())
    };
    during_fault(cluster, revoke).await?;
    during_fault(cluster, cluster.rotate()).await?;
    let renew = async {
        let successor = renewed.successor(cluster.renew_key(renewed.name, GRACE).await?);
        until_expired(cluster, renewed).await?;
        anyhow::Ok(successor)
    };
    let (successor, ()) = futures::try_join!(during_fault(cluster, renew), until_expired(cluster, expiring))?;
    // Let the ended keys make some more requests.
    during_fault(cluster, async { Ok(()) }).await?;
    Ok(successor)
}

/// Runs `change` while the leader crashes or is cut off, and waits until the cluster has recovered.
async fn during_fault<T>(cluster: &Cluster, change: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let pause = |ms_max| sleep(Duration::from_millis(cluster.rng.below(ms_max)));
    let fault = async {
        pause(200).await;
        let leader = cluster.leader().await?;
        match cluster.rng.below(2) {
            0 => cluster.crash(&[&leader]).await,
            _ => cluster.isolate(&[&leader]).await,
        }
        pause(FAULT_MS_MAX).await;
        cluster.heal().await;
        cluster.start(&[&leader]).await;
        anyhow::Ok(())
    };
    let (changed, ()) = futures::try_join!(change, fault)?;
    until_keys_spread(cluster).await?;
    Ok(changed)
}

/// Waits until a committed entry has a log time at which the holder's key is no longer valid.
async fn until_expired(cluster: &Cluster, holder: &Holder) -> anyhow::Result<()> {
    let Who::Key(key) = holder.cluster.who() else { anyhow::bail!("{} has no key", holder.name) };
    let newest = cluster.moment().revision;
    let has_expired = |state: &State| {
        let is_over = |end| end <= state.time;
        state.revision >= newest
            && state.access.grants.get(&key).is_none_or(|grant| grant.expires.is_some_and(is_over))
    };
    let found = || cluster.machines().iter().filter_map(|m| m.view()).find(|view| has_expired(&view.state));
    cluster.until("a key to expire", found).await?;
    holder.end();
    Ok(())
}

/// G: checks that a voter forms a quorum with two members whose keys it has never seen. In half of the runs, it has
/// not seen the cluster's newest key either.
async fn meet_unknown_leader(cluster: &Cluster) -> anyhow::Result<()> {
    let away = cluster.rng.one_of(FIRST);
    cluster.crash(&[away]).await;
    for name in LATE {
        cluster.machine(name)?.invite(cluster.add_key(name, Rights::to_join(), None).await?);
    }
    cluster.start(&LATE).await;
    let [one, other] = [cluster.machine(LATE[0])?, cluster.machine(LATE[1])?];
    let both_vote = || {
        let votes = |machine: &Machine| {
            let membership = machine.view()?.membership;
            let is_settled = membership.membership().get_joint_config().len() == 1;
            (is_settled && membership.voter_ids().count() == FIRST.len() + LATE.len()).then_some(())
        };
        votes(one).and(votes(other))
    };
    cluster.until("the new members to vote", both_vote).await?;
    if cluster.rng.below(2) == 0 {
        cluster.rotate().await?;
    }
    let newest = cluster.moment().revision;
    let have_keys = || (is_in_step(one, newest) && is_in_step(other, newest)).then_some(());
    cluster.until("the cluster's key on the new members", have_keys).await?;
    make_leader(cluster, one).await?;

    let known: Vec<&str> = FIRST.into_iter().filter(|name| *name != away).collect();
    cluster.crash(&known).await;
    cluster.start(&[away]).await;
    // Only the returning voter can complete a quorum for this entry.
    cluster.remove_key(LATE[0]).await.context("G: the voter that returned did not accept the new members")?;
    cluster.start(&known).await;
    until_keys_spread(cluster).await
}

async fn make_leader(cluster: &Cluster, machine: &Machine) -> anyhow::Result<()> {
    let state = machine.view().context("the node is not running")?.state;
    let id = state.node_named(&machine.node_name()?).context("the node is not a member")?.id;
    for _ in 0..TRANSFERS_MAX {
        let leader = cluster.leader().await?;
        if leader == machine.name {
            return Ok(());
        }
        let leader = cluster.machine(&leader)?;
        leader.send(move |core| async move { core.cluster.raft.trigger().transfer_leader(id.0).await.is_ok() }).await;
        sleep(TRANSFER_MAX).await;
    }
    anyhow::bail!("G: {} did not become the leader after {TRANSFERS_MAX} transfers", machine.name)
}
