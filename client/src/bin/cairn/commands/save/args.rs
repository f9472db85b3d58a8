//! Arguments of `cairn save`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cairn_client::files::tree::{Pattern, Selection};
use cairn_client::protocol::request_id;
use cairn_store::archive::Policy;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Ack, Epoch, KEEP_DEFAULT, KEEP_MAX, REPLICAS_MAX, Version};
use clap::parser::ValueSource;
use clap::{ArgMatches, ValueEnum};

use crate::values::{epoch, path, version};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// Name to save under.
    pub(crate) name: Name,
    /// File or directory to save, or - for standard input, which must not be empty. Sockets and set-user-id bits are
    /// not saved.
    #[arg(value_name = "FILE|DIR|-", value_parser = path())]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) copies: CopiesArgs,
    #[command(flatten)]
    pub(crate) selection: SelectionArgs,
    /// Compare with the newest version of NAME instead of with the previous version, and send its holders only the
    /// changes. A base that does not exist is ignored.
    #[arg(long, value_name = "NAME")]
    pub(crate) base: Option<Name>,
    /// With --base: compare with version V.
    #[arg(long, allow_negative_numbers = true, value_name = "V", requires = "base", value_parser = version)]
    pub(crate) base_version: Option<Version>,
    /// Save only if V is the newest version. 0 means that the name must be new.
    #[arg(long, allow_negative_numbers = true, value_name = "V", value_parser = version)]
    pub(crate) if_version: Option<Version>,
    /// Save only if E is the current epoch. Required while a lease is held. CAIRN_EPOCH is ignored if CAIRN_NAME is set
    /// to another name.
    #[arg(long, allow_negative_numbers = true, value_name = "E", env = "CAIRN_EPOCH", hide_env_values = true, value_parser = epoch)]
    pub(crate) epoch: Option<Epoch>,
    /// Request id: a UUID or a text of at most 255 bytes. A retry with the same id returns the same result.
    #[arg(long, value_name = "ID", value_parser = request_id::id_of)]
    pub(crate) request_id: Option<RequestId>,
    /// Label the version, and the segment until K= removes it there. Can be repeated.
    #[arg(long = "label", value_name = "K=V", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Pin the version, so that retention never removes it.
    #[arg(long)]
    pub(crate) pin: bool,
    /// Move FILE into the node's storage instead of copying it. Not for directories. If the command is killed, FILE may
    /// remain as a read-only hard link to the node's copy: save it again, or replace it with a copy, before writing to it.
    #[arg(long = "move")]
    pub(crate) take: bool,
    /// Send the bytes to the contacted node over the network. By default, only a machine without a node does that.
    #[arg(long)]
    pub(crate) upload: bool,
    /// Make the contacted node the owner first, unless another node holds a lease. A CI job then keeps saving while the
    /// previous owner is down.
    #[arg(long)]
    pub(crate) claim: bool,
    /// Save an empty standard input as an empty version.
    #[arg(long)]
    pub(crate) allow_empty: bool,
    /// Promise to remove FILE after the save, so that it can become the node's copy. Only in `cairn serve`.
    #[arg(long, hide = true, conflicts_with = "take")]
    pub(crate) draft: bool,
    /// Save standard input only if it has this size.
    #[arg(long, hide = true, value_name = "BYTES")]
    pub(crate) input_size: Option<u64>,
    /// Save nothing and ignore FILE. Fail if the state of the name rules the save out, and otherwise print the spool.
    #[arg(long, hide = true, value_enum, value_name = "CONTENT")]
    pub(crate) check: Option<CheckArg>,
}

/// The content of the save that is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum CheckArg {
    File,
    Any,
}

/// The choice of a directory's entries, shared by `save` and `run`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SelectionArgs {
    /// Leave out the entries of a directory that match PATTERN: a name at any depth, such as '*.log', or a path from
    /// the saved directory, such as cache/tmp or /app.pid. Can be repeated.
    #[arg(long, value_name = "PATTERN")]
    exclude: Vec<Pattern>,
    /// Save the targets of symbolic links that are absolute or lead out of the directory, in place of these links.
    #[arg(long)]
    pub(crate) dereference: bool,
}

impl From<SelectionArgs> for Selection {
    fn from(args: SelectionArgs) -> Self {
        Self { exclude: args.exclude, dereference: args.dereference }
    }
}

/// Replication and retention options, shared by `save` and `run`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CopiesArgs {
    /// Number of other nodes that must hold a durable copy.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(..=i64::from(REPLICAS_MAX)))]
    pub(crate) replicas: u8,
    /// Durable copies to wait for: on all of the other nodes, on more than half of them, on one of them, only on this
    /// node (local), or on this node and in global storage (global). If neither --ack nor --replicas is given, one
    /// copy is enough while a node is down, a cluster of one or two nodes makes the copies that it can, and the missing
    /// copies are made later.
    #[arg(long, value_enum, default_value = "all")]
    pub(crate) ack: AckArg,
    /// Accepted for compatibility. `disk` is the only value and has no effect.
    #[arg(long = "durability", hide = true, value_parser = ["disk"])]
    _durability: Option<String>,
    /// Number of versions to keep from now on. Without this option, an existing name keeps as many as before.
    #[arg(long, allow_negative_numbers = true, value_name = "K", default_value_t = KEEP_DEFAULT, value_parser = clap::value_parser!(u32).range(1..=i64::from(KEEP_MAX)))]
    pub(crate) keep: u32,
    /// Versions to upload to global storage from now on: always, background (only the newest), every:K, or never.
    #[arg(long, value_name = "WHICH")]
    pub(crate) archive: Option<Policy>,
    /// Whether `--ack` or `--replicas` was given. If not, fewer copies are accepted.
    #[arg(skip)]
    pub(crate) is_typed: bool,
    /// Whether `--keep` was omitted.
    #[arg(skip)]
    pub(crate) keep_as_before: bool,
}

impl CopiesArgs {
    /// Records which options were given explicitly.
    pub(crate) fn note_source(&mut self, found: &ArgMatches) {
        let is_given = |option| found.value_source(option).is_some_and(|source| source != ValueSource::DefaultValue);
        self.is_typed = ["ack", "replicas"].into_iter().any(is_given);
        self.keep_as_before = !is_given("keep");
    }
}

impl SaveArgs {
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        self.labels.iter().cloned().collect()
    }

    /// Ignores `CAIRN_EPOCH` if an agent set it for another name.
    pub(crate) fn forget_foreign_epoch(&mut self, found: &ArgMatches) {
        if found.value_source("epoch") == Some(ValueSource::EnvVariable)
            && std::env::var("CAIRN_NAME").is_ok_and(|name| name != self.name.as_str())
        {
            self.epoch = None;
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum AckArg {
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

pub(crate) fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("expected KEY=VALUE with a non-empty KEY"),
    }
}
