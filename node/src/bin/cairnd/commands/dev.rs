//! `cairnd dev`: runs a local test cluster until Ctrl-C.

use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;

use cairn_store::node::Role;
use tempfile::TempDir;

use crate::args::DevArgs;
use crate::commands::local_cluster::{BasePort, Cluster, ClusterLayout, Spec};
use crate::failure::Failure;
use crate::output::Format;
use crate::process::parent;
use crate::process::signals::Signals;
use crate::{output, small_runtime};

/// Default of `cairn save --replicas`.
const REPLICAS: usize = 2;

pub(crate) fn run(args: DevArgs, format: Format) -> Result<u8, Failure> {
    if let Some(expected) = args.die_with_parent {
        parent::die_with(expected)?;
    }
    let runtime = small_runtime()?;
    // Install the handlers first, so that a signal cannot skip the clean-up.
    let signals = runtime.block_on(async { Signals::listen() })?;
    let (dir, temporary) = match args.dir {
        Some(dir) => (dir, None),
        None => {
            let made = temporary_dir()?;
            (made.path().to_path_buf(), Some(made))
        }
    };
    let base = match args.base_port {
        None => BasePort::Default,
        Some(0) => BasePort::Free,
        Some(port) => BasePort::At(port),
    };
    let (executors, storage) = (args.nodes, args.storage_nodes);
    let mut plan =
        ClusterLayout::make(&Spec { dir: &dir, executors, storage, base, capacity: None, set: &args.set })?;
    plan.check_ports()?;
    plan.write()?;
    let ended = runtime.block_on(run_until_signal(plan, signals, format));
    // The order matters: remove the directory only after all writers have stopped.
    drop(runtime);
    drop(temporary);
    ended
}

pub(crate) fn temporary_dir() -> Result<TempDir, Failure> {
    let made = tempfile::Builder::new().prefix("cairnd-").permissions(PermissionsExt::from_mode(0o750)).tempdir();
    let failed = Failure::io("cannot create a temporary directory");
    made.map_err(|error| failed(error).hint("set TMPDIR to a writable directory"))
}

async fn run_until_signal(plan: ClusterLayout, mut signals: Signals, format: Format) -> Result<u8, Failure> {
    let mut cluster = Cluster::new(plan)?;
    let ended = tokio::select! {
        ended = serve(&mut cluster, format) => ended,
        // A signal is the normal way to stop `dev`.
        _ = signals.next() => Ok(0),
    };
    cluster.stop().await;
    // Clear the pids in `cluster.json`, because the system may reuse them.
    if cluster.was_ready()
        && let Err(failure) = cluster.record().write(&cluster.plan.dir)
    {
        output::note(&failure.message);
    }
    ended
}

async fn serve(cluster: &mut Cluster, format: Format) -> Result<u8, Failure> {
    cluster.start().await?;
    cluster.finish_upgrade().await;
    let dir: PathBuf = cluster.plan.dir.clone();
    let record = cluster.record();
    record.write(&dir)?;
    match format {
        Format::Table => {
            output::line(&record.table());
            output::line(&next_commands(cluster));
        }
        Format::Json | Format::Jsonl => output::line(&record.json()?),
    }
    output::line("ready");
    loop {
        let (name, exit) = cluster.next_exit().await;
        let what_next = match cluster.is_removed(&name) {
            true => "it was removed from the cluster and will not start again".to_owned(),
            false => {
                let config = dir.join(name.as_str()).join("cairnd.toml");
                format!("restart it with `cairnd start --config {}`", config.display())
            }
        };
        output::note(&format!("{exit} ({what_next})"));
        if let Err(failure) = cluster.record().write(&dir) {
            output::note(&format!("{}; the other nodes keep running", failure.message));
        }
    }
}

/// Returns example commands that work with this number of nodes.
fn next_commands(cluster: &Cluster) -> String {
    let nodes: Vec<_> = cluster.plan.nodes.iter().filter(|node| cluster.was_member(node)).collect();
    let others = nodes.len().saturating_sub(1);
    let executors: Vec<_> = nodes.iter().filter(|node| node.role == Role::Executor).collect();
    let first = executors.first().map_or("", |node| node.rpc.as_str());
    let replicas = if others < REPLICAS { format!(" --replicas {others}") } else { String::new() };
    let load = match executors.as_slice() {
        [first, second, _, ..] => {
            let pid = cluster.pid(first).unwrap_or_default();
            let claim = "cairn load greetings/hello --claim --out hello.md --endpoint";
            format!("kill -9 {pid}\n  {claim} {}", second.rpc)
        }
        // Killing one of two executors could lose the quorum, so the example kills none.
        [_, second] => format!("cairn load greetings/hello --out hello.md --endpoint {}", second.rpc),
        _ => "cairn load greetings/hello --out hello.md".into(),
    };
    format!(
        "\nCommands to try out in another terminal:\n  \
         export CAIRN_ENDPOINTS={first}\n  \
         cairn save greetings/hello README.md{replicas}\n  \
         cairn show greetings/hello\n  \
         {load}\n\
         Ctrl-C stops the cluster.\n"
    )
}
