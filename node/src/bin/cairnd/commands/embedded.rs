//! `cairnd embedded`: a closed cluster of one node, as the child of a `cairn` command.
//!
//! It prints one line of JSON before it starts: `null`, or the error in its settings.

use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node::config::Config;
use cairn_node::history::HistoryRole;
use cairn_store::disk::Disk;
use serde_json::json;

use crate::args::EmbeddedArgs;
use crate::commands::{init, start};
use crate::data_dir::{Folder, durable, identity, local_keys};
use crate::failure::{CONFIG, CONFLICT, Failure, USAGE};
use crate::output;

/// The file in the data directory that names the node's store.
const URL_FILE: &str = "url";
/// The agent reports the node's troubles, and its own `--every` paces the uploads. A single node needs few heartbeats.
const SETTINGS: &str = r#"
node = { name = "local", dir = "." }
listen.unix = ""
log.level = "error"
raft = { heartbeat = "1s", election_min = "2s", election_max = "3s" }
limits.down_after = "30s"
global = { layout = "history", every = "1ms" }
"#;

pub(crate) fn run(args: &EmbeddedArgs) -> Result<u8, Failure> {
    local_keys::forbid_public_writes();
    let prepared = prepare(args);
    output::line(&json!(prepared.as_ref().err().map(for_parent)).to_string());
    match prepared {
        Ok(config) => start::run_node(config, &[], Some(args.die_with_parent)).map(|()| 0),
        Err(failure) => Ok(failure.exit),
    }
}

/// Checks all settings, and then creates the cluster unless the directory has it.
fn prepare(args: &EmbeddedArgs) -> Result<Config, Failure> {
    let EmbeddedArgs { store, dir, .. } = args;
    let bound = durable::read(&dir.join(URL_FILE));
    let url = store.url().inspect_err(|_| {
        // The store may be a directory on a file system that is not mounted. The refusal matters more than a failure here.
        if matches!(bound, Ok(Some(_))) {
            let _ = Disk::unchecked(dir).mark_outage();
        }
    })?;
    store.open()?;
    let flags =
        [args.set.clone(), vec![format!("global.url={url}"), format!("global.key={}", store.key()?)]].concat();
    // The variables of this machine's own node must not apply.
    let mut config = Config::parse(SETTINGS, &dir.join("cairnd.toml"), &flags, [])?;
    let embedded = |lease| match Duration::from_millis(lease) {
        lease if args.mirrored => HistoryRole::Mirrored { lease },
        lease => HistoryRole::Embedded { lease, is_fenced: args.fenced },
    };
    config.history.iter_mut().for_each(|history| history.role = args.lease_ms.map_or(HistoryRole::Reader, embedded));
    bind_to_store(dir, url.split('?').next().unwrap_or(&url).trim_end_matches('/'))?;
    if identity(dir)?.is_none() {
        init::found(&config, None)?;
    }
    Folder::open(dir, &config.file).map_err(|failure| match failure.exit {
        CONFLICT => failure.hint("run only one command with --to for each state"),
        _ => failure,
    })?;
    Ok(config)
}

/// Creates the directory for one store. A mistyped URL would otherwise begin a second history in silence.
fn bind_to_store(dir: &Path, url: &str) -> Result<(), Failure> {
    let shown = dir.display();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(Failure::io(format!("cannot create {shown}")))?;
    let is_foreign = |entry: std::fs::DirEntry| {
        entry.path().file_stem().is_none_or(|stem| stem != URL_FILE && stem != "lost+found")
    };
    let failure = match durable::read(&dir.join(URL_FILE))? {
        Some(known) if known == url => return Ok(()),
        Some(known) => Failure::new(format!("this state is saved to {known}, not to {url}"))
            .hint(format!("correct the URL, or remove {shown} to change it")),
        None if dir.read_dir()?.flatten().any(is_foreign) => {
            Failure::new(format!("{shown} has other files")).hint("give --node-dir an empty directory")
        }
        None => return Ok(durable::write(&dir.join(URL_FILE), url)?),
    };
    Err(failure.exit(USAGE))
}

fn for_parent(failure: &Failure) -> Error {
    let code = match failure.exit {
        USAGE | CONFIG => Code::Invalid,
        CONFLICT => Code::Conflict,
        _ => Code::Internal,
    };
    Error { hint: failure.hint.clone(), ..Error::new(code, &failure.message) }
}
