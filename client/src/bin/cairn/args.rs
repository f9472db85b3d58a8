//! The tree of commands, and its parser. A command's own arguments are beside its handler.
//!
//! `overview` is the text of `cairn --help`, `suggest` corrects mistyped command lines, and `store` finds a bucket.

mod overview;
mod store;
mod suggest;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use cairn_client_bench::BenchCommand;
use cairn_client_guard::args::{GuardArgs, WardArgs};
use cairn_client_guard::slice::Slice;
use cairn_client_host::DatabaseArgs;
use cairn_client_host::args::RunArgs;
use cairn_client_host::managed::args::{AttendArgs, OrderArgs};
#[cfg(feature = "kubernetes")]
use cairn_client_kubernetes::args::KubernetesCommand;
use cairn_client_service::args::{ServiceCommand, SuperviseArgs};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Format, Output};
use cairn_client_terminal::report::Report;
use cairn_client_terminal::values::{path, path_warnings, readings};
use clap::builder::{Resettable, StyledStr};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

use crate::commands::access::args::{AccessCommand, KeyCommand};
use crate::commands::apps::AppsArgs;
use crate::commands::cluster::ClusterCommand;
use crate::commands::embed::EmbedArgs;
use crate::commands::global::args::GlobalCommand;
use crate::commands::nodes::args::NodeCommand;
use crate::commands::orders::args::{MaintenanceArgs, MoveArgs, PlaceArgs, RetainArgs, RollbackArgs};
use crate::commands::ownership::args::{ClaimArgs, ReleaseArgs, RenewArgs};
use crate::commands::recovery::args::MetaCommand;
use crate::commands::save::args::SaveArgs;
use crate::commands::segments::args::{
    FollowArgs, HistoryArgs, LoadArgs, LsArgs, NamesArgs, PinArgs, RmArgs, UnpinArgs, WatchArgs,
};

/// Replicate application checkpoints across nodes and restore them after a failure.
#[derive(Debug, Parser)]
#[command(name = "cairn", version = cairn_client::BUILD, max_term_width = 100, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Warnings about the command line that have not been printed yet.
    #[arg(skip)]
    pub(crate) warnings: Vec<String>,
    /// Whether the command uses a bucket in place of a cluster.
    #[arg(skip)]
    pub(crate) is_standalone: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Save a file or a directory under a name, with copies on other nodes.
    ///
    /// The new version is saved through this machine's node. A machine without a node uploads it.
    Save(Box<SaveArgs>),
    /// Load a version, by default the newest, onto a node, and optionally to a path.
    ///
    /// Loads onto the contacted node, and prints a report. If that node has no space, the command exits with 5
    /// immediately.
    Load(Box<LoadArgs>),
    /// List segments.
    Ls(LsArgs),
    /// Show the details of a segment.
    Show(NamesArgs),
    /// List the versions of a segment.
    History(HistoryArgs),
    /// Remove a segment with all its versions, or one version that is not pinned.
    ///
    /// Removing a segment also removes its pinned versions. The command warns if it removes pinned versions, or
    /// leaves all remaining versions on one node. With JSON output, only the confirmation prompt has these warnings.
    Rm(RmArgs),
    /// Protect a version from retention.
    ///
    /// The name's history in a bucket gets the pin too. With --to, only the history gets it, and an agent can keep
    /// running.
    Pin(PinArgs),
    /// Unpin versions of a segment. Versions that were kept only by their pin are removed.
    ///
    /// Without --version, --label or --at, all versions are unpinned. For a name that was imported from a
    /// bucket, that includes the pins which only the bucket has.
    Unpin(UnpinArgs),
    /// Keep older versions by age, hour, day or number, beside the newest ones.
    ///
    /// The options replace the segment's earlier ones. Versions that only those kept are removed at once.
    Retain(RetainArgs),
    /// Make an older version, or given files, the newest version.
    ///
    /// If `cairn run` holds the lease, it stops its command, saves, and starts it again from those bytes. Without a
    /// lease, the epoch rises. The former newest version of an application gets a safety pin.
    Rollback(RollbackArgs),
    /// Move an application to another node.
    ///
    /// If `cairn run` holds the lease, it stops its command and saves, and the standby on that node starts it. That
    /// standby verifies its files beforehand, which does not count against --timeout. Without a lease, that node loads
    /// and claims the name.
    Move(MoveArgs),
    /// Choose a preferred node for a segment, and nodes that never own it.
    ///
    /// The options replace the segment's earlier ones. A running application stays where it is.
    Place(PlaceArgs),
    /// Keep every other node from taking a segment over, until --end.
    Maintenance(MaintenanceArgs),
    /// Print each committed change to a segment as one line of JSON.
    ///
    /// Changes are printed in order and at least once. Nodes keep the last 65,536 changes. If some changes since
    /// --from are no longer available, the output ends with a line of type "relist". List the segments again, then
    /// continue from the revision in that line.
    Watch(WatchArgs),
    /// Make the contacted node the owner of a segment.
    Claim(ClaimArgs),
    /// Renew the owner's lease before it expires.
    Renew(RenewArgs),
    /// Give up ownership of a segment.
    Release(ReleaseArgs),
    /// Print the spool of the node on this machine.
    ///
    /// A file that is written there can be saved with --move, without a copy. Exits with 2 if the contacted node is
    /// on another machine.
    Spool,
    /// Run a command under the failover agent, which saves its state for another node.
    ///
    /// The agent claims the name under a lease, loads the newest version to PATH, and runs the command. It saves PATH
    /// at each interval if it changed, on SIGUSR1, and after the command exits. Other signals are forwarded to the
    /// command. The command is stopped before another node can claim the name, and when the agent dies.
    Run(Box<RunArgs>),
    /// Install a program, a container or a unit as a service that survives its machine.
    Service {
        #[command(subcommand)]
        command: ServiceCommand,
    },
    /// List the applications: where each runs, whether it is saved, and its standbys.
    ///
    /// Also shows the alarms and warnings of each application.
    Apps(AppsArgs),
    /// Keep the newest version on the contacted node, and print each new version.
    ///
    /// If that node does not reply for about 12 s and other endpoints are given, follows on the first of them that
    /// replies.
    Follow(FollowArgs),
    /// Supervise a command on behalf of an agent.
    #[command(hide = true)]
    Guard(GuardArgs),
    /// Execute the command of a guard.
    #[command(hide = true)]
    Ward(WardArgs),
    /// Run containers or a unit as the command of a guard.
    #[command(hide = true)]
    Supervise(SuperviseArgs),
    /// Print the files and the images of a Compose project for its agent.
    #[command(hide = true)]
    Outline { dir: PathBuf },
    /// Write the mapped pages of files through an agent's mount.
    #[command(hide = true)]
    Flush,
    /// Serve one request on cairn-mount.socket.
    #[command(hide = true)]
    MountService,
    /// Remove the mount that a killed agent has left, after fencing its slice.
    #[command(hide = true)]
    Unmount {
        /// The agent's --state.
        state: PathBuf,
        #[command(flatten)]
        slice: Option<Slice>,
    },
    /// Run the failover agent under a cluster manager, which decides when it owns the name.
    #[command(hide = true)]
    Attend(Box<AttendArgs>),
    /// Send an order to `cairn attend`.
    #[command(hide = true)]
    Order(OrderArgs),
    /// Write a snapshot of an SQLite database.
    #[command(hide = true)]
    Database(DatabaseArgs),
    /// Run a node with a bucket for the Python package.
    #[command(hide = true)]
    Embed(Box<EmbedArgs>),
    /// Run the commands that the Python package sends.
    #[command(hide = true)]
    Serve {
        /// Version of the protocol that the package speaks.
        #[arg(long = "protocol", value_name = "N", value_parser = ["1"])]
        _protocol: String,
        /// Serve from a new process, if standard output is the socket with this inode.
        #[arg(long, value_name = "INODE")]
        detach: Option<u64>,
    },
    /// Run a part of the Helm chart's pod.
    #[cfg(feature = "kubernetes")]
    #[command(hide = true)]
    Kubernetes {
        #[command(subcommand)]
        command: KubernetesCommand,
    },
    /// Show, invite, drain and remove nodes.
    Node {
        #[command(subcommand)]
        command: NodeCommand,
    },
    /// Show the state of the cluster, or recover it after losing most nodes.
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Create, list, renew and remove the keys of clients.
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
    /// Close an open cluster, or replace the cluster's key.
    Access {
        #[command(subcommand)]
        command: AccessCommand,
    },
    /// Inspect global storage, create its key, or restore from it.
    Global {
        #[command(subcommand)]
        command: GlobalCommand,
    },
    /// Back up the cluster's metadata to a file, or restore it into a new cluster.
    Meta {
        #[command(subcommand)]
        command: MetaCommand,
    },
    /// Benchmark the cluster against the machine's limits and other programs.
    ///
    /// Uses the cluster given by --endpoint or CAIRN_ENDPOINTS, or else starts a temporary one. `shaped`, `many`,
    /// `repair` and `lead` always start their own. A temporary cluster is closed unless --open is given, and
    /// CAIRN_KEY is ignored for it.
    Bench {
        #[command(subcommand)]
        command: BenchCommand,
    },
    /// Print completions for a shell.
    Completions {
        /// Shell to print completions for.
        shell: Shell,
    },
    /// Write the manual pages to a directory.
    Man {
        /// Directory to write the pages to.
        #[arg(value_parser = path())]
        dir: PathBuf,
    },
}

/// Parses the command line. For help or a usage error, prints it and returns the exit code.
pub(crate) fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Args, ExitCode> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    if words.get(1).is_some_and(|word| word == "help") {
        words.remove(1);
        words.push("--help".into());
    }
    let mut parser = command();
    let parsed = parser.try_get_matches_from_mut(&words).and_then(|found| {
        let args = args_of(&found)?;
        for reading in readings(&parser, &found) {
            Output::new(args.globals.output).note(format_args!("note: {reading}"));
        }
        Ok(args)
    });
    parsed.map_err(|mut error| {
        // The usage line that clap generates shows options set by environment variables as required.
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage_of(&words)));
        suggest::improve(&mut error, &words);
        let asked = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
        let format = format_of(&words);
        if asked {
            // A failure to print the help cannot be reported.
            let _ = error.print();
            return ExitCode::SUCCESS;
        }
        if format == Format::Table {
            // clap would pass the escape codes in an argument on to a terminal.
            Output::new(format).note(error.render().to_string().trim_end());
            return ExitCode::from(2);
        }
        let report = Report::usage(&error);
        Output::new(format).report(&report);
        ExitCode::from(report.exit)
    })
}

/// Parses a command line with the result of [`command`], and prints nothing.
pub(crate) fn try_parse(parser: &mut clap::Command, words: &[OsString]) -> Result<Args, clap::Error> {
    args_of(&parser.try_get_matches_from_mut(words)?)
}

fn args_of(found: &clap::ArgMatches) -> Result<Args, clap::Error> {
    let mut args = Args { warnings: path_warnings(found), ..Args::from_arg_matches(found)? };
    if let Some(warnings) = store::warnings(found) {
        args.is_standalone = true;
        args.warnings.extend(warnings);
    }
    match (&mut args.command, found.subcommand()) {
        (Command::Save(save), Some((_, found))) => {
            save.forget_foreign_epoch(found);
            save.copies.note_source(found);
        }
        (Command::Run(run), Some((_, found))) => run.note_source(found),
        (Command::Attend(attend), Some((_, found))) => attend.copies.note_source(found),
        (Command::Service { command: ServiceCommand::Add(add) }, Some((_, found))) => {
            add.note_source(found.subcommand_matches("add").unwrap_or(found));
        }
        _ => {}
    }
    Ok(args)
}

/// Returns the definition of all commands. An empty `CAIRN_EPOCH` counts as unset.
pub(crate) fn command() -> clap::Command {
    let all = overview::apply(Args::command());
    if std::env::var_os("CAIRN_EPOCH").is_none_or(|epoch| !epoch.is_empty()) {
        return all;
    }
    all.mut_subcommand("save", |save| save.mut_arg("epoch", |epoch| epoch.env(Resettable::Reset)))
}

/// Returns the usage line of the subcommand named in `words`.
fn usage_of(words: &[OsString]) -> StyledStr {
    subcommand_of(words).render_usage()
}

/// Returns the definition of the innermost subcommand named in `words`.
fn subcommand_of(words: &[OsString]) -> clap::Command {
    let mut all = Args::command();
    all.build();
    words.iter().skip(1).fold(&all, |command, word| command.find_subcommand(word).unwrap_or(command)).clone()
}

/// Finds the output format in a command line that failed to parse.
fn format_of(words: &[OsString]) -> Format {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let mut found = Format::Table;
    for (index, word) in words.iter().enumerate() {
        let value = match word.as_ref() {
            "--" => break,
            "-o" | "--output" => words.get(index + 1).map(AsRef::as_ref),
            word => word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o")),
        };
        let value = value.map(|v| v.strip_prefix('=').unwrap_or(v));
        if let Some(format) = value.and_then(|v| <Format as ValueEnum>::from_str(v, false).ok()) {
            found = format;
        }
    }
    found
}

#[cfg(test)]
mod tests;
