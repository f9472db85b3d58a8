//! The flags that `cairn save` and the agents share.

use cairn_client_files::tree::{Pattern, Selection};
use cairn_store::archive::Policy;
use cairn_store::segment::{Ack, KEEP_DEFAULT, KEEP_MAX, REPLICAS_MAX};
use clap::parser::ValueSource;
use clap::{ArgMatches, ValueEnum};

/// The choice of a directory's entries, shared by `save` and `run`.
#[derive(Clone, Debug, clap::Args)]
pub struct SelectionArgs {
    /// Leave out the entries of a directory that match PATTERN: a name at any depth, such as '*.log', or a path from
    /// the saved directory, such as cache/tmp or /app.pid. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<Pattern>,
    /// Save the targets of symbolic links that are absolute or lead out of the directory, in place of these links.
    #[arg(long)]
    pub dereference: bool,
}

impl From<SelectionArgs> for Selection {
    fn from(args: SelectionArgs) -> Self {
        Self { exclude: args.exclude, dereference: args.dereference }
    }
}

/// Replication and retention options, shared by `save` and `run`.
#[derive(Clone, Debug, clap::Args)]
pub struct CopiesArgs {
    /// Number of other nodes that must hold a durable copy: 0 to 16.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(..=i64::from(REPLICAS_MAX)))]
    pub replicas: u8,
    /// Durable copies to wait for: on all of the other nodes, on more than half of them, on one of them, only on this
    /// node (local), or on this node and in global storage (global).
    ///
    /// If neither --ack nor --replicas is given, one copy is enough while a node is down, a cluster of one or two
    /// nodes makes the copies that it can, and the missing copies are made later.
    #[arg(long, value_enum, default_value = "all")]
    pub ack: AckArg,
    /// Accepted for compatibility. `disk` is the only value and has no effect.
    #[arg(long = "durability", hide = true, value_parser = ["disk"])]
    _durability: Option<String>,
    /// Number of versions to keep from now on: 1 to 1024. Without this option, an existing name keeps as many as
    /// before.
    ///
    /// A lower number applies even if the nodes are full.
    #[arg(long, allow_negative_numbers = true, value_name = "K", default_value_t = KEEP_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=i64::from(KEEP_MAX)))]
    pub keep: u32,
    /// Versions to upload to global storage from now on: always, background (only the newest), every:K, or never.
    ///
    /// With `always`, a save exits with 2 if the cluster has no global storage.
    #[arg(long, value_name = "WHICH")]
    pub archive: Option<Policy>,
    /// Whether `--ack` or `--replicas` was given. If not, fewer copies are accepted.
    #[arg(skip)]
    pub is_typed: bool,
    /// Whether `--keep` was omitted.
    #[arg(skip)]
    pub keep_as_before: bool,
}

impl CopiesArgs {
    /// Records which options were given explicitly.
    pub fn note_source(&mut self, found: &ArgMatches) {
        let is_given = |option| found.value_source(option).is_some_and(|source| source != ValueSource::DefaultValue);
        self.is_typed = ["ack", "replicas"].into_iter().any(is_given);
        self.keep_as_before = !is_given("keep");
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
#[expect(missing_docs, reason = "clap would add them to the help")]
pub enum AckArg {
    All,
    Quorum,
    One,
    Local,
    Global,
}

impl From<AckArg> for Ack {
    fn from(ack: AckArg) -> Self {
        match ack {
            AckArg::All => Self::All,
            AckArg::Quorum => Self::Quorum,
            AckArg::One => Self::One,
            AckArg::Local => Self::Local,
            AckArg::Global => Self::Global,
        }
    }
}
