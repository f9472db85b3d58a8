//! Command-line arguments of `cairnd`.

mod bucket;

use std::path::PathBuf;

use cairn_client_protocol::input::{self, address};
use cairn_node::config::{Config, split_address};
use cairn_store::name::Name;
use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;

pub(crate) use self::bucket::{EmbeddedArgs, HistoryCommand, RemovalArgs, StoreArgs};
use crate::config_file;
use crate::failure::{Failure, USAGE};
use crate::output::{self, Format};

/// Run a Cairn node, which replicates application checkpoints across a cluster.
#[derive(Debug, Parser)]
#[command(name = "cairnd", version = cairn_node::BUILD, max_term_width = 100, disable_help_subcommand = true)]
pub(crate) struct Args {
    /// Format of output and errors: human-readable, one JSON document, or one JSON object per line.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(crate) output: Format,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show a failover: save a file, kill its owner, and load it on another node.
    ///
    /// Uses a temporary cluster, and compares the loaded file with the original.
    Demo(DemoArgs),
    /// Run a local test cluster until Ctrl-C.
    ///
    /// Prints `ready` when the cluster is up, and describes the cluster in DIR/cluster.json. With --dir, the same
    /// command restarts the cluster. A dead node stays down until you run `cairnd start --config
    /// DIR/NAME/cairnd.toml`.
    ///
    /// The nodes have repair.after set to 10s, and limits.down_after to 2s.
    Dev(DevArgs),
    /// Create or join a cluster, and run this machine's node.
    ///
    /// The first run creates a cluster, or joins one if it has --token or --seed. It records its options in cairnd.toml
    /// in the data directory. Later runs start the same node, and record the options that have changed.
    Up(UpArgs),
    /// Create a new cluster with this node as its first member.
    ///
    /// The cluster is closed to callers without a key, unless listen.insecure is set.
    Init(InitArgs),
    /// Add this node to an existing cluster. Safe to repeat.
    ///
    /// The node joins once the seed has connected back to it. Without --token, the command needs --seed, and uses
    /// CAIRN_KEY, cluster.secret_file or a local key.
    Join(JoinArgs),
    /// Run a node that was set up by `up`, `init` or `join`.
    ///
    /// The node runs until it receives SIGTERM.
    Start(StartArgs),
    /// Check or print a configuration without starting a node.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Create a new cluster from a stopped node after losing a majority of voters.
    ///
    /// The node must be stopped. Its names, versions and digests are written to a backup, which `cairn meta restore`
    /// loads into the new cluster. Copies stay in place and are adopted. Changes that the old cluster committed but
    /// this node never received are lost.
    Recover(RecoverArgs),
    /// Check the data directory of a stopped node without changing it.
    ///
    /// Verifies every block of every copy, the log and the metadata. Exits with 6 if anything is damaged or missing.
    Fsck(FsckArgs),
    /// Write a copy on a stopped node to a file, without a cluster.
    ///
    /// Verifies every block. A directory is written as a tar stream. The node's newest copy may be from a save that was
    /// never committed.
    Export(ExportArgs),
    /// List the crash points that tests can trigger.
    #[cfg(all(feature = "crash-points", debug_assertions))]
    #[command(hide = true)]
    CrashPoints,
    /// Print completions for a shell.
    Completions {
        /// Shell to print completions for.
        shell: Shell,
    },
    /// Write the manual pages to a directory.
    Man {
        /// Output directory.
        #[arg(value_parser = path())]
        dir: PathBuf,
    },
    /// Print this machine's address on the route to a cluster.
    #[command(hide = true)]
    OwnAddress(ClusterArgs),
    /// Run the node of a `cairn` command with --to or --from.
    #[command(hide = true)]
    Embedded(EmbeddedArgs),
    /// Execute the commands of `cairn` that use histories without a node.
    #[command(hide = true)]
    History {
        #[command(subcommand)]
        command: HistoryCommand,
    },
    /// Run the demo's application process.
    #[command(hide = true)]
    DemoApp(AppArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct NodeArgs {
    /// Configuration file, in TOML. Default: /etc/cairn/cairnd.toml, or the file that `cairnd up` has written.
    #[arg(long, value_name = "FILE", value_parser = path())]
    config: Option<PathBuf>,
    /// Set a configuration key, overriding the file and the environment. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
}

impl NodeArgs {
    /// Reads the configuration.
    pub(crate) fn read(&self) -> Result<Config, Failure> {
        let file = self.config.clone().map_or_else(config_file::find, Ok)?;
        Ok(Config::read(&file, &self.set)?)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct UpArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Node name, unique in the cluster. Default: the host name.
    #[arg(long)]
    pub(crate) name: Option<String>,
    /// Address or host name at which other machines reach this one. Default: this machine's address on the route to
    /// the cluster, or for a new cluster on the default route.
    #[arg(long, value_name = "HOST")]
    pub(crate) advertise: Option<String>,
    /// Data directory. Default: ~/.local/state/cairn, or /var/lib/cairn for root.
    #[arg(long, env = "CAIRN_NODE_DIR", hide_env_values = true, value_parser = path())]
    pub(crate) dir: Option<PathBuf>,
    /// Set and record any other configuration key. Can be repeated.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Exit immediately when the parent process PID exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) die_with_parent: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InitArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Keep the copies of a former cluster in the data directory, so that a restored cluster can adopt them.
    #[arg(long)]
    pub(crate) adopt: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RecoverArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show what this node knows and what may be lost, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check the configuration and the files that it names. Exits with 78 if the node cannot use them.
    Check(NodeArgs),
    /// Show every key with its value and origin: a flag, a variable, a line of the file, or the default.
    Print(NodeArgs),
    /// Print a commented example configuration with all defaults.
    Default,
}

#[derive(Debug, clap::Args)]
pub(crate) struct FsckArgs {
    /// Data directory of the node (`node.dir` in its configuration).
    #[arg(long, value_parser = path())]
    pub(crate) dir: Option<PathBuf>,
    /// Configuration file of the node, as an alternative to --dir. Default: the file that `start` would use.
    #[arg(long, value_name = "FILE", conflicts_with = "dir", value_parser = path())]
    pub(crate) config: Option<PathBuf>,
    /// Also check global storage, reading every object. Without URL, use `global.url` from --config or from a
    /// cairnd.toml in the data directory.
    ///
    /// Encrypted backups need that file's `global.key`, or CAIRN_GLOBAL_KEY. For histories, use `cairn global verify`.
    #[arg(long, value_name = "URL", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    pub(crate) global: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ExportArgs {
    /// Name of the segment.
    #[arg(required_unless_present = "object", requires = "dir")]
    pub(crate) name: Option<Name>,
    /// Data directory of the node (`node.dir` in its configuration).
    #[arg(long, value_parser = path())]
    pub(crate) dir: Option<PathBuf>,
    /// Read an object that was copied from global storage, instead of a node's copy. It is verified if FILE still has
    /// the digest in its name.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["name", "dir", "version"], value_parser = path())]
    pub(crate) object: Option<PathBuf>,
    /// Write the stored bytes, even if they are the image of a directory.
    #[arg(long)]
    pub(crate) as_stored: bool,
    /// Version to write. Default: the newest that the node has.
    #[arg(long, value_name = "N")]
    pub(crate) version: Option<u64>,
    /// Write the state as of the last record of a commit log that the warning surplus_records names.
    #[arg(long, conflicts_with_all = ["object", "version"])]
    pub(crate) surplus: bool,
    /// File to create.
    #[arg(long, value_name = "FILE", value_parser = path())]
    pub(crate) out: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Invitation that `cairn node invite` has printed. Not needed with cluster.secret_file, or for an open cluster.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// Addresses of cluster members. One reachable member is enough. Default: those in the invitation.
    #[arg(long, value_name = "HOST[:PORT]", num_args = 1.., value_delimiter = ',', value_parser = address::endpoint)]
    pub(crate) seed: Vec<String>,
    /// Join without checking that the cluster can connect to this node, for example to prepare another machine's disk.
    #[arg(long)]
    pub(crate) assume_reachable: bool,
}

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("way_in").args(["token", "seed"]).required(true).multiple(true))]
pub(crate) struct JoinArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Keep the copies of a former cluster in the data directory. The cluster to join must have been restored from
    /// that cluster.
    #[arg(long)]
    pub(crate) adopt: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StartArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// New address of another node. Needed if the addresses of all nodes have changed at once. Can be repeated.
    ///
    /// The node asks which member listens at that address, and uses it until the member has registered it.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', value_parser = peer)]
    pub(crate) peer: Vec<String>,
    /// Exit immediately when the parent process PID exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) die_with_parent: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DevArgs {
    /// Number of nodes that run applications: n1, n2, …
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=99))]
    pub(crate) nodes: u16,
    /// Number of nodes that only hold copies: s1, s2, …
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=99))]
    pub(crate) storage_nodes: u16,
    /// Directory for the nodes' data, kept after exit. Must be new, empty, or from an earlier `dev` with the same
    /// nodes. Default: a temporary directory that is removed at exit.
    #[arg(long, value_parser = path())]
    pub(crate) dir: Option<PathBuf>,
    /// First port to use; each node takes three consecutive ports. 0 picks free ports. Default: 7420, or the ports of
    /// the cluster that is already in DIR.
    #[arg(long, value_name = "P")]
    pub(crate) base_port: Option<u16>,
    /// Set a configuration key on every node, for this run only. Can be repeated.
    ///
    /// The setting does not apply to a node that you restart with `cairnd start`.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// Exit immediately, with all nodes, when the parent process PID exits.
    #[arg(long, value_name = "PID", hide = true)]
    pub(crate) die_with_parent: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// File to save. Default: the cairnd executable.
    #[arg(value_parser = path())]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct AppArgs {
    #[arg(long)]
    pub(crate) endpoint: String,
    #[arg(long)]
    pub(crate) die_with_parent: u32,
    #[command(subcommand)]
    pub(crate) command: AppCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AppCommand {
    /// Save FILE under NAME.
    Save { name: Name, file: PathBuf },
    /// Claim NAME and load it into FILE.
    Load { name: Name, file: PathBuf },
}

/// Checks the address of a node.
fn peer(text: &str) -> Result<String, &'static str> {
    let peer = address::complete(text);
    split_address(&peer)?;
    Ok(peer)
}

/// Returns the parser of a path that a user types.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().map(input::path::expand)
}

/// Returns a warning for each path of a command line that a shell would have expanded.
fn path_warnings(found: &ArgMatches) -> Vec<String> {
    if let Some((_, found)) = found.subcommand() {
        return path_warnings(found);
    }
    found.ids().filter_map(|id| input::path::warning(found.try_get_one::<PathBuf>(id.as_str()).ok()??)).collect()
}

/// Parses the command line. On `Err`, the help or the error has been printed, and the value is the exit code.
pub(crate) fn parse() -> Result<Args, u8> {
    let parsed = Args::command().try_get_matches().and_then(|found| {
        let args = Args::from_arg_matches(&found)?;
        output::warn(&path_warnings(&found), args.output);
        Ok(args)
    });
    parsed.map_err(|error| {
        let asked = matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion);
        if asked || error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            // If printing fails, there is nowhere to report that.
            let _ = error.print();
            return if asked { 0 } else { USAGE };
        }
        let text = error.render().to_string();
        let words = || std::env::args_os().map(|word| word.to_string_lossy().into_owned());
        if let Some(format) = format_of(words()).filter(|format| *format != Format::Table) {
            let what = text.split("\n\n").next().unwrap_or_default().split_whitespace().collect::<Vec<_>>().join(" ");
            // Drop clap's list of subcommands, which includes the hidden ones.
            let what = what.split(" [subcommands:").next().unwrap_or_default();
            let failure = Failure::new(what.trim_start_matches("error: ")).exit(USAGE).hint("see `cairnd --help`");
            output::error(&failure, format);
            return USAGE;
        }
        let (what, _) = text.split_once("\n\nFor more information").unwrap_or((&text, ""));
        let known = |word: &String| Args::command().find_subcommand(word).is_some_and(|found| !found.is_hide_set());
        let command = words().nth(1).filter(known).map(|word| format!("{word} ")).unwrap_or_default();
        output::note(&format!("{}\nhint: see `cairnd {command}--help`", what.trim_end()));
        USAGE
    })
}

/// Extracts the requested output format from a command line that clap has rejected.
fn format_of(words: impl Iterator<Item = String>) -> Option<Format> {
    let words: Vec<String> = words.take_while(|word| word != "--").collect();
    let next = words.iter().skip(1).map(String::as_str).chain([""]);
    let values = words.iter().zip(next).filter_map(|(word, next)| match word.as_str() {
        "-o" | "--output" => Some(next),
        word => word.strip_prefix("--output=").or_else(|| word.strip_prefix("-o")),
    });
    values.filter_map(|value| Format::from_str(value.trim_start_matches('='), false).ok()).last()
}
