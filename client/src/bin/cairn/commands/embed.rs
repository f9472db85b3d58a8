//! `cairn embed`: the node of Python's `local(to=URL)`, which continues every name in a bucket.
//!
//! It prints one line of JSON once it has them all. It releases them at a signal, or when its parent has exited.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use cairn_client_host::bucket::{Coupling, EmbeddedNode, LEASE_DEFAULT, Store, ToArgs, with_hint};
use cairn_client_protocol::api::history::{StoredNames, TakeOptions};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::interruptions::Interruptions;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::save_args::CopiesArgs;
use cairn_store::segment::Kind;
use futures::{StreamExt, stream};
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::time::{Instant, sleep, timeout};

use super::bucket::take;

/// Time for which the listing is retried. A directory cannot be listed until the node has marked it.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time for all releases. They only spare the next machine a wait.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const CONCURRENT_RELEASES: usize = 16;

#[derive(Debug, clap::Args)]
pub(crate) struct EmbedArgs {
    #[command(flatten)]
    bucket: ToArgs,
    /// `--to` refers to these flags, and refuses them.
    #[command(flatten)]
    _copies: CopiesArgs,
    /// Process id of the parent.
    #[arg(long)]
    parent: u32,
}

pub(crate) async fn run(globals: &Globals, args: EmbedArgs, output: &Output) -> Result<u8, Report> {
    let EmbedArgs { bucket, parent, .. } = args;
    let signals = Interruptions::listen();
    if set_parent_process_death_signal(Some(Signal::TERM)).is_err() || std::os::unix::process::parent_id() != parent {
        return Err(Report::internal(format!("process {parent} is not the parent")));
    }
    let store = bucket.store().ok_or_else(|| Report::invalid("there is no bucket", "pass --to"))?;
    let node =
        EmbeddedNode::writing(&store, &bucket, bucket.node_dir.as_deref(), LEASE_DEFAULT, Coupling::Mirrored).await?;
    let client = node.client(globals.timeout());
    let serve = async {
        take_all(&client, &store, &bucket, output).await?;
        output.print_line(&serde_json::json!({ "endpoint": node.endpoint(), "url": store.url }))?;
        match node.keep_running().await {}
    };
    let ended = tokio::select! {
        failed = serve => failed,
        _ = Interruptions::next(signals) => Ok(0),
    };
    // Each acknowledged save is in the bucket already.
    let _ = timeout(RELEASE_TIMEOUT, release_all(&client)).await;
    ended
}

/// Gives the node the newest version of each name in the bucket, and makes it their owner.
async fn take_all(client: &Client, store: &Store, args: &ToArgs, output: &Output) -> Result<(), Report> {
    let local = client.list_all("", None).await?;
    let StoredNames { saved, removed } = stored_names(store).await?;
    if args.must_exist && saved.is_empty() {
        return Err(Error::new(Code::NotFound, format!("{} has no history", store.url)).hint("check the URL").into());
    }
    let mut names = BTreeSet::from_iter(saved);
    for segment in local {
        if removed.contains(&segment.name) {
            client.remove(client.new_request(), &segment.name, None).await?;
        } else {
            names.insert(segment.name);
        }
    }
    // Each name is either stored or registered, so none gets this kind.
    let options = TakeOptions { create: Some(Kind::File), ..args.take_options(Kind::File) };
    for name in names {
        take(client, &name, options, output).await?;
        if client.show(&name).await?.summary.owner.is_none() {
            client.claim(ClaimOptions::new(name)).await?;
        }
    }
    Ok(())
}

async fn stored_names(store: &Store) -> Result<StoredNames, Report> {
    let failed = || Report::io("cannot list the histories");
    let mut command = tokio::process::Command::from(store.command(&["history", "names"])?);
    command.stdin(Stdio::null()).kill_on_drop(true);
    let deadline = Instant::now() + LIST_TIMEOUT;
    loop {
        let printed = command.output().await.map_err(failed())?.stdout;
        match serde_json::from_slice(&printed).map_err(|error| failed()(error.into()))? {
            Err(Error { code: Code::Unavailable, .. }) if Instant::now() < deadline => sleep(LIST_RETRY_DELAY).await,
            listed => return Ok(listed.map_err(with_hint)?),
        }
    }
}

async fn release_all(client: &Client) {
    let segments = stream::iter(client.list_all("", None).await.unwrap_or_default());
    // The lease of a failed release expires.
    segments
        .for_each_concurrent(CONCURRENT_RELEASES, async |it| {
            drop(client.release_history(&it.name, false, None).await)
        })
        .await;
}
