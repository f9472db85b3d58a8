//! Node configuration. In order of precedence, a value comes from a flag, a `CAIRN_…` variable, the TOML file, or the
//! default.
//!
//! - `keys`: all keys and their defaults;
//! - `values`: the unparsed values and their origins;
//! - `address`: listen addresses and advertised addresses;
//! - `history`: the keys and the rules of the histories in global storage;
//! - `file_system`: the file system of `node.dir`;
//! - `file`: the paths in the file; `store`: the URL and the variables of global storage.

mod address;
mod file;
mod file_system;
mod history;
mod keys;
mod store;
#[cfg(test)]
mod tests;
mod values;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::input::{credentials, duration, size};
use cairn_store::level::Level;
use cairn_store::node::{NodeName, Profile, Role, WITNESS_ZONE};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

pub use address::{is_loopback, split as split_address};
pub use history::{HistoryConfig, read_secrets};
pub use keys::{ConfigKey, KEYS};
pub use values::{Origin, Value, Values};

use crate::env::Objects;
use crate::env::real::StoredObjects;
pub use crate::env::real::read_text;
use crate::node::{RaftTimes, Settings};
use crate::support::limits::Limits;

/// The contents of `deploy/config.example.toml`: every key with its default and a description.
pub const EXAMPLE: &str = include_str!("../config.example.toml");

/// Reserved node name. On the command line, it stands for global storage.
const GLOBAL: &str = "global";
/// Maximum length of a Unix socket's path, in bytes.
const SOCKET_PATH_MAX: usize = 107;

/// The validated configuration of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// Path of the configuration file.
    pub file: PathBuf,
    /// `node.name`.
    pub name: NodeName,
    /// `node.role`.
    pub role: Role,
    /// `node.zone`.
    pub zone: String,
    /// `node.dir`, absolute.
    pub dir: PathBuf,
    /// `node.capacity`, in bytes. `None` means the size of the file system.
    pub capacity: Option<u64>,
    /// `listen.*`.
    pub listen: Listen,
    /// `cluster.secret_file`, resolved against the configuration file.
    pub secret_file: Option<PathBuf>,
    /// `log.*`.
    pub log: Log,
    /// `raft.*`.
    pub raft: RaftTimes,
    /// `limits.*`.
    pub limits: Limits,
    /// `global.url`. `None` if the node has no global storage.
    pub global: Option<String>,
    /// The settings of the histories. `None` if the node writes none.
    pub history: Option<HistoryConfig>,
    /// Text and origin of every value.
    pub values: Values,
    /// Warnings about settings that are valid but questionable.
    pub warnings: Vec<String>,
}

/// A node's listen addresses and advertised addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listen {
    /// `HOST:PORT` of the service.
    pub rpc: String,
    /// `HOST:PORT` of the data plane.
    pub data: String,
    /// `HOST:PORT` of health and metrics over HTTP.
    pub http: String,
    /// Path of the service's Unix socket. `None` if it is disabled.
    pub unix: Option<PathBuf>,
    /// Advertised `HOST:PORT` of the service, the data plane and HTTP, in that order.
    pub advertised: [String; 3],
    /// Whether a new cluster is open, and whether an open cluster may listen beyond loopback.
    pub insecure: bool,
}

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Log {
    /// A level, or filter directives such as `info,cairn_node=debug`.
    pub level: String,
    /// Output format.
    pub format: LogFormat,
    /// Whether the audit log is written.
    pub audit: bool,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// An invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ConfigError {
    /// The problem and its location.
    pub message: String,
    /// How to fix the problem.
    pub hint: String,
}

impl ConfigError {
    fn new(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self { message: message.into(), hint: hint.into() }
    }
}

impl Config {
    /// Reads `file` and overrides it with the environment variables and `flags` (`key=value`).
    ///
    /// # Errors
    /// The file cannot be read, or a key is unknown, is missing or has an invalid value.
    pub fn read(file: &Path, flags: &[String]) -> Result<Self, ConfigError> {
        let text = read_text(file).map_err(|error| {
            let hint = "pass a TOML file to --config; `cairnd config default` shows every key";
            ConfigError::new(format!("cannot read the configuration {}: {}", file.display(), Cause(&error)), hint)
        })?;
        Self::parse(&text, file, flags, credentials::current())
    }

    /// Returns a warning if global storage is likely to be unusable on this machine. Accesses a `file://` directory,
    /// so it can block on an unreachable file server.
    pub fn tier_warning(&self) -> Option<String> {
        let warning = self.global.as_deref().and_then(StoredObjects::warning);
        warning.map(|why| format!("global.url: {why}"))
    }

    /// Returns a warning if `node.dir` is on an in-memory file system.
    pub fn dir_warning(&self) -> Option<String> {
        let file_system = file_system::in_memory(&self.dir)?;
        let dir = self.dir.display();
        Some(format!("node.dir: {dir} is in memory ({file_system}): a reboot will lose the node and its copies"))
    }

    /// Checks that a node of an open cluster may listen on its addresses, and returns warnings about them.
    ///
    /// # Errors
    /// An address is not loopback, and `listen.insecure` is not set.
    pub fn allow_open(&self) -> Result<Vec<String>, ConfigError> {
        address::allow_open(&self.values, self.listen.insecure)
    }

    /// Returns the error for a `node.role` that differs from the role that the node joined with.
    pub fn wrong_role(&self, joined: Role) -> ConfigError {
        let what =
            format!("the node in {} joined as {joined}, and cannot change to {}", self.dir.display(), self.role);
        let hint = format!(
            "set node.role to \"{joined}\"; or drain and remove the node, and join with an empty data directory"
        );
        self.values.wrong("node.role", &what, &hint)
    }

    /// Parses a configuration like [`Config::read`], from the given text and variables.
    ///
    /// # Errors
    /// A key is unknown, is missing or has an invalid value.
    pub fn parse(
        text: &str,
        file: &Path,
        flags: &[String],
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let mut warnings = Vec::new();
        let variables = Vec::from_iter(variables);
        let mut values = Values::gather(text, file, flags, variables.clone(), &mut warnings)?;
        let name: NodeName = values.parse("node.name", str::parse)?;
        if name.as_str() == GLOBAL {
            let hint = "choose another name: this one is reserved for global storage";
            return Err(values.wrong("node.name", &format!("invalid value \"{GLOBAL}\""), hint));
        }
        let dir = node_dir(file, values.text("node.dir")?)?;
        warnings.extend(file::path_warnings(&values, file, &dir)?);
        let is_witness = values.text("node.role")? == "witness";
        let zone = match values.text("node.zone")? {
            _ if is_witness => WITNESS_ZONE.to_owned(),
            "" => name.to_string(),
            zone => zone.to_owned(),
        };
        let capacity = match values.text("node.capacity")? {
            _ if is_witness => Some(0),
            "" => None,
            _ => Some(values.parse("node.capacity", size::parse)?),
        };
        let listen = address::listen(&values, socket(&values, &dir, &mut warnings)?)?;
        let secret_file = Some(values.text("cluster.secret_file")?).filter(|path| !path.is_empty());
        let secret_file = secret_file.map(|path| file.parent().unwrap_or(Path::new("")).join(path));
        let log = log(&values)?;
        let (raft, limits) = (raft(&values)?, limits(&values)?);
        warnings.extend(clamped_counts(&values).chain(ambiguous_spans(&values)));
        if limits.down_after < raft.heartbeat * 2 {
            let hint = "raise it: otherwise a healthy node is marked down between two heartbeats";
            return Err(values.wrong("limits.down_after", "is less than twice raft.heartbeat", hint));
        }
        let role = values.parse("node.role", role)?;
        let global = store::url(&values, variables, &mut warnings)?;
        let history = HistoryConfig::take(&mut values, file, global.is_some() && limits.layout.has_histories())?;
        warnings.extend(history.as_ref().and_then(HistoryConfig::warning));
        let file = file.to_path_buf();
        Ok(Self {
            file,
            name,
            role,
            zone,
            dir,
            capacity,
            listen,
            secret_file,
            log,
            raft,
            limits,
            global,
            history,
            values,
            warnings,
        })
    }

    /// Returns the profile that the node registers with the cluster.
    ///
    /// # Errors
    /// The size of the file system cannot be determined.
    pub fn profile(&self) -> io::Result<Profile> {
        let [rpc, data, http] = self.listen.advertised.clone();
        let capacity = match self.capacity {
            Some(capacity) => capacity,
            None => file_system::file_system_bytes(&self.dir)?,
        };
        Ok(Profile { name: self.name.clone(), role: self.role, zone: self.zone.clone(), rpc, data, http, capacity })
    }

    /// Opens the object store at [`Config::global`] with the credentials in the environment.
    ///
    /// # Errors
    /// The store rejects the value of a variable.
    pub fn objects(&self) -> Result<Option<Arc<dyn Objects>>, ConfigError> {
        let Some(url) = &self.global else { return Ok(None) };
        let opened = StoredObjects::open(url, credentials::current()).map_err(|why| {
            let hint = "check the variables AWS_…, AZURE_… and GOOGLE_…, and the same after CAIRN_";
            ConfigError::new(format!("cannot open global storage: {why}"), hint)
        });
        let opened = opened?;
        // Without histories, each background upload paces itself, and the others are unlimited.
        if self.history.is_some() {
            opened.limit_rate(self.limits.archive_rate);
        }
        Ok(Some(Arc::new(opened)))
    }

    /// Returns the settings for starting the node, without those that need its object store.
    ///
    /// # Errors
    /// See [`Config::profile`].
    pub fn settings(&self) -> io::Result<Settings> {
        let unix = self.listen.unix.iter().map(|path| format!("unix:{}", path.display()));
        Ok(Settings {
            supports: Level::NEWEST,
            profile: self.profile()?,
            rpc: std::iter::once(self.listen.rpc.clone()).chain(unix).collect(),
            data: self.listen.data.clone(),
            http: Some(self.listen.http.clone()),
            limits: self.limits,
            raft: self.raft,
            history: None,
        })
    }
}

/// Resolves `dir` relative to the configuration file. Removes `.` components, because the path appears in messages.
fn node_dir(file: &Path, dir: &str) -> Result<PathBuf, ConfigError> {
    let dir = file.parent().unwrap_or(Path::new("")).join(dir);
    let absolute = std::path::absolute(&dir)
        .map_err(|error| ConfigError::new(format!("node.dir {}: {error}", dir.display()), "use an absolute path"))?;
    Ok(absolute.components().collect())
}

fn socket(values: &Values, dir: &Path, warnings: &mut Vec<String>) -> Result<Option<PathBuf>, ConfigError> {
    let value = values.get("listen.unix")?;
    let path = match (&value.origin, value.text.as_str()) {
        (Origin::Default, _) => dir.join("cairnd.sock"),
        (_, "") => return Ok(None),
        (_, path) => dir.join(path),
    };
    if path.as_os_str().len() <= SOCKET_PATH_MAX {
        return Ok(Some(path));
    }
    let long = format!("the path of the Unix socket is longer than {SOCKET_PATH_MAX} bytes: {}", path.display());
    if value.origin == Origin::Default {
        warnings.push(format!("{long}; the socket is disabled (set listen.unix to a shorter path)"));
        return Ok(None);
    }
    Err(values.wrong("listen.unix", &long, "choose a shorter path, or \"\" for no socket"))
}

fn log(values: &Values) -> Result<Log, ConfigError> {
    let level = values.parse("log.level", level)?.to_owned();
    let format = values.parse("log.format", |text| match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err("write \"text\" or \"json\""),
    })?;
    Ok(Log { level, format, audit: values.parse("log.audit", switch)? })
}

/// Validates `log.level`. Rejects a bare word that is not a level: the filter would treat it as a crate name and
/// silence everything else.
fn level(text: &str) -> Result<&str, String> {
    let hint = "write off, error, warn, info, debug or trace; or directives such as info,cairn_node=debug";
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    let words = || text.split(',').filter(|word| !word.contains(['=', '[']));
    if words().any(|word| !is_level(word)) {
        return Err(hint.into());
    }
    log_filter(text).map(|_| text).map_err(|error| format!("{error}; {hint}"))
}

/// Parses log filter directives for targets and spans.
///
/// Field filters are rejected because their values are regular expressions, and a short one can take minutes and
/// gigabytes to compile. Non-ASCII characters are rejected because they can make the parser panic.
///
/// # Errors
/// A description of the invalid directive.
pub fn log_filter(directives: &str) -> Result<EnvFilter, String> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_:-.,=[] ".contains(&byte);
    if !directives.bytes().all(plain) {
        return Err("directives can select only targets and spans, by their plain names".into());
    }
    EnvFilter::builder().parse(directives).map_err(|error| error.to_string())
}

fn raft(values: &Values) -> Result<RaftTimes, ConfigError> {
    let times = RaftTimes {
        heartbeat: values.parse("raft.heartbeat", span)?,
        election_min: values.parse("raft.election_min", span)?,
        election_max: values.parse("raft.election_max", span)?,
        snapshot_every: values.parse("raft.snapshot_every", count)?,
        ..RaftTimes::default()
    };
    if times.election_min < times.heartbeat * 2 {
        let hint = "raise it: a follower must miss at least two heartbeats before it starts an election";
        return Err(values.wrong("raft.election_min", "is less than twice raft.heartbeat", hint));
    }
    if times.election_max <= times.election_min {
        let hint = "raise it: followers pick random time-outs in this range to avoid simultaneous elections";
        return Err(values.wrong("raft.election_max", "is not greater than raft.election_min", hint));
    }
    Ok(times)
}

fn limits(values: &Values) -> Result<Limits, ConfigError> {
    let usize_of = |n: u64| usize::try_from(n).unwrap_or(usize::MAX).min(PERMITS_MAX);
    let (repair_rate, repair_transfers) =
        (values.parse("repair.rate", rate)?, usize_of(values.parse("repair.transfers", count)?));
    let least = REPAIR_RATE_MIN.saturating_mul(u64::try_from(repair_transfers).unwrap_or(u64::MAX));
    if repair_rate < least {
        let hint =
            format!("write at least {least} bytes, or lower repair.transfers: slower transfers would time out");
        return Err(values.wrong(
            "repair.rate",
            &format!("is too low for {repair_transfers} concurrent transfers"),
            &hint,
        ));
    }
    Ok(Limits {
        transfers: usize_of(values.parse("limits.transfers", count)?),
        connections: usize_of(values.parse("limits.connections", count)?),
        reserve: values.parse("limits.reserve", size::parse)?,
        metadata: values.parse("limits.metadata", size::parse)?,
        idle: values.parse("limits.idle", span)?,
        handshake: values.parse("limits.handshake", span)?,
        down_after: values.parse("limits.down_after", span)?,
        repair_after: values.parse("repair.after", span)?,
        scrub_period: values.parse("repair.scrub_every", long_span)?,
        scrub_rate: values.parse("repair.scrub_rate", rate)?,
        archive: values.parse("global.archive", str::parse)?,
        layout: values.parse("global.layout", str::parse)?,
        archive_transfers: usize_of(values.parse("global.transfers", count)?),
        archive_rate: values.parse("global.rate", rate)?,
        archive_at_stop: values.parse("global.stop_timeout", long_span)?,
        sweep_every: values.parse("global.sweep_every", long_span)?,
        backup_every: values.parse("global.backup_every", long_span)?,
        backups: usize_of(values.parse("global.backups", count)?),
        http_names: values.parse("http.names", switch)?,
        repair_rate,
        repair_transfers,
        ..Limits::default()
    })
}

/// Minimum rate of one repair transfer, in bytes per second: one block. At a lower rate, the sender would time out
/// while the receiver is throttling.
const REPAIR_RATE_MIN: u64 = 1 << 20;

/// Upper bound of every configured count.
const PERMITS_MAX: usize = 1 << 20;
/// The keys to which [`PERMITS_MAX`] applies.
const COUNT_KEYS: [&str; 5] =
    ["repair.transfers", "global.transfers", "global.backups", "limits.transfers", "limits.connections"];

/// Returns a warning for each count that is lowered to [`PERMITS_MAX`].
fn clamped_counts(values: &Values) -> impl Iterator<Item = String> {
    COUNT_KEYS.into_iter().filter_map(|key| {
        let value = values.parse(key, count).ok().filter(|value| *value > PERMITS_MAX as u64)?;
        Some(format!("{key}: {value} exceeds the maximum of {PERMITS_MAX}, which is used instead"))
    })
}

/// Returns how each ambiguous duration is understood.
fn ambiguous_spans(values: &Values) -> impl Iterator<Item = String> {
    let spans = KEYS.iter().filter(|key| key.default.is_some_and(|default| duration::parse(default).is_ok()));
    spans.filter_map(|key| Some(format!("{}: {}", key.name, duration::reading(values.text(key.name).ok()?)?)))
}

fn switch(text: &str) -> Result<bool, &'static str> {
    text.parse().map_err(|_| "write true or false")
}

fn role(text: &str) -> Result<Role, &'static str> {
    match text {
        "executor" => Ok(Role::Executor),
        "storage" | "witness" => Ok(Role::Storage),
        _ => Err("write \"executor\", \"storage\" or \"witness\""),
    }
}

fn span(text: &str) -> Result<Duration, String> {
    duration::within(text, SPAN_MIN..=SPAN_MAX)
}

fn long_span(text: &str) -> Result<Duration, String> {
    duration::within(text, SPAN_MIN..=LONG_SPAN_MAX)
}

/// Minimum of any configured duration.
const SPAN_MIN: Duration = Duration::from_millis(1);
/// Maximum of a time-out or delay.
const SPAN_MAX: Duration = Duration::from_hours(24);
/// Maximum of any configured duration.
const LONG_SPAN_MAX: Duration = Duration::from_hours(366 * 24);

/// Parses a rate in bytes per second.
fn rate(text: &str) -> Result<u64, String> {
    match size::rate(text) {
        Ok(0) => Err("write a size above 0, such as 64MiB".into()),
        parsed => parsed,
    }
}

fn count(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(0) | Err(_) => Err("write a whole number above 0"),
        Ok(number) => Ok(number),
    }
}
