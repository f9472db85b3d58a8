//! The fixed scenarios, one per file. All but `founding` start with a healthy cluster, and all end with
//! [`Cluster::settle`]. `copies` and `tier` contain shared helpers.

mod abandoned;
mod agents;
mod blocks;
mod busy_holder;
mod catch_up;
mod claim;
mod clock_jump;
mod commit_log;
mod copies;
mod corrupt;
mod damaged_holder;
mod decisions;
mod early_removal;
mod expired_receipts;
mod founding;
mod full;
mod global;
mod half_checkpoint;
mod hands;
mod hands_with_a_bucket;
mod histories;
mod keys;
mod large_entries;
mod late_save;
mod leader;
mod linked_copies;
mod load_from_global;
mod local_acks;
mod long_uploads;
mod many_objects;
mod members;
mod operator;
mod outages;
mod partition;
mod patches;
mod power;
mod recall;
mod recovery;
mod refused_save;
mod remove_voter;
mod repair;
mod reply_shares;
mod restore_from_global;
mod retried_claim;
mod rivals;
mod save_load;
mod scrub;
mod series;
mod sick_node;
mod slow_first_save;
mod snapshot_catch_up;
mod storage;
mod surplus;
mod synced;
mod thirty_nodes;
mod tier;
mod tight_disk;
mod upgrade;
mod zone;

use std::time::Duration;

use cairn_node::support::limits::Limits;
use cairn_store::level::Level;
use futures::FutureExt as _;

use self::hands_with_a_bucket as hands_with_a_bucket_and_standbys;
use crate::cluster::Cluster;
use crate::world::{Scenario, Spec, Tiered};

/// A named scenario.
pub struct Play {
    /// The name on the command line.
    pub name: &'static str,
    /// Returns the cluster that the scenario needs.
    pub spec: fn() -> Spec,
    /// Returns the scenario's script.
    pub scenario: fn() -> Scenario,
}

macro_rules! play {
    ($module:ident, $spec:expr) => {
        Play { name: stringify!($module), spec: || $spec, scenario: || whole($module::play) }
    };
}

/// All scenarios.
pub static ALL: &[Play] = &[
    Play {
        name: "founding",
        spec: Spec::default,
        scenario: || Box::new(|cluster| founding::play(cluster).boxed_local()),
    },
    play!(save_load, Spec::default()),
    play!(claim, Spec::default()),
    play!(power, Spec::default()),
    play!(leader, Spec::default()),
    play!(corrupt, Spec::default()),
    play!(blocks, Spec { executors: 5, ..chained() }),
    play!(patches, Spec { executors: 5, step: Duration::from_millis(2), ..Spec::default() }),
    play!(commit_log, Spec { executors: 4, closed: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(series, Spec { step: Duration::from_millis(2), ..Spec::default() }),
    play!(sick_node, Spec { step: Duration::from_millis(5), ..Spec::default() }),
    Play {
        name: "unnoticed_sick_node",
        spec: sick_node::unnoticed_spec,
        scenario: || whole(sick_node::play_unnoticed),
    },
    play!(catch_up, Spec { executors: 4, disk_bytes: catch_up::DISK_BYTES, ..large() }),
    play!(long_uploads, slow_uploads()),
    play!(histories, histories::spec()),
    play!(recall, recall::spec()),
    play!(rivals, Spec { rivals: 2, ..histories::spec() }),
    play!(tight_disk, tight_disk::spec()),
    play!(operator, Spec { executors: 1, rivals: 2, ..histories::spec() }),
    play!(many_objects, Spec { executors: 1, ..Spec::default() }.with_tier(Tiered::Everybody)),
    play!(reply_shares, Spec { executors: 1, ..Spec::default() }),
    play!(busy_holder, Spec { executors: 2, step: Duration::from_millis(5), ..Spec::default() }),
    play!(remove_voter, Spec::default()),
    play!(partition, Spec { executors: 4, storage: 1, ..Spec::default() }),
    play!(snapshot_catch_up, Spec::default()),
    play!(large_entries, large_entries::spec()),
    play!(slow_first_save, Spec { executors: 3, storage: 1, ..Spec::slow() }),
    play!(local_acks, Spec { executors: 4, zones: 2, ..Spec::default() }),
    play!(clock_jump, Spec { executors: 4, ..Spec::default() }),
    play!(expired_receipts, Spec::default()),
    play!(refused_save, Spec::default()),
    play!(retried_claim, Spec { executors: 4, ..Spec::default() }),
    play!(members, Spec { executors: 4, storage: 1, ..Spec::repairing() }),
    play!(recovery, Spec { executors: 5, storage: 1, ..Spec::repairing() }),
    play!(repair, Spec { executors: 5, storage: 1, ..Spec::repairing() }),
    play!(full, Spec { executors: 5, ..Spec::repairing() }),
    play!(damaged_holder, Spec { executors: 4, storage: 1, ..Spec::repairing() }),
    play!(zone, Spec { executors: 6, zones: 3, ..Spec::repairing() }),
    play!(linked_copies, Spec { step: Duration::from_millis(5), ..Spec::repairing() }),
    play!(
        early_removal,
        Spec { executors: 4, late: 1, closed: true, step: Duration::from_millis(5), ..Spec::default() }
    ),
    play!(abandoned, Spec { executors: 5, step: Duration::from_millis(5), ..Spec::default() }),
    play!(scrub, Spec::repairing()),
    play!(surplus, Spec { executors: 5, ..Spec::repairing().unscrubbed() }),
    play!(
        thirty_nodes,
        Spec { executors: 22, storage: 8, zones: 5, step: Duration::from_millis(5), ..Spec::repairing() }
    ),
    play!(upgrade, Spec { executors: 5, late: 1, supports: Level::FIRST, ..Spec::default() }),
    play!(keys, Spec { executors: 5, late: 2, step: Duration::from_millis(2), ..Spec::default() }),
    play!(storage, Spec { executors: 2, storage: 2, ..Spec::default() }),
    play!(agents, Spec { storage: 1, applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(synced, Spec { storage: 1, applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(half_checkpoint, Spec { applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(hands, Spec { applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    Play { name: "hands_with_a_witness", spec: hands::witnessed_spec, scenario: || whole(hands::play) },
    play!(hands_with_a_bucket, hands_with_a_bucket::spec()),
    play!(hands_with_a_bucket_and_standbys, Spec { are_rivals_fenced: true, ..hands_with_a_bucket::spec() }),
    play!(outages, Spec { applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(late_save, Spec { applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    play!(decisions, Spec { applications: true, step: Duration::from_millis(5), ..Spec::default() }),
    // At least one of any three machines has global storage, so every version with two replicas can be archived.
    play!(global, Spec { executors: 4, storage: 1, ..tiered(Tiered::AllBut(2)) }),
    play!(load_from_global, Spec { executors: 4, storage: 1, ..tiered(Tiered::Only(&["n1", "n2", "s1"])) }),
    play!(restore_from_global, Spec { executors: 4, storage: 1, ..tiered(Tiered::Everybody) }),
];

/// Returns a cluster with global storage, for a long scenario.
fn tiered(who: Tiered) -> Spec {
    Spec { step: Duration::from_millis(2), ..Spec::repairing().unscrubbed().with_tier(who) }
}

/// Returns a cluster in which versions of a few blocks travel like large ones, and not as patches.
fn chained() -> Spec {
    let spec = Spec { step: Duration::from_millis(2), ..Spec::default() };
    Spec { limits: Limits { large_bytes: 2 << 20, uses_patches: false, ..spec.limits }, ..spec }
}

/// Returns a cluster in which a patched state of a few blocks counts as large.
fn large() -> Spec {
    let spec = Spec { step: Duration::from_millis(5), ..Spec::default() };
    Spec { limits: Limits { large_bytes: 2 << 20, reserve: 1 << 20, ..spec.limits }, ..spec }
}

/// Returns such a cluster with slow uploads to global storage.
fn slow_uploads() -> Spec {
    let spec = large().with_tier(Tiered::Everybody);
    Spec { limits: Limits { archive_rate: long_uploads::RATE, ..spec.limits }, ..spec }
}

/// Wraps a script so that it starts and ends with a healthy cluster.
fn whole<F>(play: fn(Cluster) -> F) -> Scenario
where
    F: Future<Output = anyhow::Result<()>> + 'static,
{
    Box::new(move |cluster| {
        async move {
            cluster.ready().await?;
            play(cluster.clone()).await?;
            cluster.settle().await
        }
        .boxed_local()
    })
}
