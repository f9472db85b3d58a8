//! Limits, time-outs and intervals of a node.

use std::time::Duration;

use cairn_store::archive::Policy;
use cairn_store::archive::history::Layout;
use cairn_store::digest::BLOCK_BYTES;
use cairn_store::disk::SMALL_BYTES_MAX;

use crate::env::PayloadLimits;

/// Limits, time-outs and intervals of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Maximum number of concurrent transfers. Applies separately to transfers that peers start, to this node's
    /// pushes, to saves, and to loads.
    pub transfers: usize,
    /// Maximum number of client connections per port.
    pub connections: usize,
    /// Maximum number of concurrent requests per connection.
    pub requests: usize,
    /// Time-out of a connection's handshake.
    pub handshake: Duration,
    /// Time without progress after which a transfer is aborted.
    pub idle: Duration,
    /// Minimum average rate of a transfer, in bytes per second. Slower transfers are aborted.
    pub rate_min: u64,
    /// Maximum size of a copy that travels in one message and goes through the journal, in bytes. Only the simulation
    /// lowers it.
    pub small_bytes: u64,
    /// Number of copies in one part of the journal from which their files are deferred. Only the simulation changes it.
    pub busy_copies: usize,
    /// Number of commits within one to two seconds from which a leader delays its notices. Only the simulation changes it.
    pub busy_commits: usize,
    /// Gap between two appends to a member that does not vote, for each such member and up to a limit. Only the
    /// simulation changes it.
    pub gap_per_non_voter: Duration,
    /// Minimum size of a version that travels along a chain, and of a part that one of several holders sends, in bytes.
    /// Only the simulation changes it.
    pub large_bytes: u64,
    /// Minimum size of each file of a commit log, in bytes. Only the simulation changes it.
    pub log_part_bytes: usize,
    /// Whether versions travel and are stored as patches. Only the simulation turns it off.
    pub uses_patches: bool,
    /// Disk space that saves leave free, in bytes (R17).
    pub reserve: u64,
    /// Whether this is the node of one command. It shares the disk with a program, whose reserve stays free too.
    pub is_embedded: bool,
    /// Shortest interval of the periodic tasks that only check or measure. Each also has an interval of its own.
    pub upkeep: Duration,
    /// Growth of the metadata from which only local keys can register names, in bytes.
    pub metadata: u64,
    /// Time without a heartbeat reply after which the leader marks a node down.
    pub down_after: Duration,
    /// Log time for which a node must be down before its copies are re-replicated.
    pub repair_after: Duration,
    /// Maximum rate of repair transfers to a node, in bytes per second.
    pub repair_rate: u64,
    /// Maximum number of concurrent repair transfers to a node.
    pub repair_transfers: usize,
    /// Period in which every copy on this node is scrubbed once.
    pub scrub_period: Duration,
    /// Maximum rate of scrubbing, in bytes per second.
    pub scrub_rate: u64,
    /// Archive policy of segments that have none of their own.
    pub archive: Policy,
    /// The form of the uploads.
    pub layout: Layout,
    /// Maximum number of concurrent background uploads to global storage.
    pub archive_transfers: usize,
    /// Maximum rate of background uploads, in bytes per second.
    pub archive_rate: u64,
    /// Longest time for which a stopping node continues its uploads.
    pub archive_at_stop: Duration,
    /// Interval between scans of global storage for unreferenced objects.
    pub sweep_every: Duration,
    /// Interval between metadata backups to global storage.
    pub backup_every: Duration,
    /// Number of metadata backups to keep.
    pub backups: usize,
    /// Interval at which an idle leader appends an empty entry to advance log time (R4).
    pub tick: Duration,
    /// Polling interval of the background workers.
    pub work: Duration,
    /// Whether the HTTP port of a closed cluster shows the names of segments to other machines.
    pub http_names: bool,
}

impl Limits {
    /// Returns the limits of one transfer.
    pub fn payload(&self) -> PayloadLimits {
        PayloadLimits { idle: self.idle, rate_min: self.rate_min, rate_max: 0, block_bytes: BLOCK_BYTES }
    }

    /// Returns the limits of one repair transfer, which gets an equal share of the repair rate.
    pub fn repair_payload(&self) -> PayloadLimits {
        let transfers = u64::try_from(self.repair_transfers).unwrap_or(u64::MAX).max(1);
        PayloadLimits { rate_max: (self.repair_rate / transfers).max(1), ..self.payload() }
    }

    /// Returns the limits of one background upload, which gets an equal share of the node's upload rate.
    pub fn archive_payload(&self) -> PayloadLimits {
        let transfers = u64::try_from(self.archive_transfers).unwrap_or(u64::MAX).max(1);
        PayloadLimits { rate_max: (self.archive_rate / transfers).max(1), ..self.payload() }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            transfers: 64,
            connections: 4096,
            requests: 1024,
            handshake: Duration::from_secs(5),
            idle: Duration::from_secs(15),
            rate_min: 64 << 10,
            small_bytes: SMALL_BYTES_MAX,
            busy_copies: 64,
            busy_commits: 32,
            gap_per_non_voter: Duration::from_millis(5),
            large_bytes: 8 << 20,
            log_part_bytes: cairn_store::commit_log::LOG_PART_BYTES,
            uses_patches: true,
            reserve: 64 << 20,
            is_embedded: false,
            upkeep: Duration::ZERO,
            metadata: 1 << 30,
            down_after: Duration::from_secs(3),
            repair_after: Duration::from_secs(600),
            repair_rate: 32 << 20,
            repair_transfers: 2,
            scrub_period: Duration::from_hours(7 * 24),
            scrub_rate: 32 << 20,
            archive: Policy::Background,
            layout: Layout::Plain,
            archive_transfers: 2,
            archive_rate: 64 << 20,
            archive_at_stop: Duration::from_secs(15),
            sweep_every: Duration::from_secs(3600),
            backup_every: Duration::from_secs(3600),
            backups: 24,
            tick: Duration::from_secs(10),
            work: Duration::from_millis(500),
            http_names: false,
        }
    }
}
