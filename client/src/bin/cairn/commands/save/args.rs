//! Arguments of `cairn save`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use cairn_client_host::bucket::ToArgs;
use cairn_client_protocol::request_id;
use cairn_client_terminal::save_args::{CopiesArgs, SelectionArgs};
use cairn_client_terminal::values::{epoch, path, version};
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use clap::parser::ValueSource;
use clap::{ArgMatches, ValueEnum};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// Name to save under.
    pub(crate) name: Name,
    /// File or directory to save, or - for standard input, which must not be empty. Sockets and set-user-id bits are
    /// not saved.
    #[arg(value_name = "FILE|DIR|-", value_parser = path())]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) bucket: ToArgs,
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
    ///
    /// The result is not marked as a repetition.
    #[arg(long, value_name = "ID", value_parser = request_id::id_of)]
    pub(crate) request_id: Option<RequestId>,
    /// Label the version, and the segment until K= removes it there. Can be repeated.
    #[arg(long = "label", value_name = "K=V", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Pin the version, so that retention never removes it.
    #[arg(long)]
    pub(crate) pin: bool,
    /// Move FILE into the node's storage instead of copying it. Not for directories.
    ///
    /// If the command is killed, FILE may remain as a read-only hard link to the node's copy: save it again, or
    /// replace it with a copy, before writing to it.
    #[arg(long = "move", conflicts_with = "to")]
    pub(crate) take: bool,
    /// Send the bytes to the contacted node over the network. By default, only a machine without a node does that.
    #[arg(long)]
    pub(crate) upload: bool,
    /// Make the contacted node the owner first, unless another node holds a lease.
    ///
    /// A CI job then keeps saving while the previous owner is down. The node stays the owner even if the save fails.
    /// Needs the rights `watch` and `claim`.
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

pub(crate) fn parse_label(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.into(), value.into())),
        _ => Err("expected KEY=VALUE with a non-empty KEY"),
    }
}
