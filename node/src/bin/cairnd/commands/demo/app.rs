//! The demo's application: a separate process that knows only its node's address.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use cairn_client_protocol::api::{Loaded, Saved};
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output;
use cairn_client_requests::load::LoadOptions;
use cairn_client_requests::save::{SaveOptions, Source};
use cairn_store::name::Name;
use serde::{Deserialize, Serialize};
use tokio::process::Command;

use crate::args::{AppArgs, AppCommand};
use crate::failure::Failure;
use crate::process::parent;
use crate::{output, small_runtime};

/// Time-out without progress. Long enough to elect a new leader after the kill.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The application's result, printed as JSON on its standard output.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct AppResult {
    pub(super) pid: u32,
    pub(super) version: u64,
    pub(super) epoch: u64,
    pub(super) size: u64,
    pub(super) digest: String,
    pub(super) owner: String,
    /// Nodes that received a copy (save) or supplied one (load).
    pub(super) nodes: Vec<String>,
    /// The copy in the node's local storage.
    pub(super) path: Option<PathBuf>,
}

/// Entry point of the application process.
pub(crate) fn run(args: AppArgs) -> Result<(), Failure> {
    parent::die_with(args.die_with_parent)?;
    let report = small_runtime()?.block_on(async {
        let client = Client::new(vec![args.endpoint], REQUEST_TIMEOUT);
        match args.command {
            AppCommand::Save { name, file } => save(&client, name, file).await,
            AppCommand::Load { name, file } => load(&client, name, file).await,
        }
    })?;
    output::line(&serde_json::to_string(&report).map_err(|e| Failure::new(e.to_string()))?);
    Ok(())
}

async fn save(client: &Client, name: Name, path: PathBuf) -> Result<AppResult, Failure> {
    let options = SaveOptions::new(name, Source::File { path, take: false });
    let Saved { version, epoch, size, digest, owner, replicas, .. } = client.save_version(options).await?.saved;
    Ok(AppResult {
        pid: std::process::id(),
        version: version.0,
        epoch: epoch.0,
        size,
        digest: digest.to_string(),
        owner: owner.map(|owner| owner.to_string()).unwrap_or_default(),
        nodes: replicas.iter().map(|replica| replica.node.to_string()).collect(),
        path: None,
    })
}

async fn load(client: &Client, name: Name, path: PathBuf) -> Result<AppResult, Failure> {
    let output = Some(Output::File { path, force: false, link: false });
    let options = LoadOptions { claim: true, output, ..LoadOptions::new(name) };
    let Loaded { version, epoch, size, digest, owner, sources, path, .. } = client.load(options).await?;
    Ok(AppResult {
        pid: std::process::id(),
        version: version.0,
        epoch: epoch.0,
        size,
        digest: digest.to_string(),
        owner: owner.map_or_else(|| "nobody".into(), |owner| owner.to_string()),
        nodes: sources.iter().filter_map(|source| Some(source.node.as_ref()?.to_string())).collect(),
        path: Some(path),
    })
}

/// Runs the application against the node at `endpoint` and returns its result. Dropping the future kills the process.
pub(super) async fn start(endpoint: &str, words: &[&OsStr]) -> Result<AppResult, Failure> {
    let program = std::env::current_exe().map_err(Failure::io("cannot find the cairnd executable"))?;
    let mut command = Command::new(program);
    command
        .args(["demo-app", "--endpoint", endpoint, "--die-with-parent", &std::process::id().to_string()])
        .args(words)
        .env_remove(cairn_client_protocol::key::KEY_VARIABLE)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    let ended = command.output().await.map_err(Failure::io("cannot start the application"))?;
    if !ended.status.success() {
        let why = String::from_utf8_lossy(&ended.stderr).trim_end().to_owned();
        return Err(Failure::new(format!("the application failed: {}", why.trim_start_matches("error: "))));
    }
    serde_json::from_slice(&ended.stdout)
        .map_err(|e| Failure::new(format!("invalid output from the application: {e}")))
}
