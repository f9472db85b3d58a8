//! The objects that one writer creates and deletes.

use std::assert_matches;
use std::time::Duration;

use cairn_store::digest::BLOCK_BYTES;
use cairn_store::patch::{Edit, Patch};
use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use cairn_store::time::WallTime;
use futures::executor::block_on;

use super::machine::{Machine, history, load, noise, snapshot};
use super::memory::Memory;
use crate::{Choice, Error, Parent};

const DAY_MS: u64 = 86_400_000;

fn ends(machine: &Machine) -> Vec<u64> {
    machine.path().iter().map(|step| step.to.0).collect()
}

#[test]
fn upload_is_one_request_and_spans_keep_the_path_short() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.store.shelf().requests = 0;
    machine.work(1024 + 32 + 2);
    assert_eq!(machine.store.shelf().requests, 1058 + 33);
    assert_eq!(ends(&machine), [1, 1025, 1057, 1058, 1059]);
    block_on(machine.writer.sweep()).unwrap();
    assert_eq!(machine.versions(), ends(&machine));
    machine.assert_restorable();
}

#[test]
fn span_covers_a_former_writers_patches_that_cut_and_extend_the_state() {
    let mut machine = Machine::new(4096, Retention::default());
    for size in [1000, 0, 5000] {
        machine.bytes.resize(size, 0);
        machine.save();
        machine.assert_restorable();
    }
    machine.restart(&[1]);
    machine.work(29);
    assert_eq!(ends(&machine), [1, 33]);
    machine.assert_restorable();
}

#[test]
fn changed_pages_are_trimmed_and_holes_have_no_data() {
    let mut machine = Machine::new(2 * BLOCK_BYTES + 5, Retention::default());
    machine.bytes[4096..65536].fill(0);
    machine.bytes[BLOCK_BYTES - 1..=BLOCK_BYTES].fill(7);
    let edits = vec![Edit::hole(4096..65536), Edit::data(BLOCK_BYTES as u64 - 4096..BLOCK_BYTES as u64 + 4096)];
    let changed = Patch::checked(machine.bytes.len() as u64, edits).ok();
    let parent = Parent { snapshot: machine.saved.take().unwrap(), changed };
    block_on(machine.writer.append(&snapshot(Version(9), 0, &machine.bytes), Some(parent))).unwrap();
    assert!(machine.path()[1].size < 1024);
    machine.assert_restorable();
}

#[test]
fn base_replaces_heavy_patches_and_a_rewritten_state_is_sent_once() {
    let mut machine = Machine::new(1_200_000, Retention::default());
    let mut rewrite = |seed, length| {
        machine.bytes[..length].copy_from_slice(&noise(seed, length));
        machine.store.shelf().requests = 0;
        machine.save();
        let requests = machine.store.shelf().requests;
        (requests, ends(&machine))
    };
    assert_eq!(rewrite(1, 500_000), (1, vec![1, 2]));
    assert_eq!(rewrite(2, 500_000), (1, vec![1, 2, 3]));
    assert_eq!(rewrite(3, 500_000), (2, vec![4]));
    assert_eq!(rewrite(4, 700_000), (1, vec![5]));
    machine.assert_restorable();
}

#[test]
fn number_is_never_given_to_other_bytes_and_a_wrong_parent_is_ignored() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.restart(&[1]);
    block_on(machine.writer.append(machine.saved.as_ref().unwrap(), None)).unwrap();
    machine.bytes[0] ^= 1;
    let other = snapshot(Version(1), 0, &machine.bytes);
    assert_matches!(block_on(machine.writer.append(&other, None)), Err(Error::NotNext(..)));
    machine.saved = Some(other);
    machine.work(1);
    assert_eq!(ends(&machine), [2]);
}

#[test]
fn time_chooses_the_last_version_before_it() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.work(1);
    let second = machine.bytes.clone();
    machine.work(1);
    for time in [2000, 2999] {
        assert_eq!(machine.load(Choice::At(WallTime(time))).unwrap(), second);
    }
    assert_matches!(machine.load(Choice::At(WallTime(999))), Err(Error::NoVersion));
}

#[test]
fn sweep_keeps_the_paths_of_recent_daily_and_pinned_versions() {
    let retention = Retention { within: Some(Duration::from_secs(2)), daily: 2, ..Retention::default() };
    let mut machine = Machine::new(1024, retention);
    machine.work(2);
    block_on(machine.writer.keep([(Version(3), true)]));
    for count in [31, 33, 33] {
        machine.store.shelf().now.0 += DAY_MS;
        machine.work(count);
    }
    // Version 4 has expired, and cannot be added.
    block_on(machine.writer.keep([(Version(3), false), (Version(4), true)]));
    block_on(machine.writer.confirm()).unwrap();
    machine.restart(&[1]);
    // Idle time expires nothing.
    machine.store.shelf().now.0 += 30 * DAY_MS;
    block_on(machine.writer.sweep()).unwrap();
    assert_eq!(machine.versions(), [1, 2, 3, 33, 65, 66, 67, 97, 98, 99, 100]);
    assert_eq!(machine.store.shelf().objects.len(), 11 + 1);
    block_on(machine.writer.keep([]));
    block_on(machine.writer.change_terms(|terms| terms.retention = Retention::default())).unwrap();
    block_on(machine.writer.sweep()).unwrap();
    assert_eq!(machine.versions(), [1, 33, 65, 97, 98, 99, 100]);
}

#[test]
fn jump_of_either_clock_deletes_no_version() {
    for is_store in [false, true] {
        let mut machine =
            Machine::new(1024, Retention { within: Some(Duration::from_secs(60)), ..Retention::default() });
        machine.skew_ms = DAY_MS;
        machine.work(40);
        match is_store {
            true => machine.store.shelf().now.0 += std::mem::take(&mut machine.skew_ms),
            false => machine.skew_ms += DAY_MS,
        }
        machine.work(1);
        block_on(machine.writer.sweep()).unwrap();
        assert_eq!(machine.versions(), Vec::from_iter(1..=42));
    }
}

/// The fixture must never change. Each line has a key, and its object in hexadecimal.
#[test]
fn history_of_format_1_is_restored() {
    let store = Memory::default();
    for (key, hex) in include_str!("../../fixtures/format-1.txt").lines().filter_map(|line| line.split_once(' ')) {
        let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap());
        store.shelf().objects.insert(key.into(), (bytes.collect(), WallTime(0)));
    }
    let restored = block_on(load(&history(&store, &[1]), Choice::Newest)).unwrap();
    assert_eq!(restored, [&[0; 32], &noise(0, 96)[32..], b"more"].concat());
}
