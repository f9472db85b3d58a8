//! The commands that need no node: `cairn history --from`, `cairn global verify` and `key`, and `cairn pin`, `unpin` and
//! `rm` with `--to`.

mod existing;
mod inspect;
mod key;
mod names;
mod pins;
mod remove;
mod store;

use std::time::Duration;

use cairn_client_protocol::api;
use cairn_client_protocol::api::steer::ShownSafetyPin;
use cairn_client_views::{Document, StoredHistory, StoredVersion, VerifiedHistories, VerifiedHistory, View};
use cairn_node::env::ObjectError;
use cairn_node::history::explain;
use cairn_node_history::{ALIAS_FOLDER, Entry, Error, History, PinChange, Repaired, Verified, repair_head};
use cairn_store::archive::key::MARK;
use cairn_store::name::Name;
use cairn_store::time::WallTime;

use crate::args::{HistoryCommand, StoreArgs};
use crate::failure::{CORRUPT, Failure, NOT_FOUND, UNAVAILABLE};
use crate::output::{self, Format};
use crate::small_runtime;
use existing::Existing;

const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) fn run(command: HistoryCommand, format: Format) -> Result<u8, Failure> {
    match command {
        HistoryCommand::List { store, since, name } => {
            small_runtime()?.block_on(list(&store, &name, WallTime(since), format))
        }
        HistoryCommand::Verify { store, repair, names } => {
            small_runtime()?.block_on(verify(&store, names, repair, format))
        }
        HistoryCommand::Names(store) => {
            let (host, secrets) = store.open()?;
            print_result(names::list(host, secrets))
        }
        HistoryCommand::Newest { store, name } => {
            let (host, secrets) = store.open()?;
            print_result(inspect::newest(host, secrets, &name))
        }
        HistoryCommand::CheckParts { store, name, which } => {
            let (host, secrets) = store.open()?;
            print_result(inspect::check_parts(host, secrets, &name, which))
        }
        HistoryCommand::Find { store, name, time, labels } => {
            print_about(&store, name, async |existing| pins::find(existing, WallTime(time), &labels).await)
        }
        HistoryCommand::Pin { store, name, version } => {
            print_about(&store, name, async |existing| pins::change(existing, PinChange::Pin(version)).await)
        }
        HistoryCommand::Unpin { store, name, version } => {
            print_about(&store, name, async |existing| pins::change(existing, PinChange::Unpin(version)).await)
        }
        HistoryCommand::Remove { store, removal, check: true, name } => {
            print_about(&store, name, async |existing| remove::check(existing, removal).await)
        }
        HistoryCommand::Remove { store, removal, check: false, name } => {
            print_about(&store, name, async |existing| remove::remove(existing, removal).await)
        }
        HistoryCommand::Key { rotate: Some(file) } => key::rotate(&file).map(|()| 0),
        HistoryCommand::Key { rotate: None } => key::print().map(|()| 0),
    }
}

/// Runs a query of `cairn`, and prints its result or its error as one line of JSON.
fn print_result(query: impl Future<Output: serde::Serialize>) -> Result<u8, Failure> {
    output::line(&serde_json::json!(small_runtime()?.block_on(query)).to_string());
    Ok(0)
}

/// Works like [`print_result`] for an existing history. An error in the URL or the key is a result too.
fn print_about<T: serde::Serialize>(
    store: &StoreArgs,
    name: Name,
    query: impl AsyncFnOnce(&Existing) -> Result<T, api::Error>,
) -> Result<u8, Failure> {
    print_result(async { query(&Existing::open(store, name)?).await })
}

async fn list(store: &StoreArgs, name: &Name, since: WallTime, format: Format) -> Result<u8, Failure> {
    let (host, secrets) = store.open()?;
    let history = History::new(host.clone(), secrets, name);
    let mut versions = match history.catalog().await {
        // A directory cannot be listed before its first use.
        Err(Error::Store(_)) if matches!(host.objects.size(MARK).await, Err(ObjectError::Missing)) => Vec::new(),
        listed => listed.map_err(|error| explain(name, error))?,
    };
    if versions.is_empty() {
        return Err(lacks(store, &format!("version of {name}")));
    }
    versions.retain(|entry| entry.created >= since);
    let mut labels = history.labels_of(&versions).await.map_err(|error| explain(name, error))?;
    let unread = versions.len() - labels.len();
    let shown = |Entry { version, created, is_pinned, safety_pin, .. }| {
        let safety_pin = safety_pin.map(|note| ShownSafetyPin::new(note.cause, note.since));
        StoredVersion::new(version, created, is_pinned, safety_pin.as_ref(), labels.remove(&version))
    };
    print(&StoredHistory { name, versions: versions.into_iter().map(shown).collect() }, format)?;
    if unread > 0 && format == Format::Table {
        output::note(&format!("note: the labels of {unread} versions were not read; these are marked with ?"));
    }
    Ok(0)
}

async fn verify(store: &StoreArgs, mut names: Vec<Name>, repair: bool, format: Format) -> Result<u8, Failure> {
    let (host, secrets) = store.open()?;
    let is_all = names.is_empty();
    if is_all {
        let unlisted = |error| Failure::new(format!("cannot list the histories: {error}")).exit(UNAVAILABLE);
        names.extend(History::names(&*host).await.map_err(unlisted)?);
    }
    let mut histories = Vec::new();
    for name in names {
        let history = History::new(host.clone(), secrets.clone(), &name);
        if repair
            && let Some(Repaired { version, newest, has_pins, has_retention }) =
                repair_head(&history).await.map_err(|error| explain(&name, error))?
        {
            if newest > version {
                output::note(&format!(
                    "warning: the versions after {version}, up to {newest}, lack objects and are dropped"
                ));
            }
            let rules = match (has_pins, has_retention) {
                (true, true) => "with its pins and retention",
                (true, false) => "with its pins, but without its retention; see docs/bucket.md",
                (false, _) => "without its pins and retention; see docs/bucket.md",
            };
            output::note(&format!("rebuilt the head of {name} at version {version}, {rules}"));
        }
        match verify_with_progress(&history, &name, format).await {
            Ok(verified) => {
                if format == Format::Table && verified.flaws.keys().any(|key| key.ends_with("/rules")) {
                    output::note(&format!("hint: rewrite its rules with `cairn global verify URL {name} --repair`"));
                }
                if verified.are_aliases_denied {
                    output::note(&format!(
                        "warning: the credentials do not reach {ALIAS_FOLDER}/; if {name} is a Kubernetes volume that \
                         has moved, it may need further keys"
                    ));
                }
                histories.push(view_of(name, verified));
            }
            Err(Error::NoVersion) if is_all => {}
            // One unreadable head must not hide the other names.
            Err(Error::Unreadable { key, flaw }) => {
                if format == Format::Table {
                    let hint = explain(&name, Error::Unreadable { key: key.clone(), flaw }).hint;
                    hint.inspect(|hint| output::note(&format!("hint: {hint}")));
                }
                histories.push(view_of(name, Verified { flaws: [(key, flaw)].into(), ..Verified::default() }))
            }
            Err(error) => return Err(explain(&name, error).into()),
        }
    }
    if histories.is_empty() {
        return Err(lacks(store, "history"));
    }
    let is_intact = histories.iter().all(VerifiedHistory::is_intact);
    print(&VerifiedHistories { histories }, format)?;
    Ok(if is_intact { 0 } else { CORRUPT })
}

async fn verify_with_progress(history: &History, name: &Name, format: Format) -> Result<Verified, Error> {
    let mut verified = std::pin::pin!(cairn_node_history::verify(history));
    loop {
        match tokio::time::timeout(PROGRESS_INTERVAL, &mut verified).await {
            Ok(verified) => return verified,
            Err(_) if format == Format::Table => {
                output::note(&format!("verifying {name}: {} MiB read", history.downloaded() >> 20))
            }
            Err(_) => {}
        }
    }
}

fn view_of(name: Name, verified: Verified) -> VerifiedHistory {
    VerifiedHistory {
        name,
        objects: verified.objects,
        keys: verified.secrets.iter().map(ToString::to_string).collect(),
        problems: verified.flaws.iter().map(|(key, flaw)| format!("{key} {flaw}")).collect(),
        lost: verified.lost.into_iter().collect(),
    }
}

fn lacks(store: &StoreArgs, what: &str) -> Failure {
    Failure::new(format!("{} has no {what}", store.url)).exit(NOT_FOUND).hint("check the URL and the name")
}

fn print(view: &impl View, format: Format) -> Result<(), Failure> {
    let text = match format {
        Format::Table => Ok(view.table()),
        Format::Json => serde_json::to_string_pretty(&Document::new(view)),
        Format::Jsonl => view.lines().map(|lines| lines.join("\n")),
    };
    output::line(&text.map_err(|error| Failure::new(format!("cannot print: {error}")))?);
    Ok(())
}
