//! `cairn kubernetes member`: makes this host a member of the cluster before `cairnd` starts.
//!
//! `plan` chooses each step, and `daemon` calls `cairnd`. The command can be interrupted at any point. It retries until
//! the host is a member, and reports the obstacle as an event on its pod.

mod daemon;
mod plan;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_client_protocol::api::{Code, NodeInfo};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_protocol::key::{self, Key};
use cairn_client_protocol::tls::KeyPair;
use cairn_client_requests::connection::Client;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_client_terminal::report::Report;
use futures::{StreamExt, stream};
use serde_json::json;

use self::daemon::Daemon;
use self::plan::{Facts, Step};
use super::api::Api;
use super::args::MemberArgs;
use super::events::{Event, Events, Subject};
use super::host_dir::{HostDir, PROPOSAL, SECRET};
use super::names::{self, CLUSTER_SECRET, MEMBER_LABEL, OFFLINE_ANNOTATION, REPLACES_ANNOTATION};
use super::objects::{Host, Secret};

const RETRY: Backoff = Backoff::doubling(Duration::from_millis(250), Duration::from_secs(10));
/// Pause after a step that has succeeded.
const STEP_INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a wait is not reported, because every installation waits for its first member.
const QUIET_WAIT: Duration = Duration::from_secs(20);
const SEED_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_SEEDS_MAX: usize = 8;
/// Maximum number of other members whose addresses are used.
const PEERS_MAX: usize = 256;

pub(super) async fn run(api: &Api, args: &MemberArgs) -> Result<(), Report> {
    let events = Events::new(api.clone(), &args.pod.node);
    let setup = Setup { api, args, dir: HostDir::new(&args.pod.host_dir), events };
    let start = Instant::now();
    let mut retry = RETRY;
    loop {
        let delay = match setup.step().await {
            Ok(true) => return Ok(()),
            Ok(false) => STEP_INTERVAL,
            Err(report) => {
                if start.elapsed() >= QUIET_WAIT {
                    setup.report(Event::failure("JoinBlocked", &report)).await;
                } else {
                    tracing::info!(reason = report.message, "waiting");
                }
                retry.next_delay()
            }
        };
        tokio::time::sleep(delay).await;
    }
}

struct Setup<'a> {
    api: &'a Api,
    args: &'a MemberArgs,
    dir: HostDir<'a>,
    events: Events,
}

impl Setup<'_> {
    /// Takes one step. Returns whether `cairnd` can start.
    async fn step(&self) -> Result<bool, Report> {
        let name = &self.args.pod.node;
        let host = self.api.get::<Host>("", name).await?;
        let host =
            host.ok_or_else(|| Report::invalid(format!("node {name} does not exist"), "restart its kubelet"))?;
        let daemon = Daemon::on(&host, self.args)?;
        if host.metadata.annotation(OFFLINE_ANNOTATION).is_some() {
            // The operator runs `cairnd fsck`, `recover` or `join --adopt` in this container, with these flags.
            daemon.write_flags(&[])?;
            let hint = format!("to start it, run `kubectl annotate node {name} {OFFLINE_ANNOTATION}-`");
            return Err(Report::invalid(format!("an operator keeps Cairn's node on {name} stopped"), hint));
        }
        let recorded = self.read_secret().await?;
        let (members, _) = self.api.list("", &[("labelSelector", MEMBER_LABEL)], |_: &Host| true).await?;
        let others = members.iter().filter(|member| member.metadata.name != *name).filter_map(Host::address);
        let peers: Vec<_> =
            others.map(|ip| SocketAddr::new(ip, self.args.rpc_port).to_string()).take(PEERS_MAX).collect();
        self.on_disk(self.dir.prepare(self.args.user))?;
        let proposal = self.on_disk(self.dir.read(PROPOSAL))?;
        let local = self.on_disk(self.dir.read(SECRET))?;
        let facts = Facts {
            data: self.on_disk(self.dir.data())?,
            proposal: proposal.as_deref(),
            local: local.as_deref(),
            recorded: recorded.as_deref(),
            has_members: !members.is_empty(),
        };
        match plan::next_step(&facts) {
            Step::Propose => self.propose(facts.proposal).await?,
            Step::Found(secret) => {
                self.on_disk(self.dir.write(SECRET, secret))?;
                daemon.run(&["init"]).await?;
            }
            Step::Join(secret) => self.join(&host, &daemon, secret, &peers).await?,
            Step::RestoreSecret(secret) => self.create_secret(secret).await?,
            Step::SetDataAside => self.set_data_aside().await?,
            Step::AwaitSecret => {
                let message = format!("a cluster exists, but no member has restored the Secret {CLUSTER_SECRET} yet");
                return Err(self.no_member(message));
            }
            Step::RefuseForeignData => {
                let dir = self.args.pod.host_dir.display();
                let message = format!("{dir} on {name} belongs to another cluster than the Secret {CLUSTER_SECRET}");
                return Err(Report::invalid(message, "move that directory away, and delete this pod"));
            }
            Step::Start => {
                self.on_disk(self.dir.remove(PROPOSAL))?;
                daemon.write_flags(&peers)?;
                let metadata =
                    json!({ "labels": { MEMBER_LABEL: "true" }, "annotations": { REPLACES_ANNOTATION: null } });
                return Ok(self.api.patch(&host, json!({ "metadata": metadata })).await?);
            }
        }
        Ok(false)
    }

    /// Returns the recorded secret. Refuses a changed `hostDir`, with which every host would seem to have lost its disk.
    async fn read_secret(&self) -> Result<Option<String>, Report> {
        let Some(record) = self.api.get::<Secret>(&self.args.pod.namespace, CLUSTER_SECRET).await? else {
            return Ok(None);
        };
        let Some((secret, dir)) = record.text("secret").zip(record.text("hostDir")) else {
            let message = format!("the Secret {CLUSTER_SECRET} was not created by Cairn");
            return Err(Report::invalid(message, "delete it, or install the chart in another namespace"));
        };
        if self.args.pod.host_dir.as_os_str() != dir.as_str() {
            let message =
                format!("the cluster's data is in {dir}, but hostDir is {}", self.args.pod.host_dir.display());
            return Err(Report::invalid(message, format!("run `helm upgrade` with `--set hostDir={dir}`")));
        }
        Ok(Some(secret))
    }

    /// Offers to create the cluster. An earlier proposal is repeated, because its request may still take effect.
    async fn propose(&self, earlier: Option<&str>) -> Result<(), Report> {
        let random = key::Secret::generate().map_err(Report::io("cannot generate a secret"))?;
        let new = base64_simd::STANDARD.encode_to_string(random.0);
        let secret = earlier.unwrap_or(&new);
        self.on_disk(self.dir.write(PROPOSAL, secret))?;
        self.create_secret(secret).await
    }

    /// Creates the Secret, unless it exists. It has no label of the release, so that no deployment tool prunes it.
    async fn create_secret(&self, secret: &str) -> Result<(), Report> {
        let record = json!({
            "metadata": { "name": CLUSTER_SECRET },
            "immutable": true,
            "stringData": { "secret": secret, "hostDir": self.args.pod.host_dir.to_string_lossy() },
        });
        self.api.create::<Secret>(&self.args.pod.namespace, &record).await?;
        Ok(())
    }

    /// Joins the cluster. If it still lists this host's lost data directory, asks the control loop to remove that.
    async fn join(&self, host: &Host, daemon: &Daemon<'_>, secret: &str, peers: &[String]) -> Result<(), Report> {
        let (seed, members) = self.find_seed(secret, peers).await?;
        self.on_disk(self.dir.write(SECRET, secret))?;
        let Err(report) = daemon.run(&["join", "--seed", seed]).await else { return Ok(()) };
        let name = &host.metadata.name;
        let former = members.iter().find(|member| member.name.to_string() == names::member_of(name));
        let Some(former) = former.filter(|_| report.exit == Code::Conflict.exit()) else { return Err(report) };
        let annotations = json!({ REPLACES_ANNOTATION: former.id.to_string() });
        self.api.patch(host, json!({ "metadata": { "annotations": annotations } })).await?;
        Err(Report::invalid(
            format!("{name} has lost its data directory, and joins once its former member has been removed"),
            format!("see `kubectl events --for node/{name} --namespace default`"),
        ))
    }

    /// Returns the first peer that replies, and its list of members.
    async fn find_seed<'p>(&self, secret: &str, peers: &'p [String]) -> Result<(&'p str, Vec<NodeInfo>), Report> {
        // The key that `cairnd join` derives from `cluster.secret_file`.
        let derive = |purpose| key::Secret::derive(secret.as_bytes(), purpose);
        let cluster = KeyPair::of(&derive("cluster")).public();
        let key = Arc::new(KeyConnect::Given(Key { secret: derive("invitation"), cluster, endpoints: Vec::new() }));
        let requests = peers.iter().map(|peer| {
            let client = Client::with_connect(key.clone(), vec![peer.clone()], SEED_TIMEOUT);
            async move { (peer, client.nodes().await) }
        });
        let mut replies = stream::iter(requests).buffer_unordered(CONCURRENT_SEEDS_MAX);
        let mut reason = "no other host is a member".to_owned();
        while let Some((peer, reply)) = replies.next().await {
            match reply {
                Ok(members) => return Ok((peer, members)),
                Err(error) => reason = error.message,
            }
        }
        Err(self.no_member(format!("cannot join the existing cluster: {reason}")))
    }

    async fn set_data_aside(&self) -> Result<(), Report> {
        let aside = self.on_disk(self.dir.set_data_aside())?;
        let message = format!(
            "this host was removed from the cluster, and joins as a new member; delete its former data in {} once \
             `cairn cluster health` succeeds",
            aside.display()
        );
        self.report(Event::warning("DataSetAside", message)).await;
        Ok(())
    }

    fn no_member(&self, message: String) -> Report {
        let MemberArgs { rpc_port, data_port, .. } = self.args;
        let hint = format!(
            "start the hosts that have its data, and open ports {rpc_port} and {data_port} between all hosts; if \
             those hosts are lost, see docs/kubernetes.md"
        );
        Report::invalid(message, hint)
    }

    fn on_disk<T>(&self, result: io::Result<T>) -> Result<T, Report> {
        result.map_err(|error| {
            let message = format!("cannot use {}: {error}", self.args.pod.host_dir.display());
            Report::invalid(message, "check that the host's disk is mounted, writable and not full")
        })
    }

    async fn report(&self, event: Event) {
        self.events.report(Subject::Pod(self.args.pod.reference()), event);
        self.events.flush().await;
    }
}
