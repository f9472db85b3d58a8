//! The flags that name a bucket.

use std::path::{Path, PathBuf, absolute};
use std::process::Command;
use std::time::Duration;

use cairn_client_files::sibling;
use cairn_client_protocol::api::history::TakeOptions;
use cairn_client_protocol::input::bucket::{self, NO_KEY};
use cairn_client_protocol::input::text::bare;
use cairn_client_protocol::input::{self, duration, size};
use cairn_client_protocol::key::{GLOBAL_KEY_VARIABLE, global_key_file};
use cairn_client_terminal::programs::find_cairnd;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::values::path;
use cairn_store::segment::Kind;
use cairn_store::steering::RetentionChange;

/// Lowest value of `--upload-rate`, in bytes per second. Below it, the renewals of a lease would not fit.
const UPLOAD_RATE_MIN: u64 = 8 << 10;

/// The flags of `cairn run` and `cairn save` for a bucket, and for the versions to keep.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ToArgs {
    /// Save to a bucket or an existing directory, without a cluster: s3://BUCKET/PREFIX, gs://…, az://… or a path
    /// with a slash.
    ///
    /// CAIRN_GLOBAL_KEY names the key file that encrypts the data. It is required unless --unencrypted is given.
    #[arg(long, value_name = "URL", value_parser = store_url, conflicts_with_all = ["replicas", "ack", "archive"])]
    pub to: Option<String>,
    /// With --to: do not encrypt the data.
    #[arg(long, requires = "to")]
    unencrypted: bool,
    /// With --to: exit with 3 if the name has no version yet, as after a mistake in the URL.
    #[arg(long, requires = "to")]
    pub must_exist: bool,
    /// With --to: continue the history of a cluster that is gone.
    #[arg(long, requires = "to")]
    take_over: bool,
    /// Keep each version that is at most this much older than the newest. Default: as before, or 24h in a new bucket.
    #[arg(long, value_name = "TIME", value_parser = duration::parse)]
    pub(super) retain_within: Option<Duration>,
    /// Also keep the last version of N days. Default: as before, or 7 in a new bucket.
    #[arg(long, value_name = "N")]
    pub(super) retain_daily: Option<u32>,
    /// With --to: upload at most this number of bytes per second, such as 200KiB. Default: no limit.
    #[arg(long, requires = "to", value_name = "SIZE", value_parser = upload_rate)]
    pub(super) upload_rate: Option<u64>,
    /// With --to: directory for the local copies. Default: a hidden one beside --state, or a temporary one for a save.
    #[arg(long, requires = "to", value_name = "DIR", value_parser = path())]
    pub node_dir: Option<PathBuf>,
}

impl ToArgs {
    /// Returns the flags of a command that needs an existing history.
    pub fn for_existing() -> Self {
        Self { must_exist: true, ..Self::default() }
    }

    /// Returns the store, or `None` without `--to`.
    pub fn store(&self) -> Option<Store> {
        Some(Store { url: self.to.clone()?, unencrypted: self.unencrypted })
    }

    /// Returns the values of `--retain-within` and `--retain-daily`.
    pub fn retention(&self) -> RetentionChange {
        RetentionChange { within: self.retain_within, daily: self.retain_daily }
    }

    /// Returns that change for a name in a cluster. With `--to`, it applies to the bucket instead.
    pub fn retention_in_cluster(&self) -> RetentionChange {
        if self.to.is_some() { RetentionChange::default() } else { self.retention() }
    }

    /// Returns the data directory of an agent's node.
    pub fn node_dir_of(&self, state: &Path) -> PathBuf {
        self.node_dir.clone().unwrap_or_else(|| sibling(state, ".", ".cairn-node"))
    }

    /// Returns the options for a state of this kind. The node's versions are only copies, so the history replaces them.
    pub fn take_options(&self, kind: Kind) -> TakeOptions {
        TakeOptions {
            create: (!self.must_exist).then_some(kind),
            replace: true,
            force: self.take_over,
            ..TakeOptions::default()
        }
    }
}

/// A bucket or a directory with histories. Only `cairnd` has the code to access it.
#[derive(Clone, Debug)]
pub struct Store {
    /// A result of [`store_url`].
    pub url: String,
    /// Whether to use no key.
    pub unencrypted: bool,
}

impl Store {
    /// Returns a subcommand of `cairnd` for this store.
    pub fn command(&self, words: &[&str]) -> Result<Command, Report> {
        let mut command = Command::new(find_cairnd("install both programs")?.as_ref());
        command.args(words).arg(format!("--url={}", self.url)).args(self.unencrypted.then_some("--unencrypted"));
        // The command may run again after a load has replaced the working directory.
        command.envs(Self::key_file().map(|file| (GLOBAL_KEY_VARIABLE, file)));
        Ok(command)
    }

    /// Returns the absolute path of the key file, unless the variable has the text of one.
    pub fn key_file() -> Option<PathBuf> {
        absolute(global_key_file()?).ok()
    }

    /// Returns the warnings about the URL, which the user has `typed`, and about the key.
    pub fn warnings(&self, typed: &str) -> Vec<String> {
        let mut warnings = bucket::warnings(&self.url);
        let folder = self.url.strip_prefix("file://").or((!self.url.contains("://")).then_some(typed));
        warnings.extend(folder.and_then(|folder| input::path::warning(&input::path::expand(folder.into()))));
        let is_off = std::env::var_os(GLOBAL_KEY_VARIABLE).is_some_and(|key| key == NO_KEY);
        if is_off && !self.unencrypted && Self::key_file().is_none() {
            warnings.push(format!(
                "{GLOBAL_KEY_VARIABLE} is \"{NO_KEY}\", so the data is not encrypted; set it to a key file, or pass --unencrypted"
            ));
        }
        warnings
    }
}

fn upload_rate(text: &str) -> Result<u64, String> {
    match size::rate(text)? {
        ..UPLOAD_RATE_MIN => Err(format!("expected at least {}KiB per second", UPLOAD_RATE_MIN >> 10)),
        rate => Ok(rate),
    }
}

/// Parses a URL, or makes a path absolute. A single word is refused, because it may be meant as a node or a bucket.
pub fn store_url(text: &str) -> Result<String, String> {
    match text {
        // Docker's `--env-file` passes quotes on. A directory records its URL, so spaces stay.
        _ if text.contains("://") => Ok(if bare(text) == text.trim() { text } else { bare(text) }.into()),
        _ if ["s3:", "gs:", "az:"].iter().any(|scheme| text.starts_with(scheme)) && !Path::new(text).exists() => {
            Err("a URL has two slashes after its colon, as in s3://BUCKET/PREFIX".into())
        }
        _ if text.contains('/') => {
            let path = absolute(input::path::expand(text.into())).map_err(|error| error.to_string())?;
            let path = path.canonicalize().unwrap_or(path);
            path.into_os_string().into_string().map_err(|_| "the absolute path is not UTF-8".into())
        }
        _ => Err("expected a URL such as s3://BUCKET/PREFIX, or a path such as ./backup".into()),
    }
}
