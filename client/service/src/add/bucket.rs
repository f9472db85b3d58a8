//! The steps of `cairn service add` that differ with `--to`.

use std::collections::BTreeMap;
use std::path::absolute;
use std::process::Stdio;
use std::time::Duration;

use cairn_client_host::args::RunArgs;
use cairn_client_host::bucket::{Store, connect};
use cairn_client_protocol::api::history::ShowHistory;
use cairn_client_protocol::api::{Code, Error};
use cairn_client_protocol::input::credentials::{Environment, OWN, PROFILE, PROVIDERS};
use cairn_client_protocol::key::GLOBAL_KEY_VARIABLE;
use cairn_client_terminal::report::Report;
use cairn_store::name::Name;
use serde::Deserialize;
use tokio::process::Command;

use super::wait::Ready;

/// The variables of temporary credentials.
const TEMPORARY: [&str; 8] = [
    "AWS_CREDENTIAL_EXPIRATION",
    "AWS_SESSION_TOKEN",
    "AWS_TOKEN",
    "AZURE_BEARER_TOKEN",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_STORAGE_TOKEN",
    "GOOGLE_BEARER_TOKEN",
];
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the variables of this process that the unit needs.
pub(super) fn variables() -> BTreeMap<String, String> {
    let mut variables = variables_in(&Environment::current());
    let key_file = Store::key_file().and_then(|file| file.into_os_string().into_string().ok());
    let key = key_file.or_else(|| std::env::var(GLOBAL_KEY_VARIABLE).ok());
    variables.extend(key.map(|key| (GLOBAL_KEY_VARIABLE.into(), key)));
    variables
}

/// Returns the store's variables. Credentials that Cairn's own ones hide are omitted, or the program would inherit them.
fn variables_in(environment: &Environment) -> BTreeMap<String, String> {
    let used = PROVIDERS.into_iter().flat_map(|provider| environment.of(provider));
    // The unit has another home directory.
    let files = environment.get(PROFILE).map(|_| environment.profile_files()).unwrap_or_default().into_iter();
    let files = files.filter_map(|(name, file)| Some((name.into(), absolute(file).ok()?.to_str()?.into())));
    used.map(|(name, value)| (name.into(), value.into())).chain(files).collect()
}

/// Returns a warning if the unit would get credentials that expire.
pub(super) fn expiry_warning(variables: &BTreeMap<String, String>) -> Option<String> {
    let key = variables.keys().find(|key| TEMPORARY.contains(&key.trim_start_matches(OWN)))?;
    Some(format!(
        "{key} belongs to credentials that expire, and the unit cannot renew them: uploads will then fail; use a \
         permanent key, or the machine's own role"
    ))
}

/// Returns whether the store has a version. That also checks the URL, the credentials and the key.
pub(super) async fn has_version(store: &Store, name: &Name) -> Result<bool, Report> {
    #[derive(Deserialize)]
    struct Failed {
        error: Error,
    }
    let mut list = Command::from(store.command(&["--output=json", "history", "list"])?);
    let listed = list
        .args(["--", name.as_str()])
        .stdin(Stdio::null())
        .output()
        .await
        .map_err(Report::io("cannot start cairnd"))?;
    match serde_json::from_slice(&listed.stderr) {
        _ if listed.status.success() => Ok(true),
        Ok(Failed { error }) if error.code == Code::NotFound => Ok(false),
        Ok(Failed { error }) => Err(error.into()),
        Err(_) => Err(Report::internal(String::from_utf8_lossy(&listed.stderr))),
    }
}

/// Returns a result once the application runs and its versions are uploaded, or the agent stands by.
pub(super) async fn readiness(run: &RunArgs) -> Option<Ready> {
    let client = connect(&run.bucket.node_dir_of(&run.state), STATUS_TIMEOUT)?;
    let node = client.hello().await.ok()?.node;
    let app = client.apps(run.name.as_str()).await.ok()?.apps.into_iter().find(|app| app.name == run.name);
    let Some(app) = app.filter(|app| app.is_healthy()) else {
        return run.standby.then_some(Ready { node, app: None });
    };
    let status = client.send(&ShowHistory { name: run.name.clone() }).await.ok()?;
    (status.failure.is_none() && status.lag <= STATUS_TIMEOUT).then_some(Ready { node, app: Some(app) })
}
