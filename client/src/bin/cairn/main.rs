//! `cairn`, the command-line client.
//!
//! - `args`: the tree of commands, and its parser; `commands`: the commands, by subject;
//! - `serve`: runs the commands of the Python package.
//!
//! The crates `host`, `service`, `bench` and `kubernetes` have `cairn run`, `cairn service`, `cairn bench` and the
//! programs of the Helm chart.

mod args;
mod commands;
mod serve;

use std::process::ExitCode;
use std::time::Duration;

use cairn_client_files::annex::TemporaryAnnex;
#[cfg(feature = "kubernetes")]
use cairn_client_kubernetes::args::KubernetesCommand;
use cairn_client_protocol::api::Outcome;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::interruptions::Interruptions;
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::waiting::Waiting;
use clap::CommandFactory;

use crate::args::{Args, Command};
use crate::commands::access::args::{AccessCommand, KeyCommand};
use crate::commands::cluster::{ClusterCommand, UpgradeArgs};
use crate::commands::global::args::GlobalCommand;
use crate::commands::nodes::args::NodeCommand;
use crate::commands::nodes::drain;
use crate::commands::ownership::{claim, release, renew};
use crate::commands::recovery::args::{MetaCommand, RecoveryArgs};
use crate::commands::recovery::{meta, recover};
use crate::commands::save::node::NodeCache;
use crate::commands::save::spool;
use crate::commands::segments::{follow, in_bucket, load, ls, pin, rm, show, watch};
use crate::commands::{
    access, apps, bucket, cluster, completions, embed, global, man, nodes, orders, recovery, save,
};

/// Time that blocking tasks get to clean up after an interruption.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);

fn main() -> ExitCode {
    let args = match args::parse(std::env::args_os()) {
        Ok(args) => args,
        Err(code) => return code,
    };
    let args = match args.command {
        // These helper processes must run without the async runtime.
        Command::Guard(guard) => return cairn_client_guard::process::run(guard),
        Command::Ward(ward) => return cairn_client_guard::ward::run(ward),
        Command::Flush => return cairn_client_mount::flusher::run(),
        Command::MountService => {
            log();
            return cairn_client_mount::serve();
        }
        Command::Database(database) => return cairn_client_host::take_snapshot(&database),
        Command::Serve { detach, .. } => {
            log();
            return serve::run(detach, &args.globals).into();
        }
        #[cfg(feature = "kubernetes")]
        Command::Kubernetes { command: KubernetesCommand::Guard(guard) } => {
            return cairn_client_kubernetes::agent::guard(&args.globals, guard);
        }
        command => Args { command, ..args },
    };
    if args.globals.call {
        log();
        return serve::single::run(args).into();
    }
    let output = Output::new(args.globals.output).standalone(args.is_standalone);
    let done = match tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build() {
        Ok(runtime) => {
            log();
            let done = runtime.block_on(run_until_signal(args, &output));
            runtime.shutdown_timeout(CLEANUP_TIMEOUT);
            done
        }
        Err(error) => Err(Report::io("cannot start the async runtime")(error)),
    };
    output.exit_code(done).into()
}

/// Sets up logging to stderr. By default only Cairn's own warnings are logged; `CAIRN_LOG` overrides that.
fn log() {
    use tracing_subscriber::EnvFilter;
    let filter = EnvFilter::try_from_env("CAIRN_LOG").unwrap_or_else(|_| EnvFilter::new("off,cairn=warn"));
    // Do not panic if the terminal has been closed.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    let layer = quiet.with_writer(cairn_client_terminal::streams::stderr).with_ansi(false).without_time();
    layer.with_target(false).with_env_filter(filter).init();
}

/// Runs the command until it finishes or a signal arrives. A signal drops the command's future, which removes its
/// temporary files. `bench`, the agents and the CSI driver have more to clean up, and handle signals themselves.
async fn run_until_signal(args: Args, output: &Output) -> Result<u8, Report> {
    let is_read_only = matches!(
        args.command,
        Command::Ls(_)
            | Command::Apps(_)
            | Command::Show(_)
            | Command::History(_)
            | Command::Spool
            | Command::Watch(_)
            | Command::Follow(_)
            | Command::Node { command: NodeCommand::Ls(_) | NodeCommand::Show(_) | NodeCommand::Check(_) }
            | Command::Key { command: KeyCommand::Ls }
            | Command::Access { command: AccessCommand::Status }
            | Command::Global { command: GlobalCommand::Status | GlobalCommand::Backup(_) }
            | Command::Meta { command: MetaCommand::Backup(_) | MetaCommand::Inspect(_) }
            | Command::Cluster {
                command: ClusterCommand::Status
                    | ClusterCommand::Peers
                    | ClusterCommand::Health
                    | ClusterCommand::Repairs
                    | ClusterCommand::Upgrade(UpgradeArgs { now: false })
                    | ClusterCommand::Recovery(RecoveryArgs { end: false, .. })
            }
    );
    let handles_signals = match args.command {
        Command::Bench { .. } | Command::Run(_) | Command::Attend(_) | Command::Supervise(_) | Command::Embed(_) => {
            true
        }
        #[cfg(feature = "kubernetes")]
        Command::Kubernetes { command: KubernetesCommand::Driver(_) | KubernetesCommand::Volume(_) } => true,
        _ => false,
    };
    // These commands have no default time-out.
    let waits_indefinitely = match &args.command {
        Command::Watch(_) | Command::Follow(_) => true,
        Command::Node { command: NodeCommand::Drain(args) } => !args.detach && !args.dry_run,
        _ => false,
    };
    let timeout = args.globals.timeout.or_else(|| (!waits_indefinitely).then_some(args.globals.timeout()));
    let waiting = Waiting::default();
    let client = waiting.on(args.globals.client());
    let node = NodeCache::default();
    // Register the handlers before the work starts: a signal that arrives while tokio registers them would be lost.
    let signals = if handles_signals { None } else { Interruptions::listen() };
    let done = tokio::select! {
        // If the command finishes as a signal arrives, prefer its result, which is more precise.
        biased;
        done = dispatch(args, client, &node, output, &waiting) => done,
        never = waiting.report(timeout, output) => never,
        report = Interruptions::next(signals) => Err(if is_read_only { report.without_effect() } else { report }),
    };
    // A read-only command has changed nothing, even if its reply was lost.
    done.map_err(|report| if is_read_only { Report { outcome: Outcome::None, ..report } } else { report })
}

/// Runs a command, and prints the warnings about its command line. A program may parse stderr as one error, so with
/// JSON output a command that ends by itself warns only after its success.
async fn dispatch(
    mut args: Args,
    client: Client,
    node: &NodeCache,
    output: &Output,
    waiting: &Waiting,
) -> Result<u8, Report> {
    let warnings = std::mem::take(&mut args.warnings);
    let warn = || warnings.iter().for_each(|warning| output.warn(warning));
    let is_resident =
        matches!(args.command, Command::Run(_) | Command::Attend(_) | Command::Follow(_) | Command::Embed(_));
    let is_deferred = !output.has_notes() && !is_resident;
    if !is_deferred {
        warn();
    }
    let code = run_command(args, client, node, output, waiting).await?;
    if is_deferred && code == 0 {
        warn();
    }
    Ok(code)
}

async fn run_command(
    args: Args,
    client: Client,
    node: &NodeCache,
    output: &Output,
    waiting: &Waiting,
) -> Result<u8, Report> {
    let Args { globals, command, .. } = args;
    match command {
        Command::Save(args) => match args.bucket.store() {
            Some(store) => Box::pin(bucket::save(&globals, &store, *args, output)).await,
            None => save::run(&client, node, *args, output).await,
        },
        Command::Load(args) => {
            let _annex = args.out.as_deref().filter(|_| !args.names.is_set()).and_then(TemporaryAnnex::create);
            match args.store() {
                Some(store) => Box::pin(bucket::load(&globals, &store, *args, output)).await,
                None => load::run(&client, *args, &[].into(), output).await,
            }
        }
        Command::Ls(args) => ls::run(&client, args, output).await,
        Command::Show(args) => show::show(&client, args, output).await,
        Command::History(args) => match args.store() {
            Some(store) => bucket::history(&globals, &store, &args).await,
            None => show::history(&client, args, output).await,
        },
        Command::Rm(args) => match args.bucket.store() {
            Some(store) => Box::pin(in_bucket::rm(&store, args, globals.timeout(), output)).await,
            None => rm::run(&client, args, output).await,
        },
        Command::Pin(args) => match args.bucket.store() {
            Some(store) => Box::pin(in_bucket::pin(&store, args, globals.timeout(), output)).await,
            None => pin::pin(&client, args, output).await,
        },
        Command::Unpin(args) => match args.bucket.store() {
            Some(store) => Box::pin(in_bucket::unpin(&store, args, globals.timeout(), output)).await,
            None => pin::unpin(&client, args, output).await,
        },
        Command::Retain(args) => orders::retain(&client, args, output).await,
        Command::Rollback(args) if args.files.is_some() => {
            Box::pin(orders::files::run(&client, &globals, args, output)).await
        }
        Command::Rollback(args) => match args.store() {
            Some(store) => Box::pin(bucket::rollback(&globals, &store, args, output)).await,
            None => orders::rollback(&client, args, output).await,
        },
        Command::Move(args) => orders::move_to(&client, args, output).await,
        Command::Place(args) => orders::place(&client, args, output).await,
        Command::Maintenance(args) => orders::maintenance(&client, args, output).await,
        Command::Watch(args) => watch::run(&client, &globals, args, output).await,
        Command::Spool => spool::run(&client, output).await,
        Command::Claim(args) => claim::run(&client, args, output).await,
        Command::Renew(args) => renew::run(&client, args, output).await,
        Command::Release(args) => release::run(&client, args, output).await,
        Command::Run(args) => cairn_client_service::run_agent(&globals, *args).await,
        Command::Service { command } => cairn_client_service::run(&globals, command, output).await,
        Command::Supervise(args) => Box::pin(cairn_client_service::supervise(args, output)).await,
        Command::Outline { dir } => Box::pin(cairn_client_service::print_outline(&dir, output)).await,
        Command::Embed(args) => Box::pin(embed::run(&globals, *args, output)).await,
        Command::Apps(args) => apps::run(&client, args, output).await,
        Command::Attend(args) => cairn_client_host::attend(&globals, *args).await,
        Command::Order(args) => cairn_client_host::order(&globals, args, output).await,
        Command::Follow(args) => follow::run(&client, &globals, args, output, waiting).await,
        Command::Unmount { state, slice } => cairn_client_host::unmount(&state, slice).await,
        // Handled in `main`.
        Command::Guard(_) | Command::Ward(_) | Command::Flush | Command::MountService => Ok(0),
        Command::Database(_) | Command::Serve { .. } => Ok(0),
        Command::Node { command: NodeCommand::Ls(args) } => nodes::ls(&client, args, output).await,
        Command::Node { command: NodeCommand::Show(args) } => nodes::show(&client, args, output).await,
        Command::Node { command: NodeCommand::Invite(args) } => access::invite(&client, args, output).await,
        Command::Node { command: NodeCommand::Drain(args) } => drain::drain(&client, &globals, args, output).await,
        Command::Node { command: NodeCommand::Undrain(args) } => drain::undrain(&client, args, output).await,
        Command::Node { command: NodeCommand::Remove(args) } => nodes::remove(&client, args, output).await,
        Command::Node { command: NodeCommand::Check(args) } => nodes::check(&client, args, output).await,
        Command::Cluster { command: ClusterCommand::Status } => cluster::status(&client, output).await,
        Command::Cluster { command: ClusterCommand::Peers } => cluster::peers(&client, output).await,
        Command::Cluster { command: ClusterCommand::Health } => cluster::health(&client, output).await,
        Command::Cluster { command: ClusterCommand::Repairs } => cluster::repairs(&client, output).await,
        Command::Cluster { command: ClusterCommand::Upgrade(args) } => cluster::upgrade(&client, args, output).await,
        Command::Cluster { command: ClusterCommand::Recover(args) } => recover::run(&globals, &args),
        Command::Cluster { command: ClusterCommand::Recovery(args) } => recovery::run(&client, args, output).await,
        Command::Key { command } => access::key(&client, command, output).await,
        Command::Access { command } => access::access(&client, command, output).await,
        Command::Global { command: GlobalCommand::Status } => global::status(&client, output).await,
        Command::Global { command: GlobalCommand::Backup(args) } => global::backup(&client, args, output).await,
        Command::Global { command: GlobalCommand::Adopt(args) } => global::adopt(&client, args, output).await,
        Command::Global { command: GlobalCommand::Key { rotate } } => bucket::key(&globals, rotate).await,
        Command::Global { command: GlobalCommand::Verify(args) } => bucket::verify(&globals, args).await,
        Command::Meta { command: MetaCommand::Backup(args) } => meta::backup(&client, args, output).await,
        Command::Meta { command: MetaCommand::Inspect(args) } => meta::inspect(&args, output).await,
        Command::Meta { command: MetaCommand::Restore(args) } => meta::restore(&client, args, output).await,
        Command::Bench { command } => cairn_client_bench::run(&globals, command, output).await,
        #[cfg(feature = "kubernetes")]
        Command::Kubernetes { command } => cairn_client_kubernetes::run(&globals, command).await,
        Command::Completions { shell } => completions::run(&Args::command(), shell, output),
        Command::Man { dir } => man::run(Args::command(), &dir),
    }
}
