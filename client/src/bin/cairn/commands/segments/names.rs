//! Commands on several segments: resolving the names and versions, and acting on each.

use cairn_client_protocol::api::agent::SYNCED_IN;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views::{self as views, counted};
use cairn_store::name::Name;
use cairn_store::segment::Version;
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;

use crate::commands::segments::args::{NOW, NamesArgs, WhichArgs};

impl NamesArgs {
    /// Whether the command line can stand for more than one segment.
    pub(crate) fn is_set(&self) -> bool {
        self.names.len() != 1
    }

    /// Returns the names. A prefix that matches none is an error.
    pub(crate) async fn resolve(&self, client: &Client) -> Result<Vec<Name>, Report> {
        let Some(prefix) = &self.prefix else { return Ok(self.names.clone()) };
        Name::check_prefix(prefix).map_err(|error| Report::no_such_prefix(prefix, &error))?;
        let found = client.list_all(prefix, None).await?;
        if found.is_empty() {
            return Err(Error::new(Code::NotFound, format!("no name starts with {prefix}"))
                .hint("see `cairn ls`")
                .into());
        }
        Ok(found.into_iter().map(|segment| segment.name).collect())
    }

    /// Returns the names, each with the version that `which` selects. Fails if any of them has no such labels or time,
    /// so that a command acts on the whole set or on nothing.
    pub(crate) async fn resolve_versions(
        &self,
        client: &Client,
        which: &WhichArgs,
        output: &Output,
    ) -> Result<Vec<(Name, Option<Version>)>, Report> {
        let mut all = Vec::new();
        for name in self.resolve(client).await? {
            let version = match (which.at, which.labels.as_slice()) {
                (Some(time), _) => Some(saved_by(client, &name, time, output).await?),
                (None, []) => which.version,
                (None, labels) => Some(labelled(client, &name, labels, output).await?),
            };
            all.push((name, version));
        }
        Ok(all)
    }
}

/// Returns the newest version that has all these labels.
async fn labelled(
    client: &Client,
    name: &Name,
    wanted: &[(String, String)],
    output: &Output,
) -> Result<Version, Report> {
    let has_all = |labels: &Labels| wanted.iter().all(|(key, value)| labels.get(key) == Some(value));
    let mut labels = client.steering(name).await?.labels;
    // The writes in a commit log get the labels of the head.
    if labels.values().next_back().is_some_and(|newest| newest.contains_key(SYNCED_IN) && has_all(newest)) {
        client.show_newest(name).await?;
        labels = client.steering(name).await?.labels;
    }
    let found: Vec<Version> =
        labels.iter().filter(|(_, labels)| has_all(labels)).map(|(version, _)| *version).collect();
    let text = wanted.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>().join(", ");
    let Some(newest) = found.last() else {
        let error = Error::new(Code::NotFound, format!("{name} has no version with the label {text}"));
        return Err(error.hint(format!("see `cairn history {name}`")).into());
    };
    if found.len() > 1 {
        let versions = counted(found.len() as u64, "version", "versions");
        output.note(format!("note: {versions} of {name} have the label {text}; using the newest, {newest}"));
    }
    Ok(*newest)
}

/// Returns the newest version that was committed at or before `time`.
async fn saved_by(client: &Client, name: &Name, time: WallTime, output: &Output) -> Result<Version, Report> {
    let versions = if time == NOW { client.show_newest(name).await } else { client.show(name).await }?.versions;
    let text = |time| if time == NOW { "now".into() } else { views::time(time).unwrap_or_default() };
    let Some(found) = versions.iter().rfind(|version| version.created <= time) else {
        let error = Error::new(Code::NotFound, format!("{name} keeps no version that was saved by {}", text(time)));
        return Err(error.hint(format!("see `cairn history {name}`; `cairn retain` keeps older versions")).into());
    };
    // Retention may have left a long gap before `time`.
    output.note(format!("note: using version {} of {name}, saved at {}", found.version, text(found.created)));
    Ok(found.version)
}

/// Runs `work` for each item, and returns the exit code of the first failure. It continues after a failure, unless
/// that is a signal or an unreachable cluster.
pub(crate) async fn for_each<T>(
    items: Vec<T>,
    output: &Output,
    work: impl AsyncFn(T) -> Result<(), Report>,
) -> Result<u8, Report> {
    let (mut exit, is_single) = (None, items.len() == 1);
    for item in items {
        match work(item).await {
            Ok(()) => {}
            Err(report) if is_single || report.retryable || report.code == "interrupted" => return Err(report),
            Err(report) => {
                output.report(&report);
                exit.get_or_insert(report.exit);
            }
        }
    }
    Ok(exit.unwrap_or(0))
}
