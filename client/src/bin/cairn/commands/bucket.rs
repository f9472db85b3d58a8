//! The commands with `--to` or `--from URL`, `cairn global key` and `cairn global verify`.
//!
//! A save or a load is the ordinary command, on an embedded node. `cairnd` executes the others.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_client_files::annex::folder_beside;
use cairn_client_host::bucket::{Coupling, EmbeddedNode, LEASE_DEFAULT, Store, ToArgs, store_warnings, with_hint};
use cairn_client_protocol::api::Error;
use cairn_client_protocol::api::history::{CheckStore, TakeOptions, Taken, Which};
use cairn_client_requests::connection::Client;
use cairn_client_requests::orders::Executed;
use cairn_client_terminal::destination;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Format, Output};
use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::progress::ProgressLine;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::save_args::AckArg;
use cairn_client_views::RolledBack;
use cairn_store::name::Name;
use cairn_store::segment::Kind;
use cairn_store::steering::Labels;
use clap::ValueEnum;

use crate::commands::bucket_time::{self, Times};
use crate::commands::global::args::VerifyArgs;
use crate::commands::orders::args::RollbackArgs;
use crate::commands::save::args::SaveArgs;
use crate::commands::save::node::NodeCache;
use crate::commands::segments::args::{HistoryArgs, LoadArgs, NOW, WhichArgs};
use crate::commands::{save, segments};

pub(crate) async fn save(
    globals: &Globals,
    store: &Store,
    mut args: SaveArgs,
    output: &Output,
) -> Result<u8, Report> {
    let dir = args.bucket.node_dir.as_deref();
    let node =
        EmbeddedNode::writing(store, &args.bucket, Some(&args.name), dir, LEASE_DEFAULT, Coupling::Loose).await?;
    let client = node.client(globals.timeout());
    let name = args.name.clone();
    let options = args.bucket.take_options(if args.file.is_dir() { Kind::Tree } else { Kind::File });
    take(&client, &name, options, output).await?;
    args.copies.replicas = 0;
    args.copies.ack = AckArg::Global;
    args.copies.is_typed = true;
    args.claim = true;
    let saved = save::run(&client, &NodeCache::default(), args, output).await;
    // The save has confirmed its version. After a failure, the next command should not have to wait either.
    if let Err(error) = client.release_history(&name, false, ProgressLine::default().observer()).await
        && saved.is_ok()
    {
        output.warn(&format!("the next writer has to wait for the lease: {error}"));
    }
    saved
}

pub(crate) async fn take(
    client: &Client,
    name: &Name,
    options: TakeOptions,
    output: &Output,
) -> Result<Taken, Report> {
    let on_wait = |left: Duration| {
        output.note(format_args!("waiting {} s for another writer's lease to end", left.as_secs() + 1))
    };
    let taken = client
        .take_history(name, options, ProgressLine::labelled("downloading").observer(), on_wait)
        .await
        .map_err(with_hint)?;
    // A member of an earlier release lacks this request.
    if let Ok(Some(traits)) = client.send(&CheckStore::default()).await {
        store_warnings(traits, false).for_each(|warning| output.warn(warning));
    }
    taken.ok_or_else(|| Report::internal("the storage process has not taken the history"))
}

pub(crate) async fn load(
    globals: &Globals,
    store: &Store,
    mut args: LoadArgs,
    output: &Output,
) -> Result<u8, Report> {
    let out = args.out.as_deref().ok_or_else(|| Report::invalid("--from URL needs --out", "add --out PATH"))?;
    if args.claim || args.on.is_some() || args.names.prefix.is_some() {
        return Err(Report::invalid("--claim, --on and --prefix need a cluster", "omit them, or --from"));
    }
    // The disk of the output is the likeliest to have room.
    let parent = match destination::is_stdout(out) || destination::is_null(out) {
        true => std::env::temp_dir(),
        false => folder_beside(destination::around_working_dir(out).as_deref().unwrap_or(out)),
    };
    let choices = choose(store, &args.names.names, &args.which, globals.timeout()).await?;
    args.which = WhichArgs::default();
    let node = EmbeddedNode::reading(store, &parent).await?;
    let client = node.client(globals.timeout());
    let mut downloads = BTreeMap::new();
    for (name, which) in choices {
        let begun = Instant::now();
        let read = client.read_history(&name, which, ProgressLine::labelled("downloading").observer()).await;
        read.map_err(bucket_time::explain(&name, which))?;
        bucket_time::note_loaded(&client, &name, which, output).await?;
        downloads.insert(name, begun.elapsed());
    }
    segments::load::run(&client, args, &downloads, output).await
}

pub(crate) async fn rollback(
    globals: &Globals,
    store: &Store,
    args: RollbackArgs,
    output: &Output,
) -> Result<u8, Report> {
    let node = EmbeddedNode::writing(
        store,
        &ToArgs::for_existing(),
        args.names.names.first(),
        None,
        LEASE_DEFAULT,
        Coupling::Loose,
    )
    .await?;
    let client = node.client(globals.timeout());
    let choices = choose(store, &args.names.names, &args.which, globals.timeout()).await?;
    for (name, which) in &choices {
        store.check_parts(name, *which, globals.timeout()).await?;
    }
    for &(ref name, which) in &choices {
        let options = TakeOptions { roll_back_to: Some(which), replace: true, ..TakeOptions::default() };
        let times = Times::read(store, name, which, output).await?;
        let taken = take(&client, name, options, output).await;
        let Taken { epoch, head, imported, .. } = taken.map_err(bucket_time::explain(name, which))?;
        times.note(name, imported.unwrap_or_default(), output);
        client.release_history(name, false, ProgressLine::default().observer()).await.map_err(Error::unknown)?;
        let executed = Executed { epoch, head: Some(head), by_agent: false };
        output.print(&RolledBack::new(name, imported.unwrap_or_default(), executed))?;
    }
    Ok(0)
}

/// Returns each name with its version. Fails if any of them has no version with the labels.
async fn choose(
    store: &Store,
    names: &[Name],
    args: &WhichArgs,
    timeout: Duration,
) -> Result<Vec<(Name, Which)>, Report> {
    let labels = Labels::from_iter(args.labels.iter().cloned());
    let mut all = Vec::new();
    for name in names {
        let which = match (args.version, args.at) {
            (Some(version), _) => Which::Number(version),
            (_, Some(time)) => Which::At(time),
            _ if labels.is_empty() => Which::Newest,
            _ => Which::Number(store.find(name, NOW, &labels, timeout).await?),
        };
        all.push((name.clone(), which));
    }
    Ok(all)
}

pub(crate) async fn history(globals: &Globals, store: &Store, args: &HistoryArgs) -> Result<u8, Report> {
    let mut command = store.command(&["history", "list"])?;
    command.args(args.since.map(|since| format!("--since={}", since.0)));
    delegate(globals, command, [args.name.as_str()]).await
}

pub(crate) async fn verify(
    globals: &Globals,
    VerifyArgs { url, names, repair, unencrypted }: VerifyArgs,
) -> Result<u8, Report> {
    let mut command = Store { url, unencrypted }.command(&["history", "verify"])?;
    command.args(repair.then_some("--repair"));
    delegate(globals, command, names.iter().map(Name::as_str)).await
}

pub(crate) async fn key(globals: &Globals, rotate: Option<PathBuf>) -> Result<u8, Report> {
    let mut command = Command::new(find_cairnd("install both programs")?.as_ref());
    command.args(["history", "key"]);
    delegate(globals, command, rotate).await
}

/// Replaces this process with `cairnd`. With JSON output it waits for `cairnd` instead, because warnings follow a success.
async fn delegate(
    globals: &Globals,
    mut command: Command,
    operands: impl IntoIterator<Item: AsRef<std::ffi::OsStr>>,
) -> Result<u8, Report> {
    command.args(globals.output.to_possible_value().iter().flat_map(|format| ["-o", format.get_name()]));
    command.arg("--").args(operands);
    let failed = Report::io("cannot start cairnd");
    if globals.output == Format::Table {
        return Err(failed(command.exec()));
    }
    let status = tokio::process::Command::from(command).kill_on_drop(true).status().await.map_err(failed)?;
    let code = status.code().and_then(|code| u8::try_from(code).ok());
    code.ok_or_else(|| Report::internal(format!("cairnd has ended with {status}")))
}
