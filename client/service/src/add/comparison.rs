//! Compares local files with the newest version that is about to replace them.
//!
//! Cairn cannot know which of two machines has the real data, because a fresh installation of a database is not empty
//! either. The command therefore shows both states, and refuses if the local one is much larger.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cairn_client_host::args::RunArgs;
use cairn_client_host::bucket::EmbeddedNode;
use cairn_client_host::state::read_mark_of;
use cairn_client_protocol::api::history::{StoredVersion, Which};
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver;
use cairn_client_requests::load::LoadOptions;
use cairn_client_terminal::confirm;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::{bytes, table, time};
use cairn_store::name::Name;
use cairn_store::segment::Kind;

use super::contents::Contents;
use super::plan::Plan;
use super::target::Target;
use crate::checks::is_blank;
use crate::tool::quoted;

/// Factor by which the local files may be larger than the newest version.
const LARGER_FACTOR_MAX: u64 = 2;
/// Smallest difference that is refused, in bytes.
const LARGER_BYTES_MIN: u64 = 64 << 20;
/// Size of the largest version that is loaded to count its files, in bytes.
const COUNTED_BYTES_MAX: u64 = 512 << 20;

/// The state that another machine has given the name.
struct Rival {
    /// `None` if that machine runs the application, and has not saved yet.
    newest: Option<StoredVersion>,
}

/// Shows both states if the installation would leave local files unused, and refuses to drop much larger ones.
pub(super) async fn check(plan: &Plan, target: &Target, timeout: Duration, output: &Output) -> Result<(), Report> {
    let run = &plan.run;
    let is_marked = read_mark_of(&run.state).is_some_and(|mark| mark.name == run.name);
    if is_marked && plan.is_installed() {
        return Ok(());
    }
    let volumes = match plan.workload.as_ref().filter(|_| !is_marked) {
        Some(workload) => workload.original_volumes().await?.into_values().collect(),
        None => Vec::new(),
    };
    let paths: Vec<&PathBuf> = volumes.iter().chain([&run.state]).filter(|path| !is_blank(path)).collect();
    if paths.is_empty() {
        return Ok(());
    }
    let Some(Rival { newest }) = find_rival(target, &run.name, is_marked, timeout).await? else { return Ok(()) };
    let mut local = Contents::EMPTY;
    let selection = run.selection.clone().into();
    paths.iter().try_for_each(|path| local.add_path(path, &selection))?;
    let (title, saved) = match newest {
        Some(newest) => {
            (format!("version {} of {}", newest.version, run.name), measure(target, run, newest, timeout).await)
        }
        None => (format!("{}, which has no version yet", run.name), Contents::EMPTY),
    };
    let places = Vec::from_iter(paths.iter().map(|path| path.display().to_string())).join(", ");
    output.note(table(["STATE", "SIZE", "FILES", "LAST CHANGE"], [row(&places, local), row(&title, saved)]));
    if plan.accepts_smaller_version || !is_much_larger(local.bytes, saved.bytes) {
        return Ok(());
    }
    let (here, there) = (bytes(local.bytes), bytes(saved.bytes));
    let message = format!("the {here} in {places} would be replaced by the {there} of {title}");
    let remedy = remedy(run, paths != [&run.state]);
    if !confirm::is_possible() {
        let hint = format!("{remedy}; to replace them, pass --yes");
        return Err(Error::new(Code::Conflict, message).hint(hint).into());
    }
    output.warn(&format!("{message}; {remedy}"));
    confirm::ask_user(format!("Stop using the local files, and continue with {title}?")).await
}

fn is_much_larger(local: u64, saved: u64) -> bool {
    local > saved.saturating_mul(LARGER_FACTOR_MAX) && local - saved >= LARGER_BYTES_MIN
}

fn row(state: &str, Contents { bytes: size, files, changed }: Contents) -> [String; 4] {
    let files = files.map_or_else(|| "not counted".into(), |files| files.to_string());
    [state.into(), bytes(size), files, changed.and_then(time).unwrap_or_else(|| "-".into())]
}

/// Returns the steps that make the local files the state.
fn remedy(run: &RunArgs, has_volumes: bool) -> String {
    let (first, path) = match has_volumes {
        true => ("stop the application here, copy each volume to DIR/volumes/VOLUME", "DIR".into()),
        false => ("stop the application here", quoted(&run.state.to_string_lossy())),
    };
    let (agent, flags) = match run.bucket.store() {
        Some(store) => {
            let key = if store.unencrypted { " --unencrypted" } else { "" };
            (" stop the other machine's agent,", format!(" --to {}{key}", quoted(&store.url)))
        }
        None => ("", String::new()),
    };
    let rollback = format!("cairn rollback {} --files {path}{flags}", run.name);
    format!("to keep the local files, {first},{agent} run `{rollback}`, and repeat this command")
}

/// Returns `None` if the local files can become or continue the state.
///
/// The agent decides on files with a mark of this name. They are certain to be replaced only while another node has a lease.
async fn find_rival(
    target: &Target,
    name: &Name,
    is_marked: bool,
    timeout: Duration,
) -> Result<Option<Rival>, Report> {
    let (newest, is_held) = match target {
        Target::Bucket(_) if is_marked => return Ok(None),
        Target::Bucket(store) => store.newest(name, timeout).await.map(|it| (it.version, it.is_held))?,
        Target::Cluster { home, client } => {
            let shown = match client.show(name).await {
                Err(error) if error.code == Code::NotFound => return Ok(None),
                shown => shown?,
            };
            let kind = shown.summary.kind;
            let newest = shown.versions.iter().find(|it| Some(it.version) == shown.summary.head);
            (
                newest.map(|it| StoredVersion { version: it.version, kind, size: it.size, created: it.created }),
                shown.lease.is_some() && shown.summary.owner.as_ref() != Some(&home.node),
            )
        }
    };
    Ok((is_held || newest.is_some() && !is_marked).then_some(Rival { newest }))
}

/// Returns the totals of a version. If it is large or cannot be loaded, they are its stored size and its time.
async fn measure(target: &Target, run: &RunArgs, newest: StoredVersion, timeout: Duration) -> Contents {
    let StoredVersion { version, kind, size, created } = newest;
    let listed = Contents { bytes: size, files: (kind == Kind::File).then_some(1), changed: Some(created) };
    if kind == Kind::File || size > COUNTED_BYTES_MAX {
        return listed;
    }
    let counted = async {
        match target {
            // A running application's version may be gone by now, so this loads whichever is the newest.
            Target::Cluster { client, .. } => count(client, &run.name).await,
            Target::Bucket(store) => {
                let parent = run.state.ancestors().skip(1).find(|dir| dir.is_dir()).unwrap_or(Path::new("/"));
                let node = EmbeddedNode::reading(store, parent).await?;
                let client = node.client(timeout);
                client.read_history(&run.name, Which::Number(version), None).await?;
                count(&client, &run.name).await
            }
        }
    };
    counted.await.unwrap_or_else(|report| {
        tracing::warn!("cannot count the files of {}: {}", run.name, report.message);
        listed
    })
}

async fn count(client: &Client, name: &Name) -> Result<Contents, Report> {
    let failed = || Report::io("cannot read its tar stream");
    let (reader, writer) = io::pipe().map_err(failed())?;
    let counting = tokio::task::spawn_blocking(|| Contents::of_tar(io::BufReader::new(reader)));
    let output = Some(deliver::Output::stream(writer));
    client.load_copied(LoadOptions { output, ..LoadOptions::new(name.clone()) }).await?;
    counting.await.map_err(io::Error::other).flatten().map_err(failed())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_files_are_refused_above_twice_the_size_and_from_64_mib_more() {
        const MIB: u64 = 1 << 20;
        for (local, saved, expected) in [
            (64 * MIB, 0, true),
            (64 * MIB - 1, 0, false),
            (74 * MIB, 10 * MIB, true),
            (74 * MIB - 1, 10 * MIB, false),
            (200 * MIB + 1, 100 * MIB, true),
            (200 * MIB, 100 * MIB, false),
            (0, 100 * MIB, false),
            (u64::MAX, u64::MAX, false),
        ] {
            assert_eq!(is_much_larger(local, saved), expected, "{local} and {saved}");
        }
    }
}
