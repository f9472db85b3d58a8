//! `cairnd join`: adds this node to an existing cluster.

use std::path::Path;
use std::sync::{Arc, Once};
use std::time::Duration;

use cairn_client_protocol::api::{Code, NodeInfo, NodeState, Outcome};
use cairn_client_protocol::key::Key;
use cairn_client_requests::connection::dial::KeyConnect;
use cairn_client_requests::connection::{Client, Contact, OnContact};
use cairn_node::cluster::identity::Identity;
use cairn_node::config::Config;
use cairn_store::id::{ClusterId, Incarnation};
use futures::{StreamExt, stream};
use tokio::runtime::Runtime;

use crate::args::{ClusterArgs, JoinArgs};
use crate::commands::{first_keys, reachability};
use crate::data_dir::former::{Former, clusters};
use crate::data_dir::owner::act_as_owner;
use crate::data_dir::{Folder, Joining, check_unused, identity, new_id, role, seed};
use crate::failure::{CONFLICT, DENIED, Failure, UNAVAILABLE, USAGE};
use crate::output::{self, Format};
use crate::small_runtime;

/// Time-out of requests to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of seeds that are contacted concurrently.
const CONCURRENT_SEEDS_MAX: usize = 16;
/// Time-out of the first request to a seed.
const SEED_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) fn run(args: &JoinArgs, format: Format) -> Result<(), Failure> {
    let mut config = args.node.read()?;
    config.warnings.extend(config.dir_warning());
    let target = Target::of(&args.cluster)?;
    let (runtime, cluster, seeds) = target.connect(&mut config, format)?;
    let dir = config.dir.display().to_string();
    let mut former = None;
    if let Some(known) = identity(&config.dir)? {
        if !args.adopt || known.cluster == cluster {
            runtime.block_on(check_member(&config, &known, cluster, &seeds))?;
            let what = format!("{dir} has already joined as node {} of cluster {}", known.node, known.cluster);
            output::made(&config, &known, None::<&()>, &what, format);
            return Ok(());
        }
        runtime.block_on(check_descends(&known, &config.dir, &seeds))?;
        former = Former::of(&config.dir)?;
    }
    runtime.block_on(target.check_newcomer(&config, &seeds))?;
    let set_aside = former.map(|former| former.back_up_and_set_aside(format, &mut config.warnings)).transpose()?;
    let joined = runtime.block_on(join(&config, Prepared::make(&config.dir)?, &seeds))?;
    let what = format!("node {} has joined cluster {} as {}", config.name, joined.cluster, joined.node);
    output::made(&config, &joined, set_aside.as_ref(), &what, format);
    Ok(())
}

/// The cluster to join.
pub(crate) struct Target {
    pub(crate) token: Option<Key>,
    /// The addresses of its members.
    pub(crate) seeds: Vec<String>,
    assume_reachable: bool,
}

impl Target {
    pub(crate) fn of(args: &ClusterArgs) -> Result<Self, Failure> {
        let token = args.token.as_deref().map(parse_token).transpose()?;
        let seeds = token.as_ref().filter(|_| args.seed.is_empty()).map_or(&args.seed, |token| &token.endpoints);
        Ok(Self { seeds: seeds.clone(), token, assume_reachable: args.assume_reachable })
    }

    /// Continues as the owner of the data directory, prints the warnings, and contacts the seeds. Returns their cluster,
    /// and a client with its runtime.
    ///
    /// Nothing is created yet, so wrong seeds leave the directory free for another `join` or `init`.
    pub(crate) fn connect(
        &self,
        config: &mut Config,
        format: Format,
    ) -> Result<(Runtime, ClusterId, Client), Failure> {
        // The files may be readable only by root.
        let keys = first_keys::join_keys(config, self.token.as_ref())?;
        config.warnings.extend(act_as_owner(&config.dir)?);
        output::warn(&config.warnings, format);
        let has_joined = identity(&config.dir)?.is_some();
        if !has_joined {
            check_unused(&config.dir)?;
        }
        let runtime = small_runtime()?;
        let (cluster, seeds) =
            runtime.block_on(first_contact_with(keys, &self.seeds, has_joined, &notice_once(format)))?;
        if !runtime.block_on(seeds.is_closed())? {
            let warnings = config.allow_open()?;
            output::warn(&warnings, format);
            config.warnings.extend(warnings);
        }
        Ok((runtime, cluster, seeds))
    }

    /// Checks the node's name and addresses, before a join uses up the invitation.
    pub(crate) async fn check_newcomer(&self, config: &Config, seeds: &Client) -> Result<(), Failure> {
        // An unfinished join has passed these checks. It may have succeeded, and the name then belongs to this node.
        if Joining::of(&config.dir).read()?.is_some() {
            return Ok(());
        }
        let members = seeds.nodes().await?;
        check_name(config, &members)?;
        if self.assume_reachable { Ok(()) } else { reachability::check(config, &members, seeds).await }
    }
}

fn parse_token(text: &str) -> Result<Key, Failure> {
    Key::parse(text).map_err(|why| {
        Failure::new(format!("cannot use --token: {why}"))
            .exit(DENIED)
            .hint("copy the whole output of `cairn node invite`")
    })
}

/// Returns a callback that reports the first seed that does not reply.
fn notice_once(format: Format) -> OnContact {
    let once = Once::new();
    Arc::new(move |contact| {
        if let Contact::Failed(error) = contact
            && error.retryable
            && format == Format::Table
        {
            let hint = "check that cairnd is running there, and that no firewall is in the way";
            once.call_once(|| output::note(&format!("waiting: {}\nhint: {hint}", error.message)));
        }
    })
}

/// Tries each key until the seeds accept one. Returns their cluster, and a client with that key.
async fn first_contact_with(
    keys: Vec<KeyConnect>,
    seeds: &[String],
    has_joined: bool,
    on_contact: &OnContact,
) -> Result<(ClusterId, Client), Failure> {
    let (mut first_failure, mut used) = (None, None);
    for key in keys.into_iter().map(Arc::new) {
        let client = Client::with_connect(key.clone(), seeds.to_vec(), REQUEST_TIMEOUT);
        match first_contact(seeds, &key, on_contact).await {
            // A used invitation can still connect, but cannot check an existing membership.
            Ok(cluster) if has_joined && client.nodes().await.is_err_and(|error| error.code == Code::Denied) => {
                used = Some((cluster, client));
            }
            Ok(cluster) => return Ok((cluster, client)),
            Err(failure) if failure.exit == DENIED => drop(first_failure.get_or_insert(failure)),
            Err(failure) => return Err(first_failure.unwrap_or(failure)),
        }
    }
    used.ok_or_else(|| first_failure.unwrap_or_else(|| Failure::new("no key specified")))
}

/// Returns the cluster of the seeds that reply. Fails if they belong to different clusters.
async fn first_contact(
    seeds: &[String],
    key: &Arc<KeyConnect>,
    on_contact: &OnContact,
) -> Result<ClusterId, Failure> {
    let asked = seeds.iter().map(|seed| async move {
        let client = Client::with_connect(key.clone(), vec![seed.clone()], SEED_TIMEOUT);
        (seed, client.telling(on_contact.clone()).hello().await)
    });
    // Contact them concurrently, so that the time-outs of unreachable seeds do not add up.
    let mut answers = stream::iter(asked).buffered(CONCURRENT_SEEDS_MAX);
    let (mut found, mut failed): (Option<(&String, ClusterId)>, Option<Failure>) = (None, None);
    while let Some((seed, answer)) = answers.next().await {
        match (answer, found) {
            (Ok(hello), None) => found = Some((seed, hello.cluster)),
            (Ok(hello), Some((first, cluster))) if hello.cluster != cluster => {
                let theirs = hello.cluster;
                let message =
                    format!("the seeds belong to two clusters: {first} to {cluster}, and {seed} to {theirs}");
                return Err(Failure::new(message)
                    .exit(CONFLICT)
                    .hint("specify only seeds of the cluster to join; nothing was changed"));
            }
            (Ok(_), Some(_)) => {}
            (Err(error), _) if error.code == Code::Denied => {
                let hint =
                    "run `cairn node invite` on a member, and use the command that it prints; nothing was changed";
                failed = Some(Failure::from(error).hint(hint));
            }
            (Err(error), _) => {
                let mistyped = error.code == Code::Invalid;
                let failure = Failure::new(format!("--seed {}: {}", seeds.join(","), error.message))
                    .exit(if mistyped { USAGE } else { UNAVAILABLE })
                    .hint("pass the listen.rpc address of a running member as --seed HOST:PORT; nothing was changed");
                failed.get_or_insert(failure);
            }
        }
    }
    found.map(|(_, cluster)| cluster).ok_or_else(|| failed.unwrap_or_else(|| Failure::new("no seed specified")))
}

/// Checks that the seeds' cluster was restored from the data directory's former cluster.
async fn check_descends(former: &Identity, dir: &Path, seeds: &Client) -> Result<(), Failure> {
    let ancestors = seeds.recovery().await?.map(|recovery| recovery.ancestors).unwrap_or_default();
    // An earlier cluster of this directory also counts, so that two nodes that were both recovered can join one
    // cluster.
    if clusters(dir).iter().chain([&former.cluster]).any(|cluster| ancestors.contains(cluster)) {
        return Ok(());
    }
    let message = format!("the seeds' cluster was not restored from cluster {}", former.cluster);
    Err(Failure::new(message).exit(CONFLICT).hint(
        "run `cairn meta restore` first, or keep this directory and set node.dir to an empty one; nothing was changed",
    ))
}

/// Checks that no other member has this name or address. This is only a pre-check: the cluster makes the final
/// decision.
fn check_name(config: &Config, nodes: &[NodeInfo]) -> Result<(), Failure> {
    if let Some(other) = nodes.iter().find(|node| node.name == config.name) {
        let message =
            format!("the cluster already has a node named {}: {}, at {}", other.name, other.id, other.endpoint);
        let hint = format!(
            "choose another node.name (--name); or, if this is the same machine and its disk was lost, first run \
             `cairn node remove {}`",
            other.name
        );
        return Err(Failure::new(message).exit(CONFLICT).hint(hint));
    }
    let [own, ..] = &config.listen.advertised;
    if let Some(other) = nodes.iter().find(|node| node.endpoint == *own && node.state != NodeState::Down) {
        let message = format!("node {} already uses the address {own}", other.name);
        let hint = format!(
            "set node.advertise to the address at which other nodes reach this machine, or choose other ports in \
             [listen]; if {0} was this machine, first run `cairn node remove {0}`",
            other.name
        );
        return Err(Failure::new(message).exit(CONFLICT).hint(hint));
    }
    Ok(())
}

/// A data directory that is ready to join, and its incarnation.
pub(crate) struct Prepared {
    folder: Folder,
    joining: Joining,
    incarnation: Incarnation,
    /// Whether this is the first attempt, so that no cluster can know the incarnation yet.
    fresh: bool,
}

impl Prepared {
    /// Creates the data directory, blocking for a few hundred fsyncs. The incarnation is durable before it is sent,
    /// so a join that is repeated after a crash gets the same node id.
    pub(crate) fn make(dir: &Path) -> Result<Self, Failure> {
        check_unused(dir)?;
        let joining = Joining::of(dir);
        let begun = joining.read()?;
        let (fresh, incarnation) = (begun.is_none(), begun.unwrap_or_else(|| Incarnation(new_id())));
        let folder = Folder::make(dir, incarnation)?;
        if identity(dir)?.is_some() {
            return Err(Failure::new(format!("another node has just taken {}", dir.display())).exit(CONFLICT));
        }
        joining.write(incarnation)?;
        Ok(Self { folder, joining, incarnation, fresh })
    }
}

/// Joins the cluster of `seeds` and writes the node's identity.
pub(crate) async fn join(config: &Config, prepared: Prepared, seeds: &Client) -> Result<Identity, Failure> {
    let incarnation = prepared.incarnation;
    let ring = first_keys::prepare_join(&prepared.folder.disk)?;
    let hello = seeds.hello().await;
    let admitted = match seeds.join_with(incarnation, config.profile()?, Some(ring.node_keys(incarnation))).await {
        Ok(admitted) => admitted,
        Err(error) => {
            if prepared.fresh && error.outcome == Outcome::None {
                // The join certainly had no effect, so the directory is free for another `join` or an `init`.
                prepared.joining.remove()?;
            }
            return Err(error.into());
        }
    };
    first_keys::finish_join(config, &prepared.folder.disk, ring, incarnation, &admitted)?;
    let joined = admitted.joined;
    let identity = Identity { cluster: joined.cluster, node: joined.id, incarnation, founder: false };
    // An earlier attempt may have joined with another role.
    if prepared.fresh {
        role::record(&config.dir, incarnation, config.role);
    }
    // The node can run without this record.
    if let Ok(hello) = hello {
        let _ = seed::record(&config.dir, &hello);
    }
    prepared.folder.identify(&identity)?;
    prepared.joining.remove()?;
    Ok(identity)
}

/// Checks that the existing identity is a member of the seeds' cluster.
async fn check_member(config: &Config, known: &Identity, theirs: ClusterId, seeds: &Client) -> Result<(), Failure> {
    let dir = config.dir.display();
    if theirs != known.cluster {
        let message = format!("{dir} holds a node of cluster {}, but the seeds belong to {theirs}", known.cluster);
        return Err(Failure::new(message).exit(CONFLICT).hint(
            "specify other seeds, or set node.dir to an empty directory; if the seeds' cluster was restored from the \
             lost one, join with --adopt",
        ));
    }
    let nodes = seeds.nodes().await?;
    let Some(member) = nodes.iter().find(|node| node.id == known.node) else {
        let message = format!("{dir} holds node {}, which was removed from cluster {theirs}", known.node);
        return Err(Failure::new(message)
            .exit(CONFLICT)
            .hint("set node.dir to an empty directory to join as a new node"));
    };
    if member.name != config.name {
        let (name, file) = (&member.name, config.file.display());
        let message = format!("{dir} holds node {name}, but {file} configures node {}", config.name);
        return Err(Failure::new(message)
            .exit(CONFLICT)
            .hint(format!("give {} its own node.dir; or, to rename {name}, just start the node", config.name)));
    }
    Ok(())
}
