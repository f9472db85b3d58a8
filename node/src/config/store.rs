//! The URL and the variables of global storage.

use cairn_client_protocol::input::bucket;
use cairn_client_protocol::input::credentials::Environment;

use super::{ConfigError, Values};
use crate::env::real::StoredObjects;

/// Returns `global.url` if it is set, and adds the warnings about it. A node also serves without its global storage, so
/// only an invalid URL keeps it from starting.
pub(super) fn url(
    values: &Values,
    variables: Vec<(String, String)>,
    warnings: &mut Vec<String>,
) -> Result<Option<String>, ConfigError> {
    let Some(url) = Some(values.text("global.url")?).filter(|url| !url.is_empty()) else { return Ok(None) };
    StoredObjects::check(url).map_err(|why| {
        let hint = "see docs/global-storage.md for the supported URLs, or use \"\" for no global storage";
        values.wrong("global.url", &format!("invalid value: {why}"), hint)
    })?;
    let profile = Environment::new(variables.clone()).ignored_profile().filter(|_| url.starts_with("s3"));
    let found =
        bucket::warnings(url).into_iter().chain(StoredObjects::check_tls(url, variables).err()).chain(profile);
    warnings.extend(found.map(|warning| format!("global.url: {warning}")));
    Ok(Some(url.into()))
}
