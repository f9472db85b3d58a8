//! `cairnd fsck`: checks the data directory of a stopped node.

use std::io::{self, IsTerminal};
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use cairn_client_views as views;
use cairn_node::config::{Config, read_secrets};
use cairn_node::env::real::StoredObjects;
use cairn_node::fsck::{self, Finding, GlobalSummary, Summary};
use cairn_node_history::format::secrets::Secrets;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde::Serialize;

use crate::args::FsckArgs;
use crate::config_file;
use crate::data_dir::Folder;
use crate::failure::{CORRUPT, Failure, USAGE};
use crate::output::{self, Format};

/// Maximum number of findings in a table or a JSON document. JSON lines are unlimited.
const FINDINGS_MAX: usize = 100_000;
/// Delay before the progress bar appears.
const PROGRESS_DELAY: std::time::Duration = std::time::Duration::from_secs(1);

#[derive(Serialize)]
struct FsckOutput {
    #[serde(flatten)]
    summary: Summary,
    /// Summary of global storage. `None` if it was not checked.
    global: Option<GlobalSummary>,
    findings: Vec<Finding>,
    /// Number of findings omitted because of `FINDINGS_MAX`.
    left_out: u64,
}

pub(crate) fn run(args: &FsckArgs, format: Format) -> Result<u8, Failure> {
    let (dir, config) = if let Some(dir) = &args.dir {
        (dir.clone(), None)
    } else {
        let file = args.config.clone().map_or_else(config_file::find, Ok);
        let config = Config::read(&file.map_err(|failure| failure.hint("pass --dir or --config"))?, &[])?;
        (config.dir.clone(), Some(config))
    };
    let folder = Folder::to_read(&dir)?;
    let store = args.global.as_ref().map(|url| store(url, &dir, config.as_ref())).transpose()?;
    let (mut findings, mut left_out, mut bad) = (Vec::new(), 0, false);
    let mut report = |finding: Finding| {
        bad |= finding.bad;
        match format {
            Format::Jsonl => output::line(&serde_json::to_string(&finding).unwrap_or_else(|e| e.to_string())),
            _ if findings.len() < FINDINGS_MAX => findings.push(finding),
            _ => left_out += 1,
        }
    };
    let bar = bar();
    let start = Instant::now();
    let mut moved = |bytes| {
        bar.inc(bytes);
        if start.elapsed() >= PROGRESS_DELAY && bar.is_hidden() && io::stderr().is_terminal() {
            bar.set_draw_target(ProgressDrawTarget::stderr());
        }
    };
    let checked = fsck::fsck(folder.disk.dir(), &mut report, &mut moved);
    let global = match (&checked, store) {
        (Ok(_), Some((store, secrets))) => Some(check_tier(&folder, &store, &secrets, &mut report, &mut moved)),
        _ => None,
    };
    bar.finish_and_clear();
    let summary = checked.map_err(|error| {
        Failure::from(error).hint(
            "make the whole data directory readable, and leave enough space in TMPDIR for a copy of its log; the \
             check was aborted, and nothing was changed",
        )
    })?;
    let global = global.transpose().map_err(|error| {
        let finished = "the check of the data directory has finished";
        if error.kind() == io::ErrorKind::InvalidInput {
            let hint =
                format!("pass --config FILE with the cluster's global.key, or set CAIRN_GLOBAL_KEY; {finished}");
            return Failure::new(error.to_string()).exit(USAGE).hint(hint);
        }
        Failure::from(error).hint(format!("check the URL, the credentials and the network; {finished}"))
    })?;
    let document = FsckOutput { summary, global, findings, left_out };
    match format {
        Format::Table => table(&document, bad),
        Format::Json => {
            let text = serde_json::to_string_pretty(&views::Document::new(&document));
            output::line(&text.map_err(|error| Failure::new(format!("cannot print: {error}")))?);
        }
        Format::Jsonl => {}
    }
    Ok(if bad { CORRUPT } else { 0 })
}

/// Opens global storage at `url` or, if that is empty, at the URL in the node's configuration. Also reads its key.
fn store(url: &str, dir: &Path, config: Option<&Config>) -> Result<(Arc<StoredObjects>, Secrets), Failure> {
    let beside = dir.join("cairnd.toml");
    let read = match config {
        None if url.is_empty() && beside.exists() => Some(Config::read(&beside, &[])?),
        _ => None,
    };
    let config = config.or(read.as_ref());
    let configured = config.and_then(|config| config.global.clone());
    let configured = configured.or_else(|| std::env::var("CAIRN_GLOBAL_URL").ok());
    let url = Some(url.to_owned()).filter(|url| !url.is_empty()).or(configured).ok_or_else(|| {
        let hint = "pass --global=URL or --config FILE, or set CAIRN_GLOBAL_URL";
        Failure::new("the URL of global storage is unknown").exit(USAGE).hint(hint)
    })?;
    let variables = std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
    let store = StoredObjects::open(&url, variables)
        .map_err(|why| Failure::new(format!("{url} cannot be used: {why}")).exit(USAGE))?;
    let store = Arc::new(store);
    let secrets = match (config.and_then(|config| config.history.as_ref()), std::env::var("CAIRN_GLOBAL_KEY")) {
        (Some(history), _) => history.setup(store.clone())?.secrets,
        (None, Ok(key)) if !key.is_empty() => read_secrets(&key, Path::new(""))?,
        (None, _) => Secrets::UNENCRYPTED,
    };
    Ok((store, secrets))
}

/// Compares global storage with the newest state in the data directory.
fn check_tier(
    folder: &Folder,
    store: &StoredObjects,
    secrets: &Secrets,
    report: &mut fsck::OnFinding<'_>,
    moved: &mut dyn FnMut(u64),
) -> io::Result<GlobalSummary> {
    // Damage in the data directory has already been reported.
    let newest = fsck::newest_state(folder.disk.dir(), &mut |_| {})?;
    let (state, _) = newest.ok_or_else(|| io::Error::other("the data directory has no state to compare with"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(fsck::check_tier(&state, store, secrets, report, moved))
}

fn table(document: &FsckOutput, bad: bool) {
    let FsckOutput { summary, global, findings, left_out } = document;
    for Finding { what, path, problem, bad, node_will } in findings {
        let mark = if *bad { "bad" } else { "note" };
        output::line(&format!("{mark}: {what}: {path}\n  {problem}\n  the node will {node_will}"));
    }
    if *left_out > 0 {
        output::line(&format!("and {left_out} more: see -o jsonl"));
    }
    if let Some(GlobalSummary { url, revision, objects, bytes, manifests, backups }) = global {
        output::line(&format!(
            "global storage {url}, at revision {revision}: {objects} objects, {bytes} bytes, \
             {manifests} manifests, {backups} backups"
        ));
    }
    let who = summary.node.as_deref().unwrap_or("a node");
    let (copies, bytes) = (summary.copies, summary.bytes);
    let verdict = match (bad, findings.is_empty()) {
        (true, _) => "damage was found",
        (false, false) => "nothing is damaged",
        (false, true) => "no problems found",
    };
    output::line(&format!("{who}, {copies} copies, {bytes} bytes: {verdict}"));
}

fn bar() -> ProgressBar {
    // The bar has no colours, so NO_COLOR needs no handling.
    let style = ProgressStyle::with_template("checking {bytes}, {binary_bytes_per_sec}");
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
    bar.with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
