//! Arguments of `cairn key`, `cairn access` and `cairn node invite`.

use std::time::Duration;

use cairn_client_protocol::input::duration;
use cairn_store::access::{KeyName, Right};
use cairn_store::name::Name;
use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};

#[derive(Debug, Subcommand)]
pub(crate) enum KeyCommand {
    /// Create a key and print it. The cluster stores only its public part.
    ///
    /// Redirect the output to a file, and set CAIRN_KEY to that file wherever the key is used. In a CI job,
    /// CAIRN_KEY can hold the output itself.
    New(KeyNewArgs),
    /// List the keys and open invitations.
    Ls,
    /// Replace a key by a new one with the same rights, and print it.
    Renew(KeyRenewArgs),
    /// Remove a key or an invitation. Its running saves are refused too.
    Rm(KeyRmArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum AccessCommand {
    /// Show whether the cluster is closed, and who still connects without a key.
    Status,
    /// Refuse callers without a key from now on. This cannot be undone.
    ///
    /// Every node must be up. The command asks for confirmation only if a caller may be locked out. Without a
    /// terminal, it then needs --yes.
    Close(CloseArgs),
    /// Give the cluster a new key, for example after a node's disk was lost.
    ///
    /// Existing key files keep working, but trust the old key until they are renewed.
    Rotate,
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeyNewArgs {
    /// Name of the key.
    pub(crate) name: KeyName,
    /// Limit the key to this name and the names below it. Can be repeated. Default: all names.
    #[arg(long, value_name = "NAME", value_parser = scope)]
    pub(crate) on: Vec<Name>,
    /// Rights, separated by commas.
    #[arg(long, value_name = "RIGHT", value_delimiter = ',', value_parser = right(), default_value = "watch,load,save,claim")]
    pub(crate) may: Vec<Right>,
    /// Lifetime, such as 90d. Default: the key never expires.
    #[arg(long = "for", value_name = "TIME", value_parser = lifetime)]
    pub(crate) span: Option<Duration>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeyRenewArgs {
    /// Name of the key.
    pub(crate) name: KeyName,
    /// Lifetime of the new key. Default: that of the old one.
    #[arg(long = "for", value_name = "TIME", value_parser = lifetime)]
    pub(crate) span: Option<Duration>,
    /// Time for which the old key stays valid, so that the new one can be distributed.
    ///
    /// No key that the new one replaces stays valid for longer.
    #[arg(long, value_name = "TIME", value_parser = duration::parse, default_value = "0s")]
    pub(crate) grace: Duration,
}

#[derive(Debug, clap::Args)]
pub(crate) struct KeyRmArgs {
    /// Name of the key.
    pub(crate) name: KeyName,
}

#[derive(Debug, clap::Args)]
pub(crate) struct CloseArgs {
    /// Close the cluster even if a caller without a key was seen in the last hour.
    #[arg(long)]
    pub(crate) yes: bool,
}

#[derive(Debug, clap::Args)]
pub(crate) struct InviteArgs {
    /// Time within which the node must join.
    #[arg(long = "for", value_name = "TIME", value_parser = lifetime, default_value = "1h")]
    pub(crate) span: Duration,
}

fn right() -> impl TypedValueParser<Value = Right> {
    let named = |word: String| Right::ALL.into_iter().find(|right| right.as_str() == word).ok_or("unknown right");
    PossibleValuesParser::new(Right::ALL.map(Right::as_str)).try_map(named)
}

/// Parses a name. A trailing slash changes nothing, because a name always covers those below it.
fn scope(text: &str) -> Result<Name, String> {
    text.strip_suffix('/').unwrap_or(text).parse().map_err(|error| format!("{error}"))
}

fn lifetime(text: &str) -> Result<Duration, String> {
    duration::within(text, Duration::from_secs(1)..=Duration::MAX)
}
