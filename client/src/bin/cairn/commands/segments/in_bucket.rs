//! `cairn pin`, `cairn unpin` and `cairn rm` with `--to`. They change a history directly, so they start no node.

use std::time::Duration;

use cairn_client_host::bucket::{Removal, Store};
use cairn_client_protocol::api::history::Which;
use cairn_client_terminal::confirm::confirm;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::Version;

use crate::commands::bucket_time::{self, Times};
use crate::commands::segments::args::{NOW, NamesArgs, PinArgs, RmArgs, UnpinArgs, WhichArgs};
use crate::commands::segments::names::for_each;
use crate::commands::segments::rm::{confirm_all, pin_warning};

pub(crate) async fn pin(store: &Store, args: PinArgs, timeout: Duration, output: &Output) -> Result<u8, Report> {
    let pin = async |(name, version): (Name, Option<Version>)| {
        store.pin(&name, version.unwrap_or_default(), timeout).await?;
        output.print(&views::Pinned { name: &name, version, pinned: true })
    };
    for_each(resolve_versions(store, args.names, &args.which, timeout, output).await?, output, pin).await
}

pub(crate) async fn unpin(store: &Store, args: UnpinArgs, timeout: Duration, output: &Output) -> Result<u8, Report> {
    let unpin = async |(name, version): (Name, Option<Version>)| {
        store.unpin(&name, version, timeout).await?;
        output.print(&views::Pinned { name: &name, version, pinned: false })
    };
    for_each(resolve_versions(store, args.names, &args.which, timeout, output).await?, output, unpin).await
}

/// Returns the names, each with the version that `which` selects. Fails if any of them has no such labels or time.
async fn resolve_versions(
    store: &Store,
    names: NamesArgs,
    which: &WhichArgs,
    timeout: Duration,
    output: &Output,
) -> Result<Vec<(Name, Option<Version>)>, Report> {
    let mut all = Vec::new();
    for name in names.names {
        let mut version = which.version;
        if which.at.is_some() || !which.labels.is_empty() {
            let labels = which.labels.iter().cloned().collect();
            let choice = which.at.map_or(Which::Newest, Which::At);
            let found = store.find(&name, which.at.unwrap_or(NOW), &labels, timeout).await;
            let found = *version.insert(found.map_err(bucket_time::explain(&name, choice))?);
            Times::read(store, &name, choice, output).await?.note(&name, found, output);
        }
        all.push((name, version));
    }
    Ok(all)
}

pub(crate) async fn rm(store: &Store, args: RmArgs, timeout: Duration, output: &Output) -> Result<u8, Report> {
    let RmArgs { names, purge, take_over, yes, dry_run, .. } = args;
    let removal = Removal { purge, take_over };
    let is_set = names.is_set();
    let must_confirm = !yes && !dry_run;
    if must_confirm && is_set {
        confirm_all("all versions, even pinned ones,", &names.names).await?;
    }
    let remove = async |name: Name| {
        let (pinned, lease) = store.check_removal(&name, removal, timeout).await?;
        let mut warning = pin_warning(&name, &pinned);
        if must_confirm && !is_set {
            let preface = warning.take().map(|warning| format!("{warning}\n")).unwrap_or_default();
            let question = if purge { "Delete all versions of" } else { "Remove" };
            confirm(format!("{preface}{question} {name}?"), format!("{name} was not removed")).await?;
        }
        if let Some(seconds) = lease.map(|lease| lease.as_secs()) {
            output.note(match dry_run {
                true => format!("warning: a machine may be running {name}; the removal would then fail"),
                false => format!("waiting up to {seconds} s for another writer's lease to end"),
            });
        }
        if !dry_run {
            store.remove(&name, removal, timeout).await?;
        }
        if let Some(warning) = warning {
            output.note(warning);
        }
        output.note(match (purge, dry_run) {
            (true, true) => format!("would delete the history of {name}"),
            (true, false) => format!("deleted the history of {name}"),
            (false, _) => format!("the versions of {name} stay until the name is used again; --purge deletes them"),
        });
        output.print(&views::Removed { name: &name, version: None, removed: !dry_run })
    };
    for_each(names.names, output, remove).await
}
