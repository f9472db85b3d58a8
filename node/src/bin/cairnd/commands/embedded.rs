//! `cairnd embedded`: a closed cluster of one node, as the child of a `cairn` command.
//!
//! It prints one line of JSON before it starts: `null`, or the error in its settings.

mod binding;

use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node::config::Config;
use cairn_node::env::ObjectError;
use cairn_node::global::history::HistoryHost;
use cairn_node::history::HistoryRole;
use cairn_node_history::History;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::archive::key::MARK;
use cairn_store::disk::Disk;
use serde_json::json;

use crate::args::EmbeddedArgs;
use crate::commands::{init, start};
use crate::data_dir::{Folder, identity, local_keys};
use crate::failure::{CONFIG, CONFLICT, Failure, NOT_FOUND, USAGE};
use crate::{output, small_runtime};
use binding::Binding;

/// Time-out of the check for `--must-exist`.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest time without an entry in the log. The renewals of a default lease come earlier, and spare an idle disk these writes.
const TICK: Duration = Duration::from_secs(30);
/// Intervals of the periodic tasks. No other member waits for them.
const WORK_INTERVAL: Duration = Duration::from_secs(1);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
/// The agent reports the node's troubles, and its own `--every` and `--upload-rate` pace the uploads. A single node needs few heartbeats.
/// The reserve is only that of its log, because the node also leaves the program's.
const SETTINGS: &str = r#"
node = { name = "local", dir = "." }
listen.unix = ""
log.level = "error"
raft = { heartbeat = "1s", election_min = "2s", election_max = "3s", snapshot_every = 2000 }
limits = { down_after = "30s", reserve = "4MiB" }
global = { layout = "history", every = "1ms", rate = "1TiB" }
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
    let url = store.url();
    let binding = Binding::read(dir, &url)?;
    match store.check_directory() {
        // The store may be a directory on a file system that is not mounted.
        Err(missing) if binding.is_same() => {
            // The start matters more than a failure here.
            let _ = Disk::unchecked(dir).mark_outage();
            if !args.offline {
                return Err(missing.hint("mount its file system, or use `cairn run --start-offline`"));
            }
        }
        checked => checked?,
    }
    let (host, secrets) = store.open_unmounted()?;
    let flags =
        [args.set.clone(), vec![format!("global.url={url}"), format!("global.key={}", store.key()?)]].concat();
    // The variables of this machine's own node must not apply.
    let mut config = Config::parse(SETTINGS, &dir.join("cairnd.toml"), &flags, [])?;
    config.limits.is_embedded = true;
    config.limits.tick = TICK;
    config.limits.work = WORK_INTERVAL;
    config.limits.upkeep = UPKEEP_INTERVAL;
    // No other member can lag behind, and each start reads the whole log.
    config.raft.log_kept = 0;
    let embedded = |lease| match Duration::from_millis(lease) {
        lease if args.mirrored => HistoryRole::Mirrored { lease },
        lease => HistoryRole::Embedded { lease, is_fenced: args.fenced },
    };
    config.history.iter_mut().for_each(|history| history.role = args.lease_ms.map_or(HistoryRole::Reader, embedded));
    let address = host.objects.address();
    if args.must_exist && !binding.is_same() && !binding.has_copies() {
        small_runtime()?.block_on(check_exists(args, host, secrets))?;
    }
    binding.bind(&address, args.must_exist).map_err(hint_if_locked)?;
    if identity(dir)?.is_none() {
        init::found(&config, None)?;
    }
    Folder::open(dir, &config.file).map_err(hint_if_locked)?;
    let directory = dir.metadata().map_err(Failure::io(format!("cannot read {}", dir.display())))?;
    let directory_id = u128::from(directory.dev()) << u64::BITS | u128::from(directory.ino());
    config.history.iter_mut().for_each(|history| history.directory_id = directory_id);
    Ok(config)
}

fn hint_if_locked(failure: Failure) -> Failure {
    match failure.exit {
        CONFLICT => failure.hint("run only one command with --to for each state"),
        _ => failure,
    }
}

/// Refuses a mistyped URL before the node has written its mark there, or has bound its directory to it.
/// The take reports all other faults, and retries them.
async fn check_exists(args: &EmbeddedArgs, host: Arc<HistoryHost>, secrets: Secrets) -> Result<(), Failure> {
    let is_missing = async {
        match (host.objects.size(MARK).await, &args.name) {
            (Ok(_), Some(name)) => {
                let head = History::new(host.clone(), secrets, name).head().await;
                head.is_ok_and(|found| found.is_none())
            }
            (mark, _) => matches!(mark, Err(ObjectError::Missing)),
        }
    };
    if tokio::time::timeout(CHECK_TIMEOUT, is_missing).await != Ok(true) {
        return Ok(());
    }
    let what = args.name.as_ref().map_or_else(|| "history".into(), |name| format!("version of {name}"));
    Err(Failure::new(format!("{} has no {what}", host.objects.address()))
        .exit(NOT_FOUND)
        .hint("check the URL and the name"))
}

fn for_parent(failure: &Failure) -> Error {
    let code = match failure.exit {
        USAGE | CONFIG => Code::Invalid,
        NOT_FOUND => Code::NotFound,
        CONFLICT => Code::Conflict,
        _ => Code::Internal,
    };
    Error { hint: failure.hint.clone(), ..Error::new(code, &failure.message) }
}
