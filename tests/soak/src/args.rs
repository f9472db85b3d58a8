//! Command-line arguments of `soak`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, Subcommand, ValueEnum, value_parser};

/// Inject faults into a cluster of real processes and check that no acknowledged data is lost.
///
/// Exits with 0 if all checks pass, 1 if any fails, and 77 if the soak cannot run on this machine.
#[derive(Debug, Parser)]
#[command(name = "soak", max_term_width = 100, disable_help_subcommand = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(crate) trouble: FaultKind,
    /// Random seed. The same seed injects the same faults, but not with the same timing.
    #[arg(long, global = true, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Output format.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(crate) output: Format,
    /// Parent directory for the nodes' data directories, which are kept if a check fails. Defaults to the temporary
    /// directory.
    #[arg(long, global = true)]
    pub(crate) dir: Option<PathBuf>,
    /// Run open clusters, which send copies with sendfile instead of TLS. Those of `partition` are always open.
    #[arg(long, global = true)]
    pub(crate) open: bool,
    /// Use the executables in DIR instead of building them.
    #[arg(long, global = true, value_name = "DIR")]
    pub(crate) programs: Option<PathBuf>,
}

/// Returns whether the `--seconds` limit has been reached. Without a limit, a soak runs until it has done all
/// requested work.
pub(crate) fn is_over(seconds: Option<u64>, spent: Duration) -> bool {
    seconds.is_some_and(|seconds| spent.as_secs() >= seconds)
}

/// Output format of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable table.
    Table,
    /// One JSON document.
    Json,
}

#[derive(Debug, Subcommand)]
pub(crate) enum FaultKind {
    /// Kill one or more nodes of a `cairnd dev` cluster at a time, and restart them.
    Kill(KillArgs),
    /// Crash nodes at every crash point. Needs a build with crash points.
    Crash(CrashArgs),
    /// Simulate power cuts: shut down the nodes' ext4 or XFS images without flushing the journal. Needs root.
    Power(PowerArgs),
    /// Kill an application together with its node, and measure the downtime.
    Failover(FailoverArgs),
    /// Fill the disks of nodes, then free the space. Needs root.
    Full(RoundArgs),
    /// Make system calls of nodes fail. Needs strace.
    Eio(RoundArgs),
    /// Delay every fsync of some nodes. Needs strace.
    Slow(RoundArgs),
    /// Suspend nodes for longer than an election takes, then resume them.
    Stall(RoundArgs),
    /// Partition the network between nodes, in one direction or both. Needs root.
    Partition(RoundArgs),
}

impl FaultKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Kill(_) => "kill",
            Self::Crash(_) => "crash",
            Self::Power(_) => "power",
            Self::Failover(_) => "failover",
            Self::Full(_) => "full",
            Self::Eio(_) => "eio",
            Self::Slow(_) => "slow",
            Self::Stall(_) => "stall",
            Self::Partition(_) => "partition",
        }
    }
}

/// Arguments of `soak kill`.
#[derive(Debug, clap::Args)]
pub(crate) struct KillArgs {
    /// Stop after N kills.
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) kills: u64,
    /// Stop after at most N seconds, not counting audits.
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// Run a full audit every N kills.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = value_parser!(u64).range(1..))]
    pub(crate) audit_every: u64,
}

/// Arguments of `soak crash`.
#[derive(Debug, clap::Args)]
pub(crate) struct CrashArgs {
    /// Stop when every crash point has been hit N times.
    #[arg(long, value_name = "N", default_value_t = 50)]
    pub(crate) hits: u64,
    /// Stop after at most N seconds, not counting audits and the recovery test.
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// Use only N crash points, chosen by the seed. Defaults to all.
    #[arg(long, value_name = "N")]
    pub(crate) sample: Option<usize>,
    /// Use only the crash points whose names contain one of these words.
    #[arg(long, value_name = "WORD", value_delimiter = ',')]
    pub(crate) only: Vec<String>,
    /// Run a full audit every N hits.
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u64).range(1..))]
    pub(crate) audit_every: u64,
}

/// Arguments of `soak power`.
#[derive(Debug, clap::Args)]
pub(crate) struct PowerArgs {
    /// Stop after N power cuts.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) rounds: u64,
    /// Stop after at most N seconds.
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// File system to test. By default, half of the rounds run on each.
    #[arg(long, value_enum)]
    pub(crate) fs: Option<FileSystem>,
}

/// Arguments of `soak failover`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FailoverArgs {
    /// Stop after N rounds.
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub(crate) rounds: u64,
    /// Stop after at most N seconds.
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// Lease duration of the agents.
    #[arg(long, value_name = "TIME", default_value = "2s")]
    pub(crate) lease: String,
    /// Use a static state of N MiB, and measure the time until the command starts instead of until it replies.
    #[arg(long, value_name = "N")]
    pub(crate) mib: Option<u64>,
}

/// A file system that can be shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileSystem {
    /// ext4.
    Ext4,
    /// XFS.
    Xfs,
}

impl FileSystem {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ext4 => "ext4",
            Self::Xfs => "xfs",
        }
    }
}

/// Arguments of the soaks that run in rounds.
#[derive(Debug, clap::Args)]
pub(crate) struct RoundArgs {
    /// Stop after N rounds.
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) rounds: u64,
    /// Stop after at most N seconds.
    #[arg(long, value_name = "N")]
    pub(crate) seconds: Option<u64>,
    /// Run a full audit every N rounds.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = value_parser!(u64).range(1..))]
    pub(crate) audit_every: u64,
}
