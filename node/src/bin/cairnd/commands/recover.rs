//! `cairnd recover`: creates a new cluster from the state of one node of a lost cluster.

use std::io::{self, BufRead, IsTerminal, Write};
use std::time::{Duration, UNIX_EPOCH};

use cairn_client_views as views;
use cairn_node::config::Config;
use cairn_store::id::{ClusterId, NodeId};
use cairn_store::meta::{Phase, State};
use cairn_store::time::WallTime;
use serde::Serialize;

use crate::args::RecoverArgs;
use crate::commands::first_keys::SharedSecret;
use crate::commands::init::found;
use crate::data_dir::former::{Former, awaits_restore, left_behind};
use crate::data_dir::owner::act_as_owner;
use crate::failure::{CONFLICT, Failure, USAGE};
use crate::output::{self, Format};

/// Start of the year 10000, which RFC 3339 cannot represent, in milliseconds since the epoch.
const YEAR_10000_MS: u64 = 253_402_300_800_000;

/// Output of the command: a summary of the node's state, and the result.
#[derive(Serialize)]
struct RecoverOutput {
    dir: String,
    node: Option<String>,
    /// The lost cluster.
    cluster: ClusterId,
    /// Term of the node's last entry. The node with the highest term is the most up to date. `None` if the log has
    /// already been moved aside.
    term: Option<u64>,
    /// Index of that entry, which ranks nodes with equal terms. The last entries may never have been committed.
    revision: u64,
    /// Time of the latest known change to a segment.
    modified: Option<String>,
    /// Names of the known members.
    nodes: Vec<String>,
    segments: u64,
    versions: u64,
    /// Number of versions with a copy on this node.
    versions_here: u64,
    /// Number of versions without a copy on this node.
    versions_elsewhere: u64,
    /// Number of local copies that the log does not know.
    copies_unknown: u64,
    recovered: bool,
    /// The new cluster.
    new_cluster: Option<ClusterId>,
    /// Path of the backup with the names, versions and digests.
    backup: Option<String>,
}

pub(crate) fn run(args: &RecoverArgs, format: Format) -> Result<(), Failure> {
    let mut config = args.node.read()?;
    // The secret matters only if the keyring is lost, so a missing file does not stop a recovery.
    let shared = SharedSecret::read(&config).ok().flatten();
    config.warnings.extend(act_as_owner(&config.dir)?);
    output::warn(&config.warnings, format);
    let file = config.file.display();
    let former = Former::of(&config.dir)?.ok_or_else(|| no_node(&config))?;
    if former.is_new()? {
        return Err(recovered_already(&config, &former));
    }
    let (mut backup, term) = former.read_metadata()?;
    if awaits_restore(&backup) && left_behind(&config.dir).is_some() {
        return Err(recovered_already(&config, &former));
    }
    if backup.state.phase() == Some(Phase::Loading) {
        return Err(Failure::new("the node's cluster was itself being restored, and its metadata is incomplete")
            .exit(CONFLICT)
            .hint("start over from the same backup: run `cairnd init --adopt`, then `cairn meta restore`"));
    }
    let mut document = describe(&config, &former, &backup.state, term)?;
    let known = former.fold_logs(&mut backup.state, true)?;
    output::warn(&known, format);
    if args.dry_run {
        return print(&document, format, &[]);
    }
    if !args.yes {
        confirm(&document)?;
    }
    let mut warnings = former.fold_logs(&mut backup.state, false)?;
    warnings.retain(|warning| !known.contains(warning));
    output::warn(&warnings, format);
    former.write_backup(&backup)?;
    let path = former.backup();
    former.set_aside()?;
    drop(former);
    document.new_cluster = Some(found(&config, shared)?.cluster);
    document.recovered = true;
    document.backup = Some(path.display().to_string());
    let [own, ..] = &config.listen.advertised;
    let step = |what: &str, command: String| format!("{what:<30}{command}");
    let next = [
        step("start it:", format!("cairnd start --config {file}")),
        step("restore the metadata:", format!("cairn meta restore {} --yes", path.display())),
        step("on every other node:", format!("cairnd join --config FILE --seed {own} --adopt")),
        step("check the progress:", "cairn cluster recovery".into()),
        step("when all nodes have joined:", "cairn cluster recovery --end --yes".into()),
    ];
    print(&document, format, &next)
}

/// Returns the error for a node that is already the first member of a new cluster.
fn recovered_already(config: &Config, former: &Former) -> Failure {
    let (dir, file) = (config.dir.display(), config.file.display());
    let restore = left_behind(&config.dir).map(|backup| format!(", then `cairn meta restore {}`", backup.display()));
    Failure::new(format!("{dir} is already the first node of the new cluster {}", former.identity.cluster))
        .exit(CONFLICT)
        .hint(format!("start it: `cairnd start --config {file}`{}", restore.unwrap_or_default()))
}

/// Returns the error for a data directory that holds no node.
fn no_node(config: &Config) -> Failure {
    let (dir, file) = (config.dir.display(), config.file.display());
    match left_behind(&config.dir) {
        Some(backup) => Failure::new(format!("{dir} no longer holds a node: its data was already moved aside"))
            .exit(CONFLICT)
            .hint(format!(
                "run `cairnd init --config {file}`, start the node, then run `cairn meta restore {}`",
                backup.display()
            )),
        None => Failure::local(io::ErrorKind::NotFound, format!("{dir} holds no node")).hint(
            "recover on the most up-to-date node: run `cairnd recover --dry-run` on each, and pick the highest term, \
             then the highest revision",
        ),
    }
}

fn describe(config: &Config, former: &Former, state: &State, term: Option<u64>) -> Result<RecoverOutput, Failure> {
    let me = former.identity.node;
    let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
    let records = || state.segments.values().flat_map(|segment| segment.versions.values());
    let has = |node: NodeId| records().filter(move |record| record.durable().any(|copy| copy.node == node)).count();
    let (versions, here) = (records().count(), has(me));
    let modified = state.segments.values().map(|segment| segment.modified).max();
    Ok(RecoverOutput {
        dir: config.dir.display().to_string(),
        node: state.members.get(&me).map(|member| member.profile.name.to_string()),
        cluster: former.identity.cluster,
        term,
        revision: state.revision,
        modified: modified.and_then(time),
        nodes: state.members.values().map(|member| member.profile.name.to_string()).collect(),
        segments: count(state.segments.len()),
        versions: count(versions),
        versions_here: count(here),
        versions_elsewhere: count(versions - here),
        copies_unknown: former.unknown_copies(state)?,
        recovered: false,
        new_cluster: None,
        backup: None,
    })
}

/// Formats a time as RFC 3339 in UTC. Returns `None` if it is out of range.
fn time(at: WallTime) -> Option<String> {
    let at = UNIX_EPOCH.checked_add(Duration::from_millis(at.0)).filter(|_| at.0 < YEAR_10000_MS)?;
    Some(humantime::format_rfc3339_millis(at).to_string())
}

fn print(document: &RecoverOutput, format: Format, next: &[String]) -> Result<(), Failure> {
    let failed = |error| Failure::new(format!("cannot print: {error}"));
    match format {
        Format::Json => output::line(&serde_json::to_string_pretty(&views::Document::new(document)).map_err(failed)?),
        Format::Jsonl => output::line(&serde_json::to_string(&views::Document::new(document)).map_err(failed)?),
        Format::Table => table(document).iter().chain(next).for_each(|line| output::line(line)),
    }
    Ok(())
}

fn table(document: &RecoverOutput) -> Vec<String> {
    let RecoverOutput { dir, cluster, revision, segments, versions, versions_here, versions_elsewhere, .. } =
        document;
    let node = document.node.as_deref().unwrap_or("a node");
    let modified = document.modified.as_deref().unwrap_or("never");
    let term = document.term.map_or_else(String::new, |term| format!("term {term}, "));
    let mut lines = vec![
        format!("{dir}: {node} of cluster {cluster}, with members {}", document.nodes.join(", ")),
        format!("its log ends at {term}revision {revision}; last change to a segment: {modified}"),
        format!("{segments} segments, {versions} versions, {versions_here} of them with a copy on this node"),
    ];
    if document.copies_unknown > 0 {
        lines.push(format!(
            "{} local copies are not in the log: their saves were never committed, or the log is stale or damaged",
            document.copies_unknown
        ));
    }
    match document.new_cluster {
        Some(new) => {
            lines.push(format!("it is now the first node of the new cluster {new}"));
            lines.push(String::new());
        }
        None => {
            lines.push("lost: all changes that the cluster committed but this node never received".into());
            lines
                .push(format!("{versions_elsewhere} versions are only on other nodes, which must join with --adopt"));
            lines.push("recover on the node with the highest term; if terms are equal, the highest revision".into());
        }
    }
    lines
}

fn confirm(document: &RecoverOutput) -> Result<(), Failure> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Err(Failure::new("recovery needs confirmation, but there is no terminal")
            .exit(USAGE)
            .hint("pass --yes to continue without confirmation, or --dry-run to see what would happen"));
    }
    // Print to stderr: stdout is reserved for the result.
    table(document).iter().for_each(|line| output::note(line));
    let ask =
        "Abandon the old cluster and create a new one? Answer no if a majority of its voters can return. [y/N] ";
    io::stderr().lock().write_all(ask.as_bytes())?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new("nothing was changed")),
    }
}
