//! Status files, through which a failover agent reports its command and its unsaved state to its node.
//!
//! An agent (`cairn run`) creates one [`StatusFile`] in its node's spool and holds an exclusive lock on it until the
//! process ends. The node calls [`read_all`], which ignores unlocked files because their agents are dead.
//! Applications can write to the spool, so the node treats every file as untrusted input.
//!
//! ```text
//! cairn-<32 hex>.status    "cairn-status 1 <CRC32C of the JSON line, 8 hex>\n", one line of JSON, spaces up to 4096 bytes
//! ```
//!
//! The size never changes. Writes happen in place, so they succeed even on a full disk. A reader detects a partial
//! write by the checksum and reads again.

mod spool;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;
use serde::{Deserialize, Serialize};

use crate::api::apps::{Check, Disruption, Mode, Readiness, Starts, Takeover, Verification};

pub use spool::{AGENTS_MAX, StatusFile, read_all};

/// Size of a status file, in bytes.
pub const FILE_BYTES: usize = 4096;
/// Maximum length of a reason, in bytes. [`AgentStatus::encode`] truncates longer ones and [`AgentStatus::decode`]
/// rejects them.
pub const REASON_BYTES_MAX: usize = 1024;
/// Length of each text, in bytes, with which every status fits into its file.
const SHORT_TEXT_BYTES: usize = 96;
/// Maximum length of a release, in bytes.
const RELEASE_BYTES_MAX: usize = 16;
/// Maximum length of the JSON line, in bytes. The rest of the file is for the first line.
const JSON_BYTES_MAX: usize = FILE_BYTES - 32;
/// Maximum number of [`Setup::addresses`].
pub const ADDRESSES_MAX: usize = 8;
/// Maximum length of a path or a reason in [`Evidence`], in bytes.
const PATH_BYTES_MAX: usize = 160;

/// The error codes that are counted: those of [`Fault::code`](crate::fault::Fault::code).
pub const CODES: [&str; 9] =
    ["conflict", "corrupt", "denied", "durability", "internal", "invalid", "io", "not_found", "unavailable"];

/// Number of save intervals after which an unsaved change is overdue.
const OVERDUE_INTERVALS: u32 = 3;
/// Minimum time before an unsaved change is overdue.
const OVERDUE_MIN: Duration = Duration::from_secs(30);

/// Interval at which an agent rewrites an unchanged status.
pub const HEARTBEAT: Duration = Duration::from_secs(5);
/// Age at which a status is stale. A frozen agent still holds its lock.
const STALE_AFTER: Duration = Duration::from_secs(30);

/// First word of a status file.
const MAGIC: &str = "cairn-status";
/// Version of the format. Keys can be added to the JSON without a new version.
const VERSION: &str = "1";

/// Status of one agent: the segment that it saves to, and whether all changes are saved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentStatus {
    /// Segment under which the state is saved.
    pub name: Name,
    /// Time between two saves. `None` if the agent saves on request only (`--every never`).
    pub every: Option<Duration>,
    /// Time of the last successful save. `None` before the first one.
    pub saved_at: Option<WallTime>,
    /// Time at which the agent noticed the oldest change that is not saved. `None` if every change is saved.
    pub unsaved_since: Option<WallTime>,
    /// Number of failed saves since the agent started, keyed by one of the [`CODES`].
    pub failed_saves: BTreeMap<String, u64>,
    /// Error of the last save. `None` if it succeeded.
    pub reason: Option<String>,
    /// The agent's stage and its command. `None` for an agent of release 0.2.0.
    pub activity: Option<Activity>,
    /// The agent's evidence. An agent before release 0.4.0 has none.
    pub evidence: Evidence,
    /// The agent's settings. An agent before release 0.4.0 reports none.
    pub setup: Setup,
}

/// The facts that stay the same while an agent runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// The way in which the state is saved.
    pub mode: Option<Mode>,
    /// The values of `--address`.
    pub addresses: Vec<IpAddr>,
    /// Whether the command starts containers that the agent cannot stop.
    pub is_unfenced: bool,
    /// Whether the agent has `--allow-single-copy`.
    pub allows_single_copy: bool,
    /// The checksum of the arguments of `cairn service add`, if that has installed the agent.
    pub checksum: Option<u32>,
    /// Whether the agent has `--notify`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub notifies: bool,
}

/// The facts that show whether the application's writes are safe.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Evidence {
    /// A version that has every write before this time. `None` if it is unknown which writes are saved.
    pub proof: Option<(Version, WallTime)>,
    /// A file that another process writes below the mount, relative to the state.
    pub bypass: Option<String>,
    /// A former state that may have unsaved changes, and still exists beside the path.
    pub moved_aside: Option<String>,
    /// Whether the command runs with `--sync`, and writes but hardly ever calls fsync.
    pub rarely_syncs: bool,
    /// The mounts outside the state to which containers can write.
    pub unsaved_volume: Option<String>,
    /// The verification of a standby's files. An agent before release 0.5.0 does none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verification: Option<Verification>,
    /// The state's path, if the agent cannot use the files there.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub path_problem: Option<(PathProblem, String)>,
    /// The reason why the owner serves no clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disruption: Option<Disruption>,
    /// Whether this machine could start the application. `None` until the agent has checked that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readiness: Option<Readiness>,
}

/// The reason why an agent cannot use the files at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PathProblem {
    /// The path no longer leads to the files on which the agent has started.
    Covered,
    /// No agent has saved them, and the application runs on other files.
    NeverSaved,
    /// They are left from before the name was removed.
    NameRemoved,
    /// They are left from another cluster, which still replies.
    OtherCluster,
    /// A problem of a later release.
    #[serde(other)]
    Other,
}

impl Evidence {
    /// Returns the evidence with texts that are safe to print, and have at most `bytes_max` bytes.
    fn printable(&self, bytes_max: usize) -> Self {
        let short = |text: &str| one_line(text, bytes_max);
        Self {
            bypass: self.bypass.as_deref().map(short),
            moved_aside: self.moved_aside.as_deref().map(short),
            unsaved_volume: self.unsaved_volume.as_deref().map(short),
            path_problem: self.path_problem.as_ref().map(|(problem, path)| (*problem, short(path))),
            disruption: self.disruption.as_ref().map(|it| Disruption::new(it.kind, short(&it.reason))),
            readiness: self.readiness.as_ref().map(|it| Readiness {
                obstacle: it.obstacle.as_deref().map(short),
                release: it.release.as_deref().map(|release| one_line(release, RELEASE_BYTES_MAX)),
                ..*it
            }),
            ..*self
        }
    }
}

/// The part of a status that release 0.3.0 has added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Activity {
    /// Time at which the status was written.
    pub written_at: WallTime,
    /// The agent's stage.
    pub stage: Stage,
    /// The epoch in which the agent owns the name.
    pub epoch: Option<Epoch>,
    /// Start of the running command.
    pub started_at: Option<WallTime>,
    /// The result of the running command's health check, if it has one.
    pub health: Option<Check>,
    /// Length of the last pause, in milliseconds.
    pub pause_ms: Option<u64>,
    /// The newest version that a standby has written to its path.
    pub received: Option<Version>,
    /// Whether a standby fails to follow the name, for example on a full disk.
    pub is_stalled: bool,
    /// Whether the agent is losing or has lost its lease, and will claim the name again for its unsaved files.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_returning: bool,
    /// Whether a cluster manager decides when the agent takes over.
    pub is_managed: bool,
    /// Whether the agent is on its way to exit.
    pub is_exiting: bool,
    /// The takeover with which this ownership has begun, if the agent stood by before.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub takeover: Option<Takeover>,
    /// The agent's takeovers and restarts. An agent before release 0.5.0 counts none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub starts: Option<Starts>,
}

/// The stage of an agent's life cycle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// The agent does not own the name.
    #[default]
    Standby,
    /// The agent loads the state, or waits to restart or to resume the command.
    Starting,
    /// The command runs.
    Running,
    /// The agent stops the command, saves its last state or releases the name.
    Stopping,
}

impl AgentStatus {
    /// Creates the status of an agent that has neither saved anything nor seen a change.
    pub fn new(name: Name, every: Option<Duration>) -> Self {
        Self {
            name,
            every,
            saved_at: None,
            unsaved_since: None,
            failed_saves: BTreeMap::new(),
            reason: None,
            activity: None,
            evidence: Evidence::default(),
            setup: Setup::default(),
        }
    }

    /// Creates the status of files that a former agent has moved aside. It is always stale, so that no release takes it
    /// for a standby.
    pub fn of_files(name: Name, moved_aside: &Path) -> Self {
        let evidence = Evidence { moved_aside: Some(moved_aside.display().to_string()), ..Evidence::default() };
        Self { activity: Some(Activity::default()), evidence, ..Self::new(name, None) }
    }

    /// Returns whether the status is not [only about files](Self::of_files).
    pub fn has_agent(&self) -> bool {
        self.activity != Some(Activity::default()) || self.evidence.moved_aside.is_none()
    }

    /// Returns how long a change has been unsaved, or zero if every change is saved.
    pub fn unsaved_for(&self, now: WallTime) -> Duration {
        Duration::from_millis(self.unsaved_since.map_or(0, |since| now.0.saturating_sub(since.0)))
    }

    /// Returns whether a changed state has been unsaved for longer than 3 save intervals, and for longer than 30 s.
    ///
    /// An application that does not change its state is never overdue, and neither is one that is saved on request only.
    pub fn is_overdue(&self, now: WallTime) -> bool {
        let Some(every) = self.every else { return false };
        self.unsaved_for(now) > overdue_after(every)
    }

    /// Returns whether the agent's heartbeat has stopped. Agents of release 0.2.0 have none, and are never stale.
    pub fn is_stale(&self, now: WallTime) -> bool {
        self.activity
            .is_some_and(|activity| Duration::from_millis(activity.written_at.0.abs_diff(now.0)) > STALE_AFTER)
    }

    /// Returns the JSON line of a status file, which members also send to each other.
    ///
    /// # Errors
    /// The status cannot be serialised.
    pub fn to_json(&self) -> io::Result<String> {
        let json = self.to_json_with(REASON_BYTES_MAX, PATH_BYTES_MAX)?;
        if json.len() <= JSON_BYTES_MAX { Ok(json) } else { self.to_json_with(SHORT_TEXT_BYTES, SHORT_TEXT_BYTES) }
    }

    fn to_json_with(&self, reason_bytes: usize, path_bytes: usize) -> io::Result<String> {
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        let fields = Fields {
            name: self.name.clone(),
            every_ms: self.every.map(millis),
            saved_at_ms: self.saved_at.map(|at| at.0),
            unsaved_since_ms: self.unsaved_since.map(|at| at.0),
            failed_saves: self.failed_saves.clone(),
            reason: self.reason.as_deref().map(|reason| one_line(reason, reason_bytes)),
            activity: self.activity,
            evidence: self.evidence.printable(path_bytes),
            setup: self.setup.clone(),
        };
        Ok(serde_json::to_string(&fields)?)
    }

    /// Returns the content of a status file: [`FILE_BYTES`] bytes.
    ///
    /// # Errors
    /// `InvalidInput` if the status does not fit.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        let json = self.to_json()?;
        let mut bytes = format!("{MAGIC} {VERSION} {:08x}\n{json}\n", crc32c::crc32c(json.as_bytes())).into_bytes();
        if bytes.len() > FILE_BYTES {
            let text = format!("a status of {} bytes does not fit into {FILE_BYTES}", bytes.len());
            return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
        }
        bytes.resize(FILE_BYTES, b' ');
        Ok(bytes)
    }

    /// Parses the content of a status file. Returns `None` if it is damaged, partially written, of another format
    /// version, or exceeds a limit. Unknown error codes are dropped.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != FILE_BYTES {
            return None;
        }
        let mut lines = std::str::from_utf8(bytes).ok()?.split('\n');
        let (head, json) = (lines.next()?, lines.next()?);
        if head != format!("{MAGIC} {VERSION} {:08x}", crc32c::crc32c(json.as_bytes())) {
            return None;
        }
        Self::from_json(json)
    }

    /// Parses the JSON line of a status file. Returns `None` if it is invalid or exceeds a limit.
    pub fn from_json(json: &str) -> Option<Self> {
        if json.len() > FILE_BYTES {
            return None;
        }
        let Fields {
            name,
            every_ms,
            saved_at_ms,
            unsaved_since_ms,
            mut failed_saves,
            reason,
            activity,
            evidence,
            mut setup,
        } = serde_json::from_str(json).ok()?;
        if reason.as_ref().is_some_and(|reason| *reason != one_line(reason, REASON_BYTES_MAX)) {
            return None;
        }
        failed_saves.retain(|code, _| CODES.contains(&code.as_str()));
        setup.addresses.truncate(ADDRESSES_MAX);
        Some(Self {
            name,
            every: every_ms.map(Duration::from_millis),
            saved_at: saved_at_ms.map(WallTime),
            unsaved_since: unsaved_since_ms.map(WallTime),
            failed_saves,
            reason,
            activity,
            evidence: evidence.printable(PATH_BYTES_MAX),
            setup,
        })
    }
}

/// Returns the time after which an unsaved change is overdue, for this save interval.
pub fn overdue_after(every: Duration) -> Duration {
    every.saturating_mul(OVERDUE_INTERVALS).max(OVERDUE_MIN)
}

/// The JSON in a status file.
#[derive(Serialize, Deserialize)]
struct Fields {
    name: Name,
    every_ms: Option<u64>,
    saved_at_ms: Option<u64>,
    unsaved_since_ms: Option<u64>,
    #[serde(default)]
    failed_saves: BTreeMap<String, u64>,
    reason: Option<String>,
    activity: Option<Activity>,
    #[serde(default)]
    evidence: Evidence,
    #[serde(default)]
    setup: Setup,
}

/// Replaces control characters, which could affect a terminal or add lines to a log, and truncates the text.
fn one_line(text: &str, bytes_max: usize) -> String {
    let plain = |c: char| if c.is_control() { ' ' } else { c };
    let mut line: String = text.chars().take(bytes_max).map(plain).collect();
    while line.len() > bytes_max {
        line.pop();
    }
    line
}
