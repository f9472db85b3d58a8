//! `cairn save`
//!
//! For the calls of `cairn serve`:
//!
//! - `check`: refuses a save before its content exists; `node`: finds the node that will save it;
//! - `held`: saves a file that the application may still hold; `sized`: one that arrives through a wrapper.

pub(crate) mod args;
mod check;
mod held;
pub(crate) mod node;
mod sized;
pub(crate) mod spool;

use std::io::{self, BufRead};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client_protocol::api::file::Base;
use cairn_client_protocol::api::{Code, Saved};
use cairn_client_protocol::request_id;
use cairn_client_requests::connection::Client;
use cairn_client_requests::save::{SaveOptions, SaveOutcome, Source};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::progress::ProgressLine;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::node::NodeName;
use cairn_store::proc::descriptor_path;
use cairn_store::segment::Ack;
use tokio::sync::oneshot;

use crate::commands::save::args::SaveArgs;
use crate::commands::save::node::NodeCache;
use crate::commands::save::sized::SizedStream;

/// Whether too few nodes could take the previous save. On a small cluster, `cairn serve` would warn with every save.
static HAD_TOO_FEW_NODES: AtomicBool = AtomicBool::new(false);
/// Time-out of each request that finds the nodes to name in that warning.
const DOWN_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) async fn run(
    client: &Client,
    node: &NodeCache,
    mut args: SaveArgs,
    output: &Output,
) -> Result<u8, Report> {
    let start = Instant::now();
    if args.draft && output.has_channel() && args.file == Path::new("-") {
        args.file = descriptor_path(&output.passed_file()?);
    }
    let source = source_of(&args.file, args.take, args.input_size)?;
    if args.file == Path::new("-") && !args.allow_empty && args.check.is_none() && is_stdin_empty().await {
        let hint = "check the command before the pipe, or save an empty version with --allow-empty";
        return Err(Report::invalid("standard input is empty, so nothing was saved", hint));
    }
    let base = args.base.clone().map(|name| Base { name, version: args.base_version });
    // A cluster that does not answer must not cost two time-outs.
    let note = async {
        if let Some(base) = base.as_ref().filter(|_| output.has_notes()) {
            note_if_absent(client, base, output).await;
        }
        Ok(())
    };
    let (name, retention) = (args.name.clone(), args.bucket.retention_in_cluster());
    let progress = ProgressLine::default();
    let options = SaveOptions {
        replicas: args.copies.replicas,
        ack: args.copies.ack.into(),
        keep: args.copies.keep,
        archive: args.copies.archive,
        if_version: args.if_version,
        epoch: args.epoch,
        labels: args.labels(),
        repeats: args.request_id.is_some(),
        request: args.request_id.unwrap_or_else(request_id::new_id),
        observer: progress.observer(),
        may_degrade: !args.copies.is_typed,
        selection: args.selection.into(),
        keep_as_before: args.copies.keep_as_before,
        pin: args.pin,
        upload: args.upload,
        claim: args.claim,
        base: base.clone(),
        ..SaveOptions::new(args.name, ())
    };
    if let Some(content) = args.check {
        return check::run(client, node, options, content, output).await;
    }
    // The new rules must already protect the version that this save would displace.
    let is_new = match client.change_retention(&name, retention).await {
        Err(error) if error.code == Code::NotFound => true,
        changed => changed.map(|()| false)?,
    };
    let save = async {
        match source {
            Source::File { path, take: true } if output.is_call() => held::take(client, options, path).await,
            Source::File { path, .. } if output.is_call() => {
                held::save(client, node, options, path, args.draft).await
            }
            source => client.save_version(options.with_source(source).0).await,
        }
    };
    let ((), SaveOutcome { saved, under_replicated, down, warnings, .. }) = tokio::try_join!(note, save)?;
    drop(progress);
    if is_new && let Err(error) = client.change_retention(&name, retention).await {
        output.warn(&format!("cannot set the retention: {error}; run `cairn retain`"));
    }
    for warning in warnings {
        output.warn(&warning);
    }
    let was_under_replicated = HAD_TOO_FEW_NODES.swap(under_replicated, Ordering::Relaxed);
    // On a single machine, a bucket that has the version already takes the place of the replicas.
    let relies_on_bucket = saved.replicas.is_empty() && saved.archived && saved.ack != Ack::Global;
    if under_replicated && !was_under_replicated && !relies_on_bucket {
        let down = match down.is_empty() && !saved.replicas.is_empty() {
            true => client.with_timeout(DOWN_TIMEOUT).down_for(args.copies.replicas.into(), saved.size).await,
            false => down,
        };
        output.warn(&lack_of_copies(&saved, args.copies.replicas, &down));
    }
    output.print(&views::Saved::new(&saved, under_replicated, start.elapsed()))?;
    Ok(0)
}

/// Prints a note if the base does not exist. The save ignores such a base, and reports all other errors itself.
async fn note_if_absent(client: &Client, Base { name, version }: &Base, output: &Output) {
    let is_absent = match client.show(name).await {
        Ok(shown) => !shown.versions.iter().any(|kept| version.is_none_or(|version| kept.version == version)),
        Err(error) => error.code == Code::NotFound,
    };
    if is_absent {
        let base = version.map_or_else(|| name.to_string(), |version| format!("version {version} of {name}"));
        output.note(format!("note: the base, {base}, does not exist; saving without it"));
    }
}

/// Returns whether standard input is empty. A read error is ignored here, because the save reads again and reports
/// it.
async fn is_stdin_empty() -> bool {
    let (sender, receiver) = oneshot::channel();
    // Use a plain thread: after an interruption, the runtime would wait for a blocking task.
    std::thread::spawn(move || {
        let is_empty = loop {
            match io::stdin().lock().fill_buf() {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                filled => break filled.is_ok_and(<[u8]>::is_empty),
            }
        };
        sender.send(is_empty)
    });
    receiver.await.unwrap_or(false)
}

/// Returns the warning for a version that is under-replicated.
fn lack_of_copies(saved: &Saved, replicas: u8, down: &[NodeName]) -> String {
    let nodes = match down {
        [] => "too few nodes could take one".to_owned(),
        [node] => format!("node {node} is down"),
        nodes => format!("nodes {} are down", nodes.iter().map(NodeName::as_str).collect::<Vec<_>>().join(", ")),
    };
    let Saved { name, version, .. } = saved;
    format!(
        "version {version} of {name} has fewer than {replicas} copies on other nodes, because {nodes}; the \
         cluster will make the missing copies once nodes can take them"
    )
}

/// Interprets the `FILE|DIR|-` argument.
fn source_of(file: &Path, take: bool, input_size: Option<u64>) -> Result<Source, Report> {
    if file == Path::new("-") {
        if take {
            return Err(Report::invalid("standard input cannot be moved", "omit --move"));
        }
        return Ok(match input_size {
            Some(size) => Source::stream(SizedStream::new(io::stdin(), size)),
            None => Source::stream(io::stdin()),
        });
    }
    if !file.is_dir() {
        return Ok(Source::File { path: file.to_owned(), take });
    }
    if take {
        let message = format!("{} is a directory: only a file can be moved", file.display());
        return Err(Report::invalid(message, "omit --move, and remove the directory afterwards"));
    }
    Ok(Source::Tree(file.to_owned()))
}
