//! Finds the bucket in any command line.

use cairn_client_host::bucket::Store;
use clap::ArgMatches;

use crate::commands::segments::args::FromArg;

/// The arguments that can name a bucket.
const IDS: [&str; 3] = ["to", "from", "url"];

/// Returns the warnings about the bucket and its key, or `None` if the command names no bucket.
pub(super) fn warnings(found: &ArgMatches) -> Option<Vec<String>> {
    if let Some((_, found)) = found.subcommand() {
        return warnings(found);
    }
    IDS.into_iter().find_map(|id| {
        let url = match found.try_get_one::<FromArg>(id) {
            Ok(Some(FromArg::Url(url))) => url,
            _ => found.try_get_one::<String>(id).ok()??,
        };
        let unencrypted = matches!(found.try_get_one("unencrypted"), Ok(Some(true)));
        let typed = found.get_raw(id)?.next()?.to_str()?;
        (url.contains("://") || url.starts_with('/')).then(|| Store { url: url.clone(), unencrypted }.warnings(typed))
    })
}
