//! Command-line arguments.
//!
//! - `agent`: `run` and `follow`; `attend`: the agent under a cluster manager;
//! - `ownership`: claims and leases; `save`: saves and their replication options;
//! - `segment`: loads, lists, removals and pins; `steer`: rules, moves and rollbacks;
//! - `global`: global storage; `member`: nodes; `recovery`: metadata backups and restores;
//! - `access`: keys and invitations;
//! - `suggest`: suggestions for mistyped command lines.

mod access;
mod agent;
mod attend;
mod global;
mod member;
mod ownership;
mod recovery;
mod save;
mod segment;
mod steer;
mod suggest;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use cairn_client::connection::dial::Client;
use cairn_client::protocol::key;
use cairn_store::segment::{Epoch, Version};
use clap::builder::{Resettable, StyledStr};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

use crate::bench::BenchCommand;
use crate::output::{Format, Output};
use crate::report::Report;
use crate::run::DatabaseArgs;

pub(crate) use access::{AccessCommand, CloseArgs, InviteArgs, KeyCommand, KeyNewArgs, KeyRenewArgs, KeyRmArgs};
pub(crate) use agent::{FollowArgs, GuardArgs, RunArgs, WardArgs};
pub(crate) use attend::{AttendArgs, OrderArg, OrderArgs};
pub(crate) use global::{AdoptArgs, GlobalCommand, StoredArgs};
pub(crate) use member::{DrainArgs, NodeCheckArgs, NodeCommand, NodeLsArgs, NodeNameArgs, NodeRemoveArgs};
pub(crate) use ownership::{ClaimArgs, ReleaseArgs, RenewArgs};
pub(crate) use recovery::{BackupArgs, InspectArgs, MetaCommand, RecoverArgs, RecoveryArgs, RestoreArgs};
pub(crate) use save::{CopiesArgs, SaveArgs, SelectionArgs};
pub(crate) use segment::{
    FromArg, HistoryArgs, LoadArgs, LsArgs, NamesArgs, PinArgs, RmArgs, UnpinArgs, WatchArgs, WhichArgs,
};
pub(crate) use steer::{MaintenanceArgs, MoveArgs, PlaceArgs, RetainArgs, RollbackArgs};

/// Default of `--timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

const ENDPOINT_DEFAULT: &str = "127.0.0.1:7420";
const ENDPOINTS_VARIABLE: &str = "CAIRN_ENDPOINTS";

/// Replicate application checkpoints across nodes and restore them after a failure.
#[derive(Debug, Parser)]
#[command(name = "cairn", version = cairn_client::BUILD, max_term_width = 100, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Output format: a table, one JSON document, or one JSON object per line.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(crate) output: Format,
    /// Nodes to send requests to, tried in order: HOST:PORT or unix:PATH, separated by commas. Without this
    /// flag and its variable, the key file in CAIRN_KEY supplies them. [env:
    /// CAIRN_ENDPOINTS=] [default: 127.0.0.1:7420]
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR", value_parser = endpoint)]
    endpoint: Vec<String>,
    /// How long to keep retrying. For save and load, the longest time without progress. For watch, follow and run,
    /// the longest time that the cluster may be unreachable, not how long they run.
    /// [default: 30s; none for watch, follow, run and node drain]
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Option<Duration>,
}

impl Globals {
    /// Returns a client that uses [`Self::timeout`].
    pub(crate) fn client(&self) -> Client {
        Client::new(self.endpoints(), self.timeout())
    }

    /// Returns `--timeout`, or the default that most commands use.
    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Returns the endpoints to use.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.named_endpoints().unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()])
    }

    /// Returns the endpoints given with `--endpoint`.
    pub(crate) fn flagged_endpoints(&self) -> Option<Vec<String>> {
        Some(self.endpoint.clone()).filter(|flagged| !flagged.is_empty())
    }

    /// Returns the endpoints from `--endpoint`, or else from `CAIRN_ENDPOINTS`, or else from the file that
    /// `CAIRN_KEY` names. An empty variable counts as unset.
    pub(crate) fn named_endpoints(&self) -> Option<Vec<String>> {
        if let Some(flagged) = self.flagged_endpoints() {
            return Some(flagged);
        }
        let variable = std::env::var(ENDPOINTS_VARIABLE).unwrap_or_default();
        let named: Vec<String> = variable.split(',').filter_map(|word| endpoint(word).ok()).collect();
        Some(named).filter(|named| !named.is_empty()).or_else(key::named_endpoints)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Save a file or a directory under a name, with copies on other nodes.
    Save(Box<SaveArgs>),
    /// Load a version, by default the newest, onto a node, and optionally to a path.
    Load(Box<LoadArgs>),
    /// List segments.
    Ls(LsArgs),
    /// Show the details of a segment.
    Show(NamesArgs),
    /// List the versions of a segment.
    History(HistoryArgs),
    /// Remove a segment with all its versions, or one version that is not pinned.
    Rm(RmArgs),
    /// Protect a version from retention.
    Pin(PinArgs),
    /// Unpin versions of a segment. Versions that were kept only by their pin are removed.
    Unpin(UnpinArgs),
    /// Keep older versions by age, hour, day or number, beside the newest ones.
    ///
    /// The options replace the segment's earlier ones, and apply from its next save.
    Retain(RetainArgs),
    /// Make the bytes of an older version the newest, under a new version number.
    ///
    /// If `cairn run` holds the lease, it stops its command, saves, and starts it again from those bytes. Without a
    /// lease, the epoch rises.
    Rollback(RollbackArgs),
    /// Move an application to another node.
    ///
    /// If `cairn run` holds the lease, it stops its command and saves, and the standby on that node starts it. Without
    /// a lease, that node loads and claims the name.
    Move(MoveArgs),
    /// Choose a preferred node for a segment, and nodes that never own it.
    ///
    /// The options replace the segment's earlier ones. A running application stays where it is.
    Place(PlaceArgs),
    /// Keep every other node from taking a segment over, until --end.
    Maintenance(MaintenanceArgs),
    /// Print each committed change to a segment as one line of JSON.
    ///
    /// Changes are printed in order and at least once. If some changes since --from are no longer available, the
    /// output ends with a line of type "relist". List the segments again, then continue from the revision in that
    /// line.
    Watch(WatchArgs),
    /// Make the contacted node the owner of a segment.
    Claim(ClaimArgs),
    /// Renew the owner's lease before it expires.
    Renew(RenewArgs),
    /// Give up ownership of a segment.
    Release(ReleaseArgs),
    /// Print the spool of the node on this machine.
    ///
    /// A file that is written there can be saved with --move, without a copy.
    Spool,
    /// Run a command under the failover agent, which saves its state for another node.
    ///
    /// The agent claims the name under a lease, loads the newest version to PATH, and runs the command. It saves PATH
    /// at each interval if it changed, on SIGUSR1, and after the command exits. Other signals are forwarded to the
    /// command. The command is stopped before another node can claim the name, and when the agent dies.
    Run(Box<RunArgs>),
    /// Keep the newest version on the contacted node, and print each new version.
    ///
    /// If that node becomes unreachable and other endpoints are given, follows on the first of them that replies.
    Follow(FollowArgs),
    /// Supervise a command on behalf of an agent.
    #[command(hide = true)]
    Guard(GuardArgs),
    /// Execute the command of a guard.
    #[command(hide = true)]
    Ward(WardArgs),
    /// Run the failover agent under a cluster manager, which decides when it owns the name.
    #[command(hide = true)]
    Attend(Box<AttendArgs>),
    /// Send an order to `cairn attend`.
    #[command(hide = true)]
    Order(OrderArgs),
    /// Write a snapshot of an SQLite database.
    #[command(hide = true)]
    Database(DatabaseArgs),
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
    /// Inspect global storage, or restore a cluster from it.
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
    /// `repair` and `lead` always start their own.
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
        dir: PathBuf,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Show a summary of the cluster.
    Status,
    /// Show which nodes the contacted node can reach. Needs no quorum.
    Peers,
    /// Exit with 0 if the cluster is healthy; otherwise print the reasons and exit with 1.
    Health,
    /// List running and planned repairs, and explain those that are stuck.
    Repairs,
    /// Show which version of cairnd each node runs, or finish an upgrade.
    ///
    /// The cluster enables the features of a new release once every node runs it: a day after the last restart, or
    /// immediately with --now. After that, no node can be downgraded.
    Upgrade(UpgradeArgs),
    /// Create a new cluster from a stopped node's metadata, after losing most voters.
    ///
    /// Runs `cairnd recover`. The node must be stopped, and becomes the first node of the new cluster. Use --dry-run
    /// on every surviving node first, and recover on the one with the newest metadata.
    Recover(RecoverArgs),
    /// Show which copies a restored cluster is still missing, or end the recovery.
    ///
    /// Nothing is deleted or repaired until --end, because nodes with the missing copies may still join.
    Recovery(RecoveryArgs),
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    /// Finish the upgrade now.
    #[arg(long)]
    pub(crate) now: bool,
}

/// Parses a time-out, which must not be zero.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(Duration::ZERO) => Err("the time-out must be longer than 0s".into()),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

fn endpoint(text: &str) -> Result<String, &'static str> {
    match text.trim() {
        "" => Err("expected HOST:PORT or unix:PATH; omit --endpoint to use CAIRN_ENDPOINTS or the default"),
        named => Ok(named.to_owned()),
    }
}

fn version(text: &str) -> Result<Version, std::num::ParseIntError> {
    text.parse().map(Version)
}

fn epoch(text: &str) -> Result<Epoch, std::num::ParseIntError> {
    text.parse().map(Epoch)
}

/// Parses the command line. For help or a usage error, prints it and returns the exit code.
pub(crate) fn parse(words: impl IntoIterator<Item = OsString>) -> Result<Args, ExitCode> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    if words.get(1).is_some_and(|word| word == "help") {
        words.remove(1);
        words.push("--help".into());
    }
    let parsed = command().try_get_matches_from(&words).and_then(|found| {
        let mut args = Args::from_arg_matches(&found)?;
        match (&mut args.command, found.subcommand()) {
            (Command::Save(save), Some((_, found))) => {
                save.forget_foreign_epoch(found);
                save.copies.note_source(found);
            }
            (Command::Run(run), Some((_, found))) => run.copies.note_source(found),
            (Command::Attend(attend), Some((_, found))) => attend.copies.note_source(found),
            _ => {}
        }
        Ok(args)
    });
    parsed.map_err(|mut error| {
        // The usage line that clap generates shows options set by environment variables as required.
        error.insert(ContextKind::Usage, ContextValue::StyledStr(usage_of(&words)));
        suggest::improve(&mut error, &words);
        let asked = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
        let format = format_of(&words);
        if asked || format == Format::Table {
            // A failure to print the error cannot be reported.
            let _ = error.print();
            return ExitCode::from(if asked { 0 } else { 2 });
        }
        let report = Report::usage(&error);
        Output::new(format).report(&report);
        ExitCode::from(report.exit)
    })
}

/// Returns the definition of all commands. An empty `CAIRN_EPOCH` counts as unset.
fn command() -> clap::Command {
    let all = Args::command();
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
