//! Arguments of `cairn run`.

use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use cairn_client_agent::machine::Capture;
use cairn_client_files::tree::Owner;
use cairn_client_protocol::input::duration;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::save_args::{CopiesArgs, SelectionArgs};
use cairn_client_terminal::values::{lease, state_path};
use cairn_store::name::Name;
use cairn_store::segment::Ack;
use clap::ArgMatches;
use clap::parser::ValueSource;
use rustix::process::Signal;

use crate::bucket::{LEASE_DEFAULT, ToArgs};
use crate::program::ProgramArgs;

/// Bounds of the interval between saves.
const EVERY_MIN: Duration = Duration::from_millis(100);
const EVERY_MAX: Duration = Duration::from_hours(24);
/// Smallest value of `--pause-max`.
pub const PAUSE_MIN: Duration = Duration::from_millis(1);
/// Largest value of `--pause-max`.
pub const PAUSE_MAX: Duration = Duration::from_secs(3600);
/// The signals that can ask a command to stop.
const STOP_SIGNALS: [(&str, Signal); 9] = [
    ("HUP", Signal::HUP),
    ("INT", Signal::INT),
    ("QUIT", Signal::QUIT),
    ("ABRT", Signal::ABORT),
    ("USR1", Signal::USR1),
    ("USR2", Signal::USR2),
    ("TERM", Signal::TERM),
    ("WINCH", Signal::WINCH),
    ("PWR", Signal::POWER),
];
/// Largest value of `--restarts`.
const RESTARTS_MAX: u32 = 1000;

/// Arguments of `cairn run`.
#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// Name of the segment. If it does not exist, it is registered, and an existing PATH becomes version 1.
    pub name: Name,
    /// File or directory that holds the command's state. A trailing slash means a directory, which is created if it
    /// is missing.
    #[arg(long, value_name = "PATH", value_parser = state_path())]
    pub state: PathBuf,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would add them to the help")]
    pub bucket: ToArgs,
    /// Interval between saves: 100ms to 24h, or never. An unchanged state is not saved.
    #[arg(long, value_name = "TIME|never", default_value = "10s")]
    pub every: Every,
    /// How to read files that the command is writing.
    #[arg(long, value_name = "MODE", value_enum, default_value_t = CaptureArg::Auto)]
    pub(crate) capture: CaptureArg,
    /// Return from each fsync of the command only when its data is durable on another node. Implies --capture mount.
    #[arg(long)]
    pub sync: bool,
    /// Longest pause of the command for one cut: 1ms to 1h. A cut that needs longer is dropped.
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = pause_max, allow_hyphen_values = true)]
    pub(crate) pause_max: Duration,
    /// Lease duration, 1s to 1h. The agent renews the lease. Other nodes cannot take over until it expires. With --to, the
    /// default is 60s.
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = lease)]
    pub lease: Duration,
    /// Action on the command if the lease cannot be renewed in time. `cairn run --to` without --standby or --address lets
    /// the command run on, unless this flag is given.
    #[arg(long, value_name = "ACTION", value_enum, default_value_t = OnOutage::Stop)]
    pub(crate) on_outage: OnOutage,
    /// Whether the lease fences no other machine, and the user has not asked to enforce it.
    #[arg(skip)]
    pub(crate) is_alone: bool,
    /// While another node holds the lease, keep the newest version on this node. Take over when the lease expires or
    /// is released.
    #[arg(long)]
    pub standby: bool,
    /// With --to: start from this machine's own files while the bucket is unreachable, also after a clean stop. If another
    /// machine has continued meanwhile, the agent later stops the command, and keeps the files.
    #[arg(long, requires = "to", conflicts_with = "standby")]
    pub(crate) start_offline: bool,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would add them to the help")]
    pub copies: CopiesArgs,
    /// Keep saving, and confirming fsyncs, while all other nodes that hold copies are down. Those writes are lost with this
    /// machine's disk, and no standby can take over until it has them.
    #[arg(long, conflicts_with_all = ["ack", "replicas"])]
    pub allow_single_copy: bool,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would add them to the help")]
    pub selection: SelectionArgs,
    /// Give a loaded state, or a new state directory, to this user and group, or with :GROUP only to this group.
    /// Default: the saved ones if run as root.
    #[arg(long, value_name = "USER[:GROUP]")]
    pub(crate) owner: Option<Owner>,
    /// Signal that asks the command to stop, such as INT or QUIT. Default: the signal that stops the agent, or else
    /// TERM.
    ///
    /// One of HUP, INT, QUIT, ABRT, USR1, USR2, TERM, WINCH and PWR, or its number.
    #[arg(long, value_name = "SIGNAL", value_parser = stop_signal, allow_hyphen_values = true)]
    pub stop_signal: Option<i32>,
    /// Time the command gets to exit before it is killed, when the agent is stopped or cannot renew its lease in
    /// time.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = grace)]
    pub grace: Duration,
    /// Number of consecutive restarts of a failing command before the agent releases the lease. If N is at least 4, an
    /// agent that goes back adds one for each further version that an agent has pinned within --fall-back.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u32).range(..=i64::from(RESTARTS_MAX)))]
    pub(crate) restarts: u32,
    /// Exit with this code after the last restart, instead of with the command's. A service manager can then distinguish
    /// a failed command from the agent's own errors.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..))]
    pub(crate) failure_code: Option<u8>,
    /// Most work that may be given up by going back to an older version, once the newest has failed for a minute. With
    /// 0s, only a half-written checkpoint is skipped.
    #[arg(long, value_name = "TIME", default_value = "10m", value_parser = duration::parse)]
    pub(crate) fall_back: Duration,
    /// Time for which this machine's node may be down before the agent saves through another node and hands over to a
    /// standby: 100ms to 24h, or never. With never, an application that serves no clients is not moved either.
    #[arg(long, value_name = "TIME|never", default_value = "10s")]
    pub(crate) hand_over_after: Every,
    /// Command to run when this node has become the owner, before the application starts. If it fails, the agent
    /// releases the name and exits.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) on_claim: Option<String>,
    /// Command to run when the ownership ends, after the application has stopped.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) on_release: Option<String>,
    /// Command to run at every interval before the state is inspected, for example to flush it. If it fails while the
    /// application runs, nothing is saved.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) before_save: Option<String>,
    /// Command to run after each save, even a failed one, and after each --before-save. CAIRN_SAVED holds the version
    /// that matches the state, or is empty.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) after_save: Option<String>,
    /// Command to run after each interval in which everything is saved, for a dead man's switch. Saves do not wait for
    /// it.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) heartbeat: Option<String>,
    /// Command that receives each takeover, each restart, and the beginning and the end of each alarm, as one line of
    /// JSON on its standard input. The application never waits for it.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) notify: Option<String>,
    /// Command that writes the running application's state to the path in CAIRN_SNAPSHOT. This snapshot is saved
    /// instead of a copy of PATH.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) snapshot: Option<String>,
    /// Command that checks whether the application responds. After --health-failures consecutive failures, the
    /// application is restarted. Failures are ignored until the first success, for at most --health-start.
    #[arg(long, value_name = "COMMAND")]
    pub(crate) health: Option<String>,
    /// Interval between health checks, and time-out of each check: 100ms to 24h.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = interval)]
    pub(crate) health_every: Duration,
    /// Number of consecutive failed health checks after which the application counts as crashed.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) health_failures: u32,
    /// Time that the application may need after each start before it passes a health check: at most 24h.
    #[arg(long, value_name = "TIME", default_value = "1m", value_parser = grace)]
    pub(crate) health_start: Duration,
    /// Use the state at PATH even if it is left from another name, a removed name or another cluster.
    #[arg(long)]
    pub force: bool,
    #[command(flatten)]
    #[expect(missing_docs, reason = "clap would add them to the help")]
    pub program: ProgramArgs,
}

impl RunArgs {
    /// Records which options were given, and applies the defaults of `--to`.
    pub fn note_source(&mut self, found: &ArgMatches) {
        self.copies.note_source(found);
        if self.bucket.to.is_some() {
            self.copies.replicas = 0;
            self.hand_over_after = Every(None);
            if found.value_source("lease") == Some(ValueSource::DefaultValue) {
                self.lease = LEASE_DEFAULT;
            }
            self.is_alone = !self.standby && found.value_source("on_outage") == Some(ValueSource::DefaultValue);
        }
    }

    /// Returns the commands of all hooks.
    pub fn hooks(&self) -> impl Iterator<Item = &String> {
        let Self { on_claim, on_release, before_save, after_save, heartbeat, notify, snapshot, health, .. } = self;
        [on_claim, on_release, before_save, after_save, heartbeat, notify, snapshot, health].into_iter().flatten()
    }

    /// Returns the way in which the state is read, or refuses flags that contradict it.
    pub fn capture(&self) -> Result<Capture, Report> {
        let (capture, flag) =
            if self.sync { (Capture::Sync, "--sync") } else { (self.capture.into(), "--capture mount") };
        let has_replica = self.copies.replicas > 0 && !matches!(self.copies.ack.into(), Ack::Local | Ack::Global);
        let (why, hint) = match self.capture {
            _ if !capture.is_mounted() => return Ok(capture),
            CaptureArg::Pause | CaptureArg::Closed => ("implies --capture mount", "omit --capture"),
            _ if self.snapshot.is_some() => ("saves the command's own files", "omit --snapshot"),
            _ if self.selection.dereference => (
                "cannot track files outside the state",
                "omit --dereference, and move the targets of links into the state",
            ),
            _ if self.sync && self.bucket.to.is_some() => {
                ("needs a cluster, and cannot wait for a bucket", "use --every 1s")
            }
            _ if self.sync && !has_replica => ("needs a copy on another node", "omit --ack and --replicas"),
            _ => return Ok(capture),
        };
        Err(Report::invalid(format!("{flag} {why}"), hint))
    }
}

/// The values of `--on-outage`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OnOutage {
    /// Stop the command before the lease expires.
    Stop,
    /// Freeze the command. It continues when the cluster is back, and is killed if another node has taken over.
    Freeze,
}

/// The values of `--capture`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum CaptureArg {
    /// Pause the command for a cut if files are open or keep changing, but wait for a checkpoint that is being written.
    Auto,
    /// Pause the command for every save, without waiting.
    Pause,
    /// Never pause the command. Save an open file only once it has held still for an interval.
    Closed,
    /// Track the command's writes with a FUSE file system over the state directory, so that pauses stay short at any size.
    Mount,
}

impl From<CaptureArg> for Capture {
    fn from(capture: CaptureArg) -> Self {
        match capture {
            CaptureArg::Auto => Self::Auto,
            CaptureArg::Pause => Self::Pause,
            CaptureArg::Closed => Self::Closed,
            CaptureArg::Mount => Self::Mount,
        }
    }
}

/// Parses `--grace` and `--health-start`.
fn grace(text: &str) -> Result<Duration, String> {
    duration::within(text, Duration::ZERO..=EVERY_MAX)
}

/// Parses `--pause-max`.
fn pause_max(text: &str) -> Result<Duration, String> {
    duration::within(text, PAUSE_MIN..=PAUSE_MAX).map_err(|why| format!("{why}; use --capture closed for no pauses"))
}

/// Parses `--stop-signal`: a name in either case, with or without `SIG`, or a number.
fn stop_signal(text: &str) -> Result<i32, String> {
    let upper = text.trim().to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let found = STOP_SIGNALS.iter().find(|(known, signal)| *known == name || upper.parse() == Ok(signal.as_raw()));
    let names = || STOP_SIGNALS.map(|(name, _)| name).join(", ");
    found
        .map(|(_, signal)| signal.as_raw())
        .ok_or_else(|| format!("expected one of {}, or the number of one of them", names()))
}

/// Parses an interval that cannot be `never`.
fn interval(text: &str) -> Result<Duration, String> {
    duration::within(text, EVERY_MIN..=EVERY_MAX)
}

/// The interval between saves, or `None` for `never`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Every(pub Option<Duration>);

impl FromStr for Every {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.eq_ignore_ascii_case("never") {
            return Ok(Self(None));
        }
        interval(text).map(|span| Self(Some(span))).map_err(|why| format!("{why}, or `never`"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_signal_is_a_name_or_a_number_of_a_signal_that_can_be_handled() {
        assert_eq!(["INT", "sigint", "2"].map(stop_signal), [Ok(2), Ok(2), Ok(2)]);
        assert!(["KILL", "9", "STOP", "-15", ""].iter().all(|text| stop_signal(text).is_err()));
    }
}
