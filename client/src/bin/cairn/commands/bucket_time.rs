//! Shows which version `--at` has chosen in a bucket. A time without an offset is in UTC, which may surprise.

use std::collections::BTreeMap;
use std::process::Stdio;

use cairn_client_host::bucket::Store;
use cairn_client_protocol::api::Code;
use cairn_client_protocol::api::history::Which;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use serde::Deserialize;

use crate::commands::segments::args::NOW;

/// The times of a history's versions. A rollback gives the old bytes a new time, so they are listed before it.
pub(super) struct Times(Option<BTreeMap<Version, String>>);

impl Times {
    /// Lists the versions if a note will need them. The rollback reports a store that cannot be read.
    pub(super) async fn read(store: &Store, name: &Name, which: Which, output: &Output) -> Result<Self, Report> {
        #[derive(Deserialize)]
        struct Line {
            version: Version,
            created: String,
        }
        if !matches!(which, Which::At(_)) || !output.has_notes() {
            return Ok(Self(None));
        }
        let mut list = tokio::process::Command::from(store.command(&["--output=jsonl", "history", "list"])?);
        list.args(["--", name.as_str()]).stdin(Stdio::null()).kill_on_drop(true);
        let listed = list.output().await.map_err(Report::io("cannot start cairnd"))?;
        let lines = serde_json::Deserializer::from_slice(&listed.stdout).into_iter::<Line>().map_while(Result::ok);
        Ok(Self(Some(lines.map(|line| (line.version, line.created)).collect())))
    }

    pub(super) fn note(mut self, name: &Name, version: Version, output: &Output) {
        if let Some(times) = &mut self.0 {
            note(name, version, times.remove(&version), output);
        }
    }
}

/// Prints the time of the one version that the embedded node has read.
pub(super) async fn note_loaded(client: &Client, name: &Name, which: Which, output: &Output) -> Result<(), Report> {
    if matches!(which, Which::At(_))
        && output.has_notes()
        && let Some(read) = client.show(name).await?.versions.last()
    {
        note(name, read.version, views::time(read.created), output);
    }
    Ok(())
}

fn note(name: &Name, version: Version, saved: Option<String>, output: &Output) {
    let saved = saved.unwrap_or_else(|| "a time that could not be read".into());
    output.note(format_args!("note: using version {version} of {name}, saved at {saved}"));
}

/// Returns a function that says how the time was read, in the error for a missing version.
pub(super) fn explain<E: Into<Report>>(name: &Name, which: Which) -> impl FnOnce(E) -> Report {
    move |error| match (error.into(), which) {
        (report, Which::At(time)) if report.exit == Code::NotFound.exit() && time != NOW => Report {
            message: format!("{}; --at was read as {}", report.message, views::time(time).unwrap_or_default()),
            hint: Some(format!(
                "without an offset such as +02:00, times are in UTC; check the URL and the name with `cairn history {name} --from URL`"
            )),
            ..report
        },
        (report, _) => report,
    }
}
