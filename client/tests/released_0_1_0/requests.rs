//! The client: its settings, calls and watches.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use cairn_client::api::{
    Claimed, ClusterStatus, Drain, Error, Event, GlobalStatus, Health, Hello, Joined, ListRequest, NodeInfo,
    PeerInfo, Recovery, Removal, Repairs, SegmentDetail, SegmentSummary,
};
use cairn_client::backup::read_backup;
use cairn_client::claim::ClaimOptions;
use cairn_client::deliver::Output;
use cairn_client::dial::{Client, Connect, Contact, OnContact, TIMEOUT_MAX};
use cairn_client::fault::Fault;
use cairn_client::observe::{Observer, Phase, Step};
use cairn_client::request::{InvalidRequestId, TEXT_BYTES_MAX, id_of, new_id};
use cairn_client::retry::{PAUSE_MAX, PAUSE_MIN};
use cairn_client::standby::{Standby, Standing};
use cairn_client::watch::{News, WATCH_WAIT_MAX, Watch};
use cairn_client::wire::BackupOf;
use cairn_store::digest::Digest;
use cairn_store::id::{Incarnation, NodeId, RequestId, SegmentId};
use cairn_store::meta::{Backup, RestoreStep};
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Profile};
use cairn_store::segment::{Epoch, Kind, Version};

use crate::{error, spawned};

fn traits(client: &Client) {
    fn shared<T: Clone + std::fmt::Debug + Send + Sync + 'static>(_: &T) {}
    shared(client);
    error::<InvalidRequestId>();
}

fn clients(connect: Arc<dyn Connect>, endpoints: Vec<String>) -> Client {
    let on_contact: OnContact = Arc::new(|contact: Contact<'_>| match contact {
        Contact::Asking(endpoint) => println!("{endpoint}"),
        Contact::Answered => {}
        Contact::Failed(error) => println!("{}", Error::clone(error)),
    });
    let client = Client::telling(Client::new(endpoints.clone(), TIMEOUT_MAX), on_contact);
    let _: (Duration, &[String], &dyn Connect) =
        (Client::timeout(&client), Client::endpoints(&client), Client::connector(&client));
    let _: (Duration, Duration) = (Client::wait(&client), Client::wait_in_all(&client));
    let _: [Duration; 3] = [PAUSE_MIN, PAUSE_MAX, WATCH_WAIT_MAX];
    Client::with_connect(connect, endpoints, Duration::from_secs(30))
}

fn request_ids(text: &str) -> Result<RequestId, InvalidRequestId> {
    let _: (RequestId, usize) = (new_id(), TEXT_BYTES_MAX);
    id_of(text)
}

async fn segments(client: Client, name: Name, version: Version, owner: Option<NodeName>) -> Result<(), Error> {
    let request = ListRequest { limit: 10, ..ListRequest::default() };
    let _: Vec<SegmentSummary> = Client::list(&client, request).await?;
    let _: Vec<SegmentSummary> = Client::list_all(&client, "jobs/", owner).await?;
    let _: SegmentDetail = Client::show(&client, &name).await?;
    let () = Client::pin(&client, new_id(), &name, version).await?;
    let () = Client::unpin(&client, new_id(), &name, Some(version)).await?;
    let () = Client::check_remove(&client, &name, Some(version)).await?;
    Client::remove(&client, new_id(), &name, None).await
}

async fn ownership(client: Client, name: Name) -> Result<(), Error> {
    let _: ClaimOptions = ClaimOptions::new(name.clone()).clone();
    let options = ClaimOptions {
        name: name.clone(),
        lease: Some(Duration::from_secs(5)),
        if_epoch: Some(Epoch(1)),
        create: Some(Kind::Tree),
        request: new_id(),
    };
    let claimed: Claimed = Client::claim(&client, options).await?;
    let _: Duration = Client::renew(&client, new_id(), &name, claimed.epoch).await?;
    Client::release(&client, new_id(), &name, claimed.epoch).await
}

async fn nodes(client: Client, node: NodeName, incarnation: Incarnation, profile: Profile) -> Result<(), Error> {
    let _: Hello = Client::hello(&client).await?;
    let _: Vec<NodeInfo> = Client::nodes(&client).await?;
    let _: Vec<PeerInfo> = Client::peers(&client).await?;
    let _: Joined = Client::join(&client, incarnation, profile).await?;
    let () = Client::drain(&client, &node, true).await?;
    let _: Drain = Client::drained(&client, &node, false).await?;
    let _: Health = Client::check_stop(&client, &node).await?;
    let removal: Removal = Client::check_remove_node(&client, &node, false).await?;
    let id: NodeId = removal.id;
    Client::remove_node(&client, id, false).await
}

async fn cluster(client: Client) -> Result<(), Error> {
    let _: ClusterStatus = Client::status(&client).await?;
    let _: Health = Client::health(&client).await?;
    let _: Repairs = Client::repairs(&client).await?;
    let _: GlobalStatus = Client::global(&client).await?;
    let _: Hello =
        Client::call(&client, false, |rpc, context| async move { rpc.hello(context).await.map(Ok) }).await?;
    Ok(())
}

async fn recovery(client: Client, path: &Path, step: RestoreStep) -> Result<(), Fault> {
    let _: Backup = Client::backup(&client, path, false).await?;
    for of in [BackupOf::Cluster, BackupOf::Stored(None), BackupOf::Manifests(None)] {
        let _: Backup = Client::backup_of(&client, of, path, true).await?;
    }
    let backup: Backup = read_backup(path)?;
    let () = Client::restore(&client, &backup, |segments: u64| println!("{segments}")).await?;
    let () = Client::restore_step(&client, step).await?;
    let _: Option<Recovery> = Client::recovery(&client).await?;
    Ok(Client::resume(&client).await?)
}

async fn changes(client: Client) -> Result<Event, Error> {
    let mut watch: Watch = Client::watch(&client, "jobs/", Some(1));
    loop {
        match Watch::next(&mut watch).await? {
            News::Event(event) => return Ok(event),
            News::Relist(revision) => println!("{}", u64::max(revision, 1)),
        }
    }
}

async fn standby(client: Client, name: Name, output: Output) -> Result<Standing, Fault> {
    let observer: Observer = Arc::new(|step: Step| match step {
        Step { phase: Phase::Spooling | Phase::Sending | Phase::Delivering, done, total } => {
            println!("{done}/{total}")
        }
    });
    let mut standby = Standby::new(client, name, Some(output));
    Standby::observe(&mut standby, Some(observer));
    Standby::set_applied(&mut standby, Some(Version(1)));
    Standby::set_stale(&mut standby);
    let () = Standby::changed(&mut standby).await?;
    let _: Option<&Standing> = Standby::look(&mut standby).await?;
    let () = Standby::bring(&mut standby).await?;
    let _: Option<&Standing> = Standby::next(&mut standby).await?;
    loop {
        if let Some(standing) = Standby::known(&standby).filter(|standing| Standing::is_fresh(standing)) {
            return Ok(standing.clone());
        }
    }
}

fn standing(segment: SegmentId, owner: NodeName) -> Standing {
    Standing {
        segment,
        kind: Kind::File,
        owner: Some(owner),
        epoch: Epoch(1),
        lease: Some(Duration::ZERO),
        head: Some(Version(1)),
        digest: Some(Digest::of(b"")),
        size: Some(1),
        received: Some(Version(1)),
        applied: Some(Version(1)),
        revision: 1,
    }
}

/// Checks that each call can be spawned as a task.
fn tasks(
    client: &Client,
    name: &Name,
    node: NodeName,
    incarnation: Incarnation,
    profile: Profile,
    step: RestoreStep,
) {
    spawned(segments(client.clone(), name.clone(), Version(1), None));
    spawned(ownership(client.clone(), name.clone()));
    spawned(nodes(client.clone(), node, incarnation, profile));
    spawned(cluster(client.clone()));
    spawned(recovery(client.clone(), Path::new("backup"), step));
    spawned(changes(client.clone()));
}
