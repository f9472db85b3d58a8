//! Arguments of the commands that load, list, show, remove and pin segments.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_files::tree::Owner;
use cairn_client_host::bucket::{Store, store_url};
use cairn_client_protocol::input::{size, time};
use cairn_client_protocol::request_id;
use cairn_client_requests::fetch::Range;
use cairn_client_terminal::values::{lease, path, version};
use cairn_client_views::{self as views, Order};
use cairn_store::digest::Digest;
use cairn_store::id::RequestId;
use cairn_store::name::Name;
use cairn_store::node::NodeName;
use cairn_store::segment::Version;
use cairn_store::time::WallTime;

/// Time by which the cluster's clock may be ahead of this machine's.
const CLOCK_SKEW_MILLIS_MAX: u64 = 5 * 60_000;

/// The value of `--at now`. No clock can stand for it: the cluster's may be ahead, and the writes in a commit log become
/// a version only during the command.
pub(crate) const NOW: WallTime = WallTime(u64::MAX);

/// The segments that a command acts on.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NamesArgs {
    /// Names of the segments.
    ///
    /// With several, each gets its own result or error. The exit code is that of the first failure.
    #[arg(value_name = "NAME", required_unless_present = "prefix")]
    pub(crate) names: Vec<Name>,
    /// Act on all names that start with PREFIX.
    #[arg(long, conflicts_with = "names", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) prefix: Option<String>,
}

/// The choice of a version, by its number, its labels or its time.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "which", multiple = false)]
pub(crate) struct WhichArgs {
    /// Number of the version.
    #[arg(long, allow_negative_numbers = true, value_name = "V", value_parser = version)]
    pub(crate) version: Option<Version>,
    /// Use the newest version that was saved with this label. Can be repeated.
    ///
    /// The version must have all the given labels. If one of the names has no such version, nothing is done.
    #[arg(long = "label", value_name = "K=V", value_parser = crate::commands::save::args::parse_label)]
    pub(crate) labels: Vec<(String, String)>,
    /// Use the newest version that was saved by then: a duration before now, a date, or a time, in UTC unless it has
    /// an offset.
    ///
    /// Only versions that are still kept count. A date means the start of that day, and a time without a fraction
    /// includes that whole second. A time more than five minutes ahead is refused. `now` is the newest version, with
    /// every synced write.
    #[arg(long, value_name = "WHEN", value_parser = end_of)]
    pub(crate) at: Option<WallTime>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FromArg {
    Global,
    Url(String),
}

fn source(text: &str) -> Result<FromArg, String> {
    match text {
        "global" => Ok(FromArg::Global),
        url => store_url(url).map(FromArg::Url).map_err(|why| format!("{why}, or `global`")),
    }
}

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LoadArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    #[command(flatten)]
    pub(crate) which: WhichArgs,
    /// Load on another node. The printed path is on that node.
    #[arg(long, value_name = "NODE")]
    pub(crate) on: Option<NodeName>,
    /// Also write the version to PATH, or to standard output if PATH is -.
    ///
    /// A saved directory is unpacked at PATH, and replaces an empty directory there. It may still appear if the load
    /// is interrupted during its final sync. With several names, each is written to PATH/NAME, so no name may be
    /// below another.
    ///
    /// With -, a directory is written as a tar stream, and the report goes to standard error. With /dev/null, the
    /// version is only verified. Other devices are refused.
    #[arg(long, value_name = "PATH", value_parser = path())]
    pub(crate) out: Option<PathBuf>,
    /// Also make the node the owner.
    ///
    /// The claim may succeed even if the command is then interrupted.
    #[arg(long)]
    pub(crate) claim: bool,
    /// With --claim: lease duration, 1s to 1h. Other nodes cannot claim the name until the lease expires.
    #[arg(long, value_name = "TIME", requires = "claim", value_parser = lease)]
    pub(crate) lease: Option<Duration>,
    /// Request id: a UUID or a text of at most 255 bytes. A retry with the same id returns the same result.
    #[arg(long, value_name = "ID", value_parser = request_id::id_of)]
    pub(crate) request_id: Option<RequestId>,
    /// Load without a quorum. The version may be out of date, and the node does not become the owner. Without --out,
    /// the file at the printed path is deleted after an hour.
    #[arg(long, conflicts_with_all = ["claim", "labels", "at", "prefix"])]
    pub(crate) stale: bool,
    /// With `global`, load from the cluster's global storage, not from other nodes. With a URL, read the history in
    /// that bucket or directory, without a cluster.
    ///
    /// A URL needs --out, and room for a second copy beside PATH.
    #[arg(long, value_parser = source, value_name = "SOURCE", conflicts_with = "stale")]
    pub(crate) from: Option<FromArg>,
    /// With --from URL: the data has no encryption key.
    #[arg(long, requires = "from")]
    unencrypted: bool,
    /// Write only this byte range. Not supported when a directory is unpacked.
    #[arg(long, value_name = "OFFSET:LEN", value_parser = range, requires = "out")]
    pub(crate) range: Option<Range>,
    /// Replace PATH without asking.
    ///
    /// A file is overwritten. A machine without a node then receives only the changed blocks.
    ///
    /// A directory is kept as PATH.replaced, unless it was loaded there and has not changed since. The newest nine
    /// such directories are kept. PATH may be the working directory, but must not be or contain a mount point.
    #[arg(long, requires = "out")]
    pub(crate) force: bool,
    /// Make PATH a read-only hard link to the node's copy, with that copy's mode and owner. Not for directories.
    #[arg(long, requires = "out", conflicts_with = "range")]
    pub(crate) link: bool,
    /// Give the loaded files to this user and group, or with :GROUP only to this group. Default: the saved ones if
    /// run as root.
    #[arg(long, value_name = "USER[:GROUP]", requires = "out", conflicts_with = "link")]
    pub(crate) owner: Option<Owner>,
    /// Do not make the node write or keep a file. The printed path may be null, or may vanish at any time. In a call,
    /// the extents of a patched file follow.
    #[arg(long, hide = true, conflicts_with_all = ["out", "stale"])]
    pub(crate) peek: bool,
}

impl LoadArgs {
    pub(crate) fn store(&self) -> Option<Store> {
        let Some(FromArg::Url(url)) = self.from.clone() else { return None };
        Some(Store { url, unencrypted: self.unencrypted })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct FollowArgs {
    /// Name of the segment. It does not have to exist yet.
    pub(crate) name: Name,
    /// Also write each version to PATH. A saved directory replaces the whole directory at PATH.
    #[arg(long, value_name = "PATH", value_parser = path())]
    pub(crate) out: Option<PathBuf>,
    /// Replace an existing PATH.
    #[arg(long, requires = "out")]
    pub(crate) force: bool,
    /// Give the loaded files to this user and group, or with :GROUP only to this group. Default: the saved ones if
    /// run as root.
    #[arg(long, value_name = "USER[:GROUP]", requires = "out")]
    pub(crate) owner: Option<Owner>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct LsArgs {
    /// List only names that start with PREFIX.
    pub(crate) prefix: Option<String>,
    /// The same as PREFIX, as other commands take it.
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    pub(crate) prefix_flag: Option<String>,
    /// List only segments that NODE owns.
    #[arg(long, value_name = "NODE")]
    pub(crate) owner: Option<NodeName>,
    /// Order of the list: name, age (the newest first) or size (the largest first).
    #[arg(long, default_value = "name")]
    pub(crate) order: Order,
    /// List only segments whose newest version lacks copies.
    #[arg(long)]
    pub(crate) lacking: bool,
    /// List only segments that were saved or claimed since then: a duration such as 2h, a date, or a time, in UTC
    /// unless it has an offset.
    #[arg(long, value_name = "WHEN", value_parser = when)]
    pub(crate) since: Option<WallTime>,
    /// List at most N segments.
    #[arg(long, value_name = "N")]
    pub(crate) limit: Option<usize>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Name of the segment.
    pub(crate) name: Name,
    /// List only versions that were saved since then: a duration such as 2h, a date, or a time, in UTC
    /// unless it has an offset.
    #[arg(long, value_name = "WHEN", value_parser = when)]
    pub(crate) since: Option<WallTime>,
    /// Read the history in this bucket or directory, without a cluster.
    #[arg(long, value_name = "URL", value_parser = store_url)]
    from: Option<String>,
    /// With --from URL: the data has no encryption key.
    #[arg(long, requires = "from")]
    unencrypted: bool,
}

impl HistoryArgs {
    pub(crate) fn store(&self) -> Option<Store> {
        Some(Store { url: self.from.clone()?, unencrypted: self.unencrypted })
    }
}

/// The bucket whose history a command changes.
#[derive(Debug, clap::Args)]
pub(crate) struct InBucketArgs {
    /// Change the history in this bucket or directory, without a cluster.
    #[arg(long, value_name = "URL", value_parser = store_url, conflicts_with = "prefix")]
    to: Option<String>,
    /// With --to: the data has no encryption key.
    #[arg(long, requires = "to")]
    unencrypted: bool,
}

impl InBucketArgs {
    pub(crate) fn store(&self) -> Option<Store> {
        Some(Store { url: self.to.clone()?, unencrypted: self.unencrypted })
    }
}

#[derive(Debug, clap::Args)]
#[command(mut_arg("to", |to| to.conflicts_with_all(["version", "if_digest"])))]
pub(crate) struct RmArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    /// Remove only this version. It must not be pinned, the newest or the best-replicated version.
    #[arg(long, allow_negative_numbers = true, value_name = "V", value_parser = version)]
    pub(crate) version: Option<Version>,
    /// Remove a name only if its newest version has this digest: all 64 digits of `show -o json`. Otherwise exit with
    /// 4.
    #[arg(long, value_name = "DIGEST", conflicts_with_all = ["version", "dry_run"])]
    pub(crate) if_digest: Option<Digest>,
    /// Also delete the name's history in global storage, even if the name was removed earlier.
    ///
    /// In a cluster, this needs the right `operate`, and exits 4 if the history belongs to another machine or cluster.
    /// --prefix does not find removed names.
    #[arg(long, conflicts_with_all = ["version", "if_digest"])]
    pub(crate) purge: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Show what would be removed, and change nothing.
    #[arg(long)]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) bucket: InBucketArgs,
    /// With --to: remove the name of a cluster that is gone.
    #[arg(long, requires = "to")]
    pub(crate) take_over: bool,
}

#[derive(Debug, clap::Args)]
#[command(mut_group("which", |which| which.required(true)))]
pub(crate) struct PinArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    #[command(flatten)]
    pub(crate) which: WhichArgs,
    #[command(flatten)]
    pub(crate) bucket: InBucketArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct UnpinArgs {
    #[command(flatten)]
    pub(crate) names: NamesArgs,
    #[command(flatten)]
    pub(crate) which: WhichArgs,
    #[command(flatten)]
    pub(crate) bucket: InBucketArgs,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WatchArgs {
    /// Print only changes to names that start with PREFIX.
    pub(crate) prefix: Option<String>,
    /// Start at this revision. Default: only new changes.
    #[arg(long, allow_negative_numbers = true, value_name = "REVISION")]
    pub(crate) from: Option<u64>,
}

fn range(text: &str) -> Result<Range, &'static str> {
    let parsed = text.split_once(':').and_then(|(offset, length)| {
        let (offset, length) = (size::parse(offset).ok()?, size::parse(length).ok()?);
        offset.checked_add(length).map(|_| Range { offset, length })
    });
    parsed.ok_or("expected OFFSET:LEN, such as 4096:100 or 1GiB:4MiB")
}

fn when(text: &str) -> Result<WallTime, String> {
    time::parse(text, views::wall_now())
}

/// Works like [`when`], but includes the whole last second, because tables show times without their fraction. A time
/// in the future is probably a local one, and would silently select the newest version.
fn end_of(text: &str) -> Result<WallTime, String> {
    if time::parse(text, NOW) == Ok(NOW) {
        return Ok(NOW);
    }
    let is_whole_second = text.contains(':') && !text.contains(['.', ',']);
    let WallTime(millis) = when(text)?;
    if millis > views::wall_now().0.saturating_add(CLOCK_SKEW_MILLIS_MAX) {
        return Err("this time is in the future; without an offset such as +02:00, times are in UTC".into());
    }
    Ok(WallTime(millis + if is_whole_second { 999 } else { 0 }))
}
