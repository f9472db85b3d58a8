//! `cairn load`

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{PathBuf, absolute};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_client_files::replaced::Replaced;
use cairn_client_protocol::api::Loaded;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_client_protocol::request_id;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver;
use cairn_client_requests::load::LoadOptions;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::progress::ProgressLine;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::{destination, streams};
use cairn_client_views as views;
use cairn_store::disk::{Disk, Extents};
use cairn_store::name::Name;
use cairn_store::segment::{Kind, Version};

use crate::commands::segments::args::{FromArg, LoadArgs};
use crate::commands::segments::names::for_each;

/// A writer to standard output that sets its flag when the pipe is closed.
struct Stdout(Arc<AtomicBool>);

impl Stdout {
    fn note<T>(&self, done: io::Result<T>) -> io::Result<T> {
        if done.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe) {
            self.0.store(true, Ordering::Relaxed);
        }
        done
    }
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.note(streams::payload().write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.note(io::stdout().flush())
    }
}

/// `downloads` has the time that each name has taken to reach the node, if the caller has fetched it from a bucket.
pub(crate) async fn run(
    client: &Client,
    args: LoadArgs,
    downloads: &BTreeMap<Name, Duration>,
    output: &Output,
) -> Result<u8, Report> {
    let is_set = args.names.is_set();
    if is_set && args.out.as_deref().is_some_and(destination::is_stdout) {
        return Err(Report::invalid("several names cannot be written to standard output", "give --out a directory"));
    }
    let versions = args.names.resolve_versions(client, &args.which, output).await?;
    let names: BTreeSet<Name> = versions.iter().map(|(name, _)| name.clone()).collect();
    let each = async |(name, version): (Name, Option<Version>)| {
        let mut args = args.clone();
        if is_set {
            args.request_id = args.request_id.map(|id| id.step(name.as_str()));
            args.out = args.out.map(|out| place_in(out, &name, &names)).transpose()?;
        }
        let download = downloads.get(&name).copied().unwrap_or_default();
        load(client, name, version, args, download, output).await
    };
    for_each(versions, output, each).await
}

/// Returns the path for one of several names, and creates the directories above it.
fn place_in(dir: PathBuf, name: &Name, all: &BTreeSet<Name>) -> Result<PathBuf, Report> {
    if destination::is_null(&dir) {
        return Ok(dir);
    }
    // The other name's saver has chosen who may write to its directories, and so where this path leads.
    let mut above = name.as_str().match_indices('/').filter_map(|(at, _)| name.as_str().get(..at)?.parse().ok());
    if let Some(outer) = above.find(|outer: &Name| all.contains(outer)) {
        return Err(Report::invalid(format!("cannot load {name} into {outer}"), "load this name by itself"));
    }
    let path = dir.join(name.as_str());
    let parent = path.parent().unwrap_or(&dir);
    // An earlier load may have left a directory with a link in it.
    if let Some(link) = parent.ancestors().take_while(|above| *above != dir).find(|above| above.is_symlink()) {
        let message = format!("cannot load {name}: {} is a symbolic link", link.display());
        return Err(Report::invalid(message, "load this name by itself"));
    }
    std::fs::create_dir_all(parent).map_err(|error| Fault::from(FileFault::new("create", parent, &error)))?;
    Ok(path)
}

/// Returns the extents of a patched file that the node has verified, if this user can read its data directory.
fn extents_of(loaded: &Loaded) -> Option<Extents> {
    if loaded.kind != Kind::File || deliver::has_own_file(&loaded.path) {
        return None;
    }
    let disk = loaded.path.ancestors().map(Disk::unchecked).find(|disk| disk.toc(loaded.copy) == loaded.path)?;
    disk.extents(loaded.copy).ok()?
}

async fn load(
    client: &Client,
    name: Name,
    version: Option<Version>,
    args: LoadArgs,
    download: Duration,
    output: &Output,
) -> Result<(), Report> {
    let start = Instant::now();
    let is_temporary = args.stale || args.store().is_some();
    let to_stdout = args.out.as_deref().is_some_and(destination::is_stdout);
    let to_null = args.out.as_deref().is_some_and(destination::is_null);
    let to_stream = to_stdout || to_null;
    if to_stream && args.link {
        let stream = if to_stdout { "standard output" } else { "/dev/null" };
        return Err(Report::invalid(format!("--link cannot be used with {stream}"), "omit --link"));
    }
    let closed = Arc::new(AtomicBool::new(false));
    let out = args.out.clone();
    // Resolve the paths now: the load may replace the working directory.
    let shown = out.clone().map(|out| if to_stdout { "-".into() } else { absolute(&out).unwrap_or(out) });
    let around = out.as_deref().filter(|_| !to_stream).and_then(destination::around_working_dir);
    let destination = match args.out {
        Some(_) if to_stdout && output.has_channel() => Some(deliver::Output::stream(output.passed_file()?)),
        Some(_) if to_stdout => Some(deliver::Output::stream(Stdout(Arc::clone(&closed)))),
        Some(_) if to_null => Some(deliver::Output::stream(io::sink())),
        Some(path) => {
            destination::check(&path)?;
            destination::note_format_name(&path, output);
            let force = destination::may_replace(&path, args.force).await?;
            Some(deliver::Output::File { path: around.clone().unwrap_or(path), force, link: args.link })
        }
        None => None,
    };
    let claims = args.claim;
    let progress = ProgressLine::default();
    let options = LoadOptions {
        version,
        on: args.on.clone(),
        claim: args.claim,
        lease: args.lease,
        stale: args.stale,
        from_tier: args.from == Some(FromArg::Global),
        output: destination,
        range: args.range,
        request: args.request_id.unwrap_or_else(request_id::new_id),
        observer: progress.observer(),
        ..LoadOptions::new(name)
    };
    let replaced = Replaced::default();
    let client = client.clone().loading_as(args.owner.unwrap_or_default());
    let loaded = match args.peek {
        true => client.load_without_file(options, &replaced).await,
        false => client.load_over(options, &replaced).await,
    };
    drop(progress);
    if let (Some(out), Some(kept)) = (&out, replaced.take()) {
        destination::report_kept(out, &kept);
    }
    if let Some(out) = out.as_deref().filter(|_| replaced.is_removed()) {
        output
            .note(format_args!("the former content of {} was an unmodified version, and is not kept", out.display()));
    }
    let loaded = match loaded {
        // A closed pipe is not an error, except with `--claim`: the caller must learn that ownership may have
        // changed.
        Err(_) if closed.load(Ordering::Relaxed) && !claims => return Ok(()),
        loaded => loaded?,
    };
    if let Some(around) = around {
        output.note(format_args!("note: the working directory was replaced; run `cd {}`", around.display()));
    }
    let path = match &shown {
        // The node keeps no file for the caller, so print the output path instead.
        Some(out) if is_temporary || !deliver::has_own_file(&loaded.path) => (!to_stream).then(|| out.clone()),
        _ => Some(loaded.path.clone()).filter(|path| deliver::has_own_file(path)),
    };
    let stored = client.stored_form(&loaded, args.on).await;
    let view = views::Loaded::new(&loaded, stored, path.as_deref(), shown.as_deref(), download + start.elapsed());
    if to_stdout {
        output.print_to_stderr(&view)?
    } else {
        output.print(&view)?
    }
    if args.peek
        && output.is_call()
        && let Some(extents) = extents_of(&loaded)
    {
        output.print_line(&extents)?;
    }
    if out.is_none() && !args.names.is_set() {
        destination::note_redirected_report(&loaded.name, output);
    }
    Ok(())
}
