//! Arguments of `cairn bench`.

use std::path::PathBuf;
use std::time::Duration;

use cairn_client_terminal::values::path;
use clap::Subcommand;

use super::size::{rate_of, repair_rate_of, size_of};

/// Minimum number of runs for a result to be marked `worth_keeping`.
pub(super) const RUNS_WORTH_KEEPING: u32 = 5;
/// Largest value of `--runs`.
const RUNS_MAX: i64 = 1000;
/// Largest value of `--clients`. Each client has its own connection.
const CLIENTS_MAX: i64 = 1024;
/// Largest value of `--replicas`.
const REPLICAS_MAX: i64 = 8;
/// Largest value of `--segments` for `many`.
const SEGMENTS_MAX: u64 = 10_000_000;
/// Largest value of `--segments` for `repair`, where each segment has real data.
const LOST_MAX: u64 = 100_000;
/// Largest value of `--ranges`.
const RANGES_MAX: u64 = 65_536;
/// Default link rate in bytes per second: 1 Gbit/s.
const RATE_DEFAULT: &str = "125000000";

/// The benchmarks.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Save one large file, compared with the machine's limit and rsync --fsync.
    ///
    /// The file is saved with --move, and is already on disk and in the page cache. The limit is measured by sending
    /// it with sendfile to the same number of receivers, which write it with direct IO and call fdatasync.
    Save(SaveArgs),
    /// Load one large file, compared with the machine's limit and rsync --fsync.
    ///
    /// The file is loaded into the storage of a node that has no copy, without --out. In all three cases it is read
    /// from disk, not from the page cache.
    Load(TransferArgs),
    /// Run `save` over rate-limited links, such as a 1 Gbit/s network.
    ///
    /// Each node runs in a temporary network namespace whose link carries at most --rate bytes per second in each
    /// direction. The limit and rsync send all copies over one link of that rate. The time to send the file once is
    /// measured as well. Requires unshare, nsenter, ip and tc, and either root or a kernel that allows user namespaces.
    #[command(mut_arg("size", |size| size.default_value("256MiB")))]
    Shaped(ShapedArgs),
    /// Save a file again after a small change, compared with a full save and rsync.
    ///
    /// Also loads a further changed version on a node that holds the previous one. The nodes have the rate-limited
    /// links of `shaped`, with the same requirements, unless --unshaped is given.
    Delta(DeltaArgs),
    /// Save patches of known ranges through the library, or load a patched version.
    ///
    /// Uses a temporary cluster. A run saves patches until every node has compacted them, so the CPU time and the
    /// written bytes of a save include its share of the compaction.
    #[command(mut_arg("runs", |runs| runs.default_value("1")))]
    Patch(PatchArgs),
    /// Save small files concurrently, compared with the machine's limit and etcd.
    ///
    /// An etcd operation is one put of --size bytes over gRPC. etcd is skipped if it is not on PATH, or if --size
    /// exceeds its request limit of about 1.5 MiB.
    ///
    /// Cairn saves from memory, as the library's `Source::bytes` does. Each run has a new etcd cluster. To stay
    /// within etcd's quota, its measurement ends after 512 MiB, counting 4 KiB extra for each put.
    #[command(mut_arg("runs", |runs| runs.default_value("1")))]
    Small(SmallArgs),
    /// Commit metadata changes from one client and from many, compared with a 3-member etcd.
    ///
    /// A Cairn operation is one claim: a log entry that is written by a majority and applied. On a node that is not
    /// the leader, a linearizable look-up precedes it. An etcd operation is one put of 1 KiB over gRPC.
    #[command(mut_arg("runs", |runs| runs.default_value("1")))]
    Meta(MetaArgs),
    /// Measure each node's peak memory use after saving and loading one large file.
    Memory(MemoryArgs),
    /// Register a large number of segments in a temporary cluster.
    ///
    /// Reports the nodes' memory use, linearizable look-ups per second, and the time to back up the metadata, to
    /// restart a killed node and to add a new node.
    Many(ManyArgs),
    /// Kill a node and measure how long its copies take to be re-replicated.
    ///
    /// Uses a temporary cluster of five nodes. The killed node holds every segment, and each segment has one other
    /// copy. Small files are saved before and during the repair, unless it is unthrottled.
    Repair(RepairArgs),
    /// Measure the outage when the leader is killed, and when it hands over.
    ///
    /// Uses a temporary cluster. After each kill, measures a small save through another node. During each handover,
    /// claims a name repeatedly through another node and reports the slowest claim.
    Lead(LeadArgs),
    /// Open new connections to one node from concurrent clients.
    ///
    /// An operation connects over TCP, performs the TLS handshake and the greeting, and disconnects. With --open there
    /// is no TLS handshake.
    #[command(mut_arg("runs", |runs| runs.default_value("1")))]
    Handshake(HandshakeArgs),
    /// Save many tiny segments, and leave them in the cluster.
    #[command(hide = true)]
    Fill(FillArgs),
}

impl BenchCommand {
    pub(super) fn common(&self) -> &Common {
        match self {
            Self::Save(args) => &args.transfer.common,
            Self::Load(args) => &args.common,
            Self::Shaped(args) => &args.save.transfer.common,
            Self::Delta(args) => &args.save.transfer.common,
            Self::Patch(args) => &args.common,
            Self::Small(args) => &args.common,
            Self::Meta(args) => &args.common,
            Self::Memory(args) => &args.common,
            Self::Many(args) => &args.common,
            Self::Repair(args) => &args.common,
            Self::Fill(args) => &args.common,
            Self::Lead(args) => &args.common,
            Self::Handshake(args) => &args.common,
        }
    }

    /// Returns the rate of the nodes' links in bytes per second, or `None` if they are not limited.
    pub(super) fn link_rate(&self) -> Option<u64> {
        match self {
            Self::Shaped(args) => Some(args.rate),
            Self::Delta(args) => args.link_rate(),
            _ => None,
        }
    }
}

/// Options of all benchmarks. Without `--endpoint` or `CAIRN_ENDPOINTS`, a benchmark starts its own cluster, by
/// default of three nodes.
#[derive(Debug, clap::Args)]
pub(crate) struct Common {
    /// Where to create the scratch directory, ideally on the nodes' file system. Default: next to the node's spool,
    /// or the system's temporary directory if the benchmark starts its own nodes.
    #[arg(long, value_parser = path())]
    pub(super) dir: Option<PathBuf>,
    /// Skip the comparison with rsync or etcd.
    #[arg(long)]
    pub(super) without_peers: bool,
    /// Start an open cluster and connect to it without TLS, as a baseline for the cost of encryption.
    #[arg(long)]
    pub(super) open: bool,
}

/// The `--runs` option.
#[derive(Debug, clap::Args)]
pub(crate) struct Runs {
    /// Number of runs of each program, interleaved. Fewer than 5 give only a rough estimate.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = RUNS_WORTH_KEEPING, value_parser = clap::value_parser!(u32).range(1..=RUNS_MAX))]
    pub(super) runs: u32,
}

/// The `--seconds` option.
#[derive(Debug, clap::Args)]
pub(crate) struct SecondsArg {
    /// Duration of one run, in seconds.
    #[arg(long = "seconds", allow_negative_numbers = true, value_name = "S", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(super) seconds: u32,
}

impl SecondsArg {
    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }
}

#[derive(Debug, clap::Args)]
pub struct SaveArgs {
    /// Number of other nodes that receive a copy.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(1..=REPLICAS_MAX))]
    pub(super) replicas: u8,
    #[command(flatten)]
    pub(super) transfer: TransferArgs,
}

#[derive(Debug, clap::Args)]
pub struct ShapedArgs {
    /// Link rate in bytes per second, optionally with KiB, MiB or GiB; at least 1MiB. The default is 1 Gbit/s.
    #[arg(long, value_name = "SIZE", default_value = RATE_DEFAULT, value_parser = rate_of)]
    pub(super) rate: u64,
    #[command(flatten)]
    pub(super) save: SaveArgs,
}

#[derive(Debug, clap::Args)]
pub struct DeltaArgs {
    /// Percentage of the file's 1 MiB blocks that change, rounded up to whole blocks and spread evenly.
    #[arg(long, allow_negative_numbers = true, value_name = "PERCENT", default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=100))]
    pub(super) changed: u8,
    /// Link rate in bytes per second, optionally with KiB, MiB or GiB; at least 1MiB. The default is 1 Gbit/s.
    #[arg(long, value_name = "SIZE", default_value = RATE_DEFAULT, value_parser = rate_of)]
    rate: u64,
    /// Run without network namespaces and without a rate limit.
    #[arg(long, conflicts_with = "rate")]
    unshaped: bool,
    /// Save without --move, so that the time includes the copy into the spool.
    #[arg(long)]
    pub(super) copy: bool,
    #[command(flatten)]
    pub(super) save: SaveArgs,
}

impl DeltaArgs {
    /// Returns `--rate`, or `None` with `--unshaped`.
    pub(super) fn link_rate(&self) -> Option<u64> {
        (!self.unshaped).then_some(self.rate)
    }
}

#[derive(Debug, clap::Args)]
pub struct PatchArgs {
    /// File size in bytes, optionally with KiB, MiB or GiB.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = size_of)]
    pub(super) size: u64,
    /// Bytes that each patch changes, optionally with KiB, MiB or GiB; at most an eighth of --size.
    #[arg(long, value_name = "SIZE", default_value = "1MiB", value_parser = size_of)]
    pub(super) changed: u64,
    /// Number of equal ranges in a patch, at random places. Each must be a multiple of 4 KiB.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=RANGES_MAX))]
    pub(super) ranges: u64,
    /// Measure loads instead of saves: of a version whose patches take 40 % of its size, and of a plain one.
    #[arg(long)]
    pub(super) load: bool,
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct TransferArgs {
    /// File size in bytes, optionally with KiB, MiB or GiB.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = size_of)]
    pub(super) size: u64,
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct SmallArgs {
    /// Size of each file in bytes, optionally with KiB, MiB or GiB.
    #[arg(long, value_name = "SIZE", default_value = "64KiB", value_parser = size_of)]
    pub(super) size: u64,
    /// Number of concurrent clients. Each saves under its own name. A single client is always measured as well.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX))]
    pub(super) clients: u32,
    /// Number of other nodes that receive a copy.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=REPLICAS_MAX))]
    pub(super) replicas: u8,
    #[command(flatten)]
    pub(super) span: SecondsArg,
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct MetaArgs {
    /// Number of concurrent clients. A single client is always measured as well.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX))]
    pub(super) clients: u32,
    #[command(flatten)]
    pub(super) span: SecondsArg,
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct MemoryArgs {
    /// File size in bytes, optionally with KiB, MiB or GiB.
    #[arg(long, value_name = "SIZE", default_value = "8GiB", value_parser = size_of)]
    pub(super) size: u64,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct ManyArgs {
    /// Number of segments to register.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=SEGMENTS_MAX))]
    pub(super) segments: u64,
    /// Number of concurrent clients that look up segments.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX))]
    pub(super) clients: u32,
    #[command(flatten)]
    pub(super) span: SecondsArg,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct FillArgs {
    /// Beginning of the names. Each ends with its number.
    pub(super) prefix: String,
    /// Number of segments.
    #[arg(long, value_name = "N")]
    pub(super) segments: u32,
    /// Number of saves of each segment.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) versions: u32,
    /// Number of other nodes that receive a copy.
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u8).range(0..=REPLICAS_MAX))]
    pub(super) replicas: u8,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct RepairArgs {
    /// Number of segments on the killed node.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=LOST_MAX))]
    pub(super) segments: u64,
    /// Size of each segment in bytes, optionally with KiB, MiB or GiB.
    #[arg(long, value_name = "SIZE", default_value = "10MiB", value_parser = size_of)]
    pub(super) size: u64,
    /// Repair at full speed, ignoring the default repair.rate and repair.transfers.
    #[arg(long)]
    pub(super) unthrottled: bool,
    /// Each node's repair.rate in bytes per second, optionally with KiB, MiB or GiB. Default: the configured rate.
    #[arg(long, value_name = "SIZE", conflicts_with = "unthrottled", value_parser = repair_rate_of)]
    pub(super) rate: Option<u64>,
    /// Number of clients that save small files before and during the repair.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 8, conflicts_with = "unthrottled", value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX))]
    pub(super) clients: u32,
    #[command(flatten)]
    pub(super) span: SecondsArg,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct LeadArgs {
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}

#[derive(Debug, clap::Args)]
pub struct HandshakeArgs {
    /// Number of concurrent clients.
    #[arg(long, allow_negative_numbers = true, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=CLIENTS_MAX))]
    pub(super) clients: u32,
    #[command(flatten)]
    pub(super) span: SecondsArg,
    #[command(flatten)]
    pub(super) runs: Runs,
    #[command(flatten)]
    pub(super) common: Common,
}
