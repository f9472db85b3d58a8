//! A node's counters and histograms. Values that can be looked up are not counted here: `/metrics` reads them on
//! request.

use std::time::Duration;

use cairn_client_protocol::api::Code;
use cairn_client_protocol::status_file::CODES;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;

/// Histogram buckets as first bound in seconds, factor and count: from 1 ms to almost nine minutes.
const BUCKETS: (f64, f64, u16) = (0.001, 2.0, 20);

/// Label for the direction of a transfer, relative to this node.
type Direction = [(&'static str, &'static str); 1];

/// A node's counters since it started.
#[derive(Clone, Debug)]
pub struct Metrics {
    /// Payload bytes sent to new holders and to loaders.
    pub sent: Counter,
    /// Payload bytes received.
    pub received: Counter,
    /// Bytes of new copies that were taken from an earlier version on this node.
    pub reused: Counter,
    /// Number of copies that were stored as a patch.
    pub patches: Counter,
    /// Number of new bases that were written for patched copies.
    pub compactions: Counter,
    /// Number of copies and transfers that failed verification.
    pub checksum_failures: Counter,
    /// Bytes read by scrubbing.
    pub scrubbed: Counter,
    /// Payload bytes uploaded to global storage.
    pub archived: Counter,
    /// Payload bytes downloaded from global storage.
    pub recalled: Counter,
    /// Number of failed attempts to archive a version.
    pub archive_failures: Counter,
    transfers: Family<Direction, Counter>,
    save_failures: Family<[(&'static str, String); 1], Counter>,
    saves: Histogram,
    loads: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        let transfers = Family::<Direction, Counter>::default();
        let way = |direction| transfers.get_or_create(&[("direction", direction)]).clone();
        let (sent, received) = (way("sent"), way("received"));
        let (first, factor, count) = BUCKETS;
        let times = || Histogram::new(exponential_buckets(first, factor, count));
        let checksum_failures = Counter::default();
        let scrubbed = Counter::default();
        let (archived, recalled) = (way("archived"), way("recalled"));
        let archive_failures = Counter::default();
        let (saves, loads) = (times(), times());
        let save_failures = Family::<_, Counter>::default();
        // A series that exists from the start shows its first failure as an increase.
        for code in CODES.into_iter().filter(|code| *code != "io") {
            save_failures.get_or_create(&[("code", code.to_owned())]).inc_by(0);
        }
        Self {
            sent,
            received,
            reused: Counter::default(),
            patches: Counter::default(),
            compactions: Counter::default(),
            checksum_failures,
            scrubbed,
            archived,
            recalled,
            archive_failures,
            transfers,
            save_failures,
            saves,
            loads,
        }
    }
}

impl Metrics {
    /// Records the duration of a committed save.
    pub fn saved(&self, took: Duration) {
        self.saves.observe(took.as_secs_f64());
    }

    /// Counts a save that has failed.
    pub fn save_failed(&self, code: Code) {
        self.save_failures.get_or_create(&[("code", code.to_string())]).inc();
    }

    /// Records the duration of a successful load.
    pub fn loaded(&self, took: Duration) {
        self.loads.observe(took.as_secs_f64());
    }

    /// Registers the metrics. The encoder appends `_total` to the names of counters.
    pub fn register(&self, registry: &mut Registry) {
        let transfers = self.transfers.clone();
        registry.register(
            "cairn_transfer_bytes",
            "Bytes of copies that this node transferred, by direction",
            transfers,
        );
        let failures = self.checksum_failures.clone();
        let help = "Copies and transfers that failed verification";
        registry.register("cairn_checksum_failures", help, failures);
        let help = "Failed attempts to upload a version to global storage";
        registry.register("cairn_global_failures", help, self.archive_failures.clone());
        let help = "Bytes of new copies that were taken from an earlier version instead of being transferred";
        registry.register("cairn_reused_bytes", help, self.reused.clone());
        registry.register(
            "cairn_patches",
            "Copies that were stored as a patch of an earlier one",
            self.patches.clone(),
        );
        registry.register("cairn_compactions", "New bases written for patched copies", self.compactions.clone());
        let help = "Bytes of copies read by scrubbing";
        registry.register("cairn_scrub_bytes", help, self.scrubbed.clone());
        let help = "Failed attempts to save through this node, by error code";
        registry.register("cairn_save_failures", help, self.save_failures.clone());
        let help = "Duration of committed saves through this node";
        registry.register("cairn_save_duration_seconds", help, self.saves.clone());
        let help = "Duration of successful loads on this node";
        registry.register("cairn_load_duration_seconds", help, self.loads.clone());
    }
}
