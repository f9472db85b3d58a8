//! `cairn embed`: the node of Python's `local(to=URL)`, which continues every name in a bucket.
//!
//! It prints one line of JSON once it has them all. It releases them at a signal, or when its last user has gone.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_client_host::bucket::{Coupling, EmbeddedNode, LEASE_DEFAULT, Store, ToArgs, store_warnings, with_hint};
use cairn_client_protocol::api::history::{CheckStore, StoredNames, TakeOptions};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::claim::ClaimOptions;
use cairn_client_requests::connection::Client;
use cairn_client_requests::progress::{Observer, Step};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::interruptions::Interruptions;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::save_args::CopiesArgs;
use cairn_store::name::Name;
use futures::{StreamExt, stream};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

/// Time for which the listing is retried. A directory cannot be listed until the node has marked it.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Time for all releases. They only spare the next machine a wait.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of listings. The previous machine may add names until they are taken.
const LISTINGS_MAX: usize = 8;
const CONCURRENT_RELEASES: usize = 16;
/// The name in whose directory a store without histories is checked. It gets no history.
const PROBED_NAME: &str = "cairn-check";
/// Fewest bytes of a download for each line of progress. Python shows those lines as warnings.
const PROGRESS_BYTES_MIN: u64 = 16 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct EmbedArgs {
    #[command(flatten)]
    bucket: ToArgs,
    /// `--to` refers to these flags, and refuses them.
    #[command(flatten)]
    _copies: CopiesArgs,
    /// File on which each user of the node has a shared lock.
    #[arg(long)]
    users: PathBuf,
}

pub(crate) async fn run(globals: &Globals, args: EmbedArgs, output: &Output) -> Result<u8, Report> {
    let EmbedArgs { bucket, users, .. } = args;
    let signals = Interruptions::listen();
    // The lock lasts until the exit, so that a new user waits for the releases.
    let users = File::open(&users).map_err(Report::io(format!("cannot open {}", users.display())))?;
    let users: &File = Box::leak(users.into());
    let (sender, unused) = oneshot::channel();
    std::thread::spawn(move || sender.send(users.lock()));
    let store = bucket.store().ok_or_else(|| Report::invalid("there is no bucket", "pass --to"))?;
    let new_dir = bucket.node_dir.as_ref().filter(|dir| !dir.exists());
    let node =
        EmbeddedNode::writing(&store, &bucket, None, bucket.node_dir.as_deref(), LEASE_DEFAULT, Coupling::Mirrored)
            .await?;
    let client = node.client(globals.timeout());
    let serve = async {
        take_all(&client, &store, &bucket).await?;
        check_store(&client).await?;
        output.print_line(&serde_json::json!({ "endpoint": node.endpoint(), "url": store.url }))?;
        node.keep_running().await
    };
    let ended = tokio::select! {
        failed = serve => failed,
        _ = unused => Ok(0),
        _ = Interruptions::next(signals) => Ok(0),
    };
    // Each acknowledged save is in the bucket already.
    let _ = timeout(RELEASE_TIMEOUT, release_all(&client)).await;
    drop(node);
    // The directory would stay bound to a mistyped URL.
    let _ = new_dir.filter(|_| ended.is_err()).map(std::fs::remove_dir_all);
    ended
}

/// Refuses an unfit store before the application's first save, and logs the warnings about any other.
async fn check_store(client: &Client) -> Result<(), Report> {
    let request = CheckStore { probe: PROBED_NAME.parse().ok(), wait: client.wait() };
    let traits = client.send(&request).await.map_err(with_hint)?;
    for warning in traits.into_iter().flat_map(|traits| store_warnings(traits, false)) {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Gives the node the names that the bucket has, and uploads those that it lacks.
async fn take_all(client: &Client, store: &Store, args: &ToArgs) -> Result<(), Report> {
    let mut taken = BTreeSet::new();
    for _ in 0..LISTINGS_MAX {
        let local = client.list_all("", None).await?;
        let StoredNames { saved, removed } = stored_names(store).await?;
        if args.must_exist && saved.is_empty() {
            return Err(Error::new(Code::NotFound, format!("{} has no history", store.url))
                .hint("check the URL")
                .into());
        }
        let (gone, kept): (Vec<_>, Vec<_>) = local.into_iter().map(|it| it.name).partition(|it| removed.contains(it));
        for name in gone {
            client.remove(client.new_request(), &name, None).await?;
        }
        let new = Vec::from_iter(saved.into_iter().chain(kept).filter(|name| taken.insert(name.clone())));
        if new.is_empty() {
            return Ok(());
        }
        for name in new {
            take_one(client, name).await?;
        }
    }
    let message = format!("another machine keeps adding names to {}", store.url);
    Err(Error::new(Code::Conflict, message).hint("give each job a prefix of its own").into())
}

async fn take_one(client: &Client, name: Name) -> Result<(), Report> {
    let options = TakeOptions { replace: true, ..TakeOptions::default() };
    let on_wait = |left: Duration| {
        tracing::warn!("waiting {} s for another machine's lease on {name} to end", left.as_secs() + 1)
    };
    match client.take_history(&name, options, Some(progress_of(name.clone())), on_wait).await {
        // The name was just removed, or its first save has failed.
        Err(error) if error.code == Code::NotFound => return Ok(()),
        Err(error) if error.code == Code::Conflict => {
            return Err(error.hint("stop that job, or give each job a prefix of its own").into());
        }
        taken => taken.map_err(with_hint)?,
    };
    // The application must not see a version whose upload has failed.
    client.release_history(&name, true, None).await?;
    if client.show(&name).await?.summary.owner.is_none() {
        client.claim(ClaimOptions::new(name)).await?;
    }
    Ok(())
}

/// Logs each tenth of a large download.
fn progress_of(name: Name) -> Observer {
    let logged = AtomicU64::new(0);
    Arc::new(move |Step { done, total, .. }| {
        let lines = progress_lines(done, total);
        if logged.swap(lines, Ordering::Relaxed) < lines {
            tracing::warn!("downloading {name}: {} of {} MiB", done >> 20, total >> 20);
        }
    })
}

/// Returns the number of lines that are due after `done` of `total` bytes.
fn progress_lines(done: u64, total: u64) -> u64 {
    done.min(total) / (total / 10).max(PROGRESS_BYTES_MIN)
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
            drop(client.release_history_urgently(&it.name, false, None).await)
        })
        .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_download_logs_its_progress() {
        let lines = [0, 3, 15 << 20, 40 << 20, 1 << 40].map(|total| progress_lines(total, total));
        assert_eq!(lines, [0, 0, 0, 2, 10]);
        assert_eq!(progress_lines(1 << 30, 0), 0, "the total is unknown");
    }
}
