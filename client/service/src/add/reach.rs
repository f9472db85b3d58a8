//! Says how far back the versions of a service will reach.

use std::time::Duration;

use cairn_client_host::args::RunArgs;
use cairn_client_requests::connection::Client;
use cairn_store::steering::Retention;

/// Returns a line about the name's retention in a cluster, or `None` if that is unknown.
pub(super) async fn in_cluster(client: &Client, run: &RunArgs) -> Option<String> {
    let mut keep = run.copies.keep;
    if run.copies.keep_as_before {
        // An earlier --keep shows only in the number of versions.
        let unpinned = client.show(&run.name).await.ok()?.versions.iter().filter(|kept| !kept.pinned).count();
        keep = keep.max(u32::try_from(unpinned).ok()?);
    }
    let retention = run.bucket.retention().apply_to(client.steering(&run.name).await.ok()?.rules.retention);
    Some(describe(keep, run.every.0.filter(|_| !run.sync), retention))
}

fn describe(keep: u32, every: Option<Duration>, retention: Retention) -> String {
    let counted = |count, kind| format!("{count} {kind} version{}", if count == 1 { "" } else { "s" });
    let rules = [
        retention
            .within
            .filter(|span| !span.is_zero())
            .map(|span| format!("the last {}", humantime::format_duration(span))),
        (retention.hourly > 0).then(|| counted(retention.hourly, "hourly")),
        (retention.daily > 0).then(|| counted(retention.daily, "daily")),
        (retention.every > 0).then(|| format!("one in {} versions", retention.every)),
    ];
    if let Some(rules) = rules.into_iter().flatten().reduce(|all, one| all + " and " + &one) {
        return format!("`cairn rollback` reaches {rules}");
    }
    let span = every.map(|every| humantime::format_duration(every * keep.saturating_sub(1)).to_string());
    let span = span.unwrap_or_else(|| "seconds".into());
    format!(
        "`cairn rollback` reaches the last {keep} versions, which may cover only {span}; to keep more, add \
         --retain-within 1h --retain-daily 7"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_reaches_seconds_and_rules_are_listed() {
        let every = Some(Duration::from_secs(10));
        assert!(describe(2, every, Retention::default()).contains("last 2 versions, which may cover only 10s;"));
        let retention = Retention { within: Some(Duration::from_secs(3600)), daily: 7, ..Retention::default() };
        assert_eq!(describe(2, every, retention), "`cairn rollback` reaches the last 1h and 7 daily versions");
    }
}
