//! Fuzz target for metadata backups, which `cairn meta` reads from untrusted files.

use std::assert_matches;

use cairn_store::meta::{Backup, RestoreStep, State};

use crate::snapshot::STATE_V8;
use crate::{crc, named};

/// Fixture from the store's tests, with every kind of record.
const BACKUP_V1: &[u8] = include_bytes!("../../../store/fixtures/backup-v1-of-7.bin");

/// Parses `bytes` as a backup file, both unchanged and with corrected checksums.
pub fn run(bytes: &[u8]) {
    read(bytes);
    read(&crc::records(bytes));
}

fn read(bytes: &[u8]) {
    let Ok(backup) = Backup::read(&mut &bytes[..]) else { return };
    let written: Vec<u8> = backup.records().flat_map(|record| record.expect("a decoded backup encodes")).collect();
    let expected = backup.at_lowest_level();
    assert_eq!(Backup::read(&mut &written[..]).expect("an encoded backup decodes"), expected);
    assert!(backup.key_batches().all(|batch| !batch.is_empty()));
    assert_eq!(backup.attribute_batches().flatten().count(), backup.state.attributes.len());
    // Restoring any backup yields a `Begin` step, the segments, and an `End` step.
    let steps: Vec<RestoreStep> = backup.steps().expect("a decoded backup has a cluster id").collect();
    assert_matches!(steps.first(), Some(RestoreStep::Begin { .. }));
    assert_matches!(steps.last(), Some(RestoreStep::End { .. }));
    let segments = steps.iter().map(|step| match step {
        RestoreStep::Segments { segments, .. } => segments.len(),
        RestoreStep::Begin { .. } | RestoreStep::Archives { .. } | RestoreStep::End { .. } => 0,
    });
    let with_versions = backup.state.segments.values().filter(|segment| !segment.versions.is_empty());
    assert_eq!(segments.sum::<usize>(), with_versions.count());
}

/// Returns a backup with every kind of record, one with keys, and one that belongs to no cluster.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let nobody = Backup { taken: Default::default(), state: State::default() };
    let nobody: Vec<u8> = nobody.records().flat_map(Result::unwrap).collect();
    let keys = Backup { taken: Default::default(), state: State::read(&mut &STATE_V8[..]).unwrap() };
    let keys: Vec<u8> = keys.records().flat_map(Result::unwrap).collect();
    named([("everything", BACKUP_V1.to_vec()), ("keys", keys), ("nobody", nobody)])
}
