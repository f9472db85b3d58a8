//! Users' pins: edits beside a writer, a segment's deliveries, and the copy from which a repair restores them.

use std::assert_matches;
use std::collections::BTreeSet;

use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use futures::executor::block_on;

use super::machine::{Machine, snapshot};
use crate::{Choice, Error, PinChange, PinRefusal, Repaired, Writer, repair_head, verify};

const EVERY_THIRD: Retention = Retention { within: None, hourly: 0, daily: 0, every: 3 };

/// Each version is a base, so a sweep keeps none as a parent.
fn save_bases(machine: &Machine, versions: impl IntoIterator<Item = u64>) {
    for version in versions {
        block_on(machine.writer.append(&snapshot(Version(version), version, &version.to_le_bytes()), None)).unwrap();
    }
    block_on(machine.writer.confirm()).unwrap();
}

fn pin(machine: &Machine, version: u64) -> Result<(), PinRefusal> {
    block_on(machine.history.change_pins(PinChange::Pin(Version(version)))).unwrap()
}

fn unpin(machine: &Machine, version: Option<u64>) {
    block_on(machine.history.change_pins(PinChange::Unpin(version.map(Version)))).unwrap().unwrap();
}

fn deliver(machine: &Machine, own: &[u64]) -> BTreeSet<Version> {
    block_on(machine.writer.deliver_pins(|| Some(own.iter().copied().map(Version).collect()))).unwrap()
}

fn pins(machine: &Machine) -> Vec<u64> {
    block_on(machine.history.catalog()).unwrap().iter().filter(|it| it.is_pinned).map(|it| it.version.0).collect()
}

fn sweep(machine: &Machine) -> Vec<u64> {
    block_on(machine.writer.sweep()).unwrap();
    machine.versions()
}

fn lose_head(machine: &mut Machine) -> Repaired {
    machine.store.shelf().objects.remove(&machine.history.key("head"));
    let repaired = block_on(repair_head(&machine.history)).unwrap().unwrap();
    machine.restart(&[1]);
    repaired
}

#[test]
fn edit_pins_only_a_kept_version_and_the_writer_continues() {
    let machine = Machine::new(8, EVERY_THIRD);
    save_bases(&machine, 2..=5);
    assert_eq!([2, 3, 5].map(|version| pin(&machine, version)), [Err(PinRefusal::Expired), Ok(()), Ok(())]);
    assert_matches!(block_on(machine.history.change_pins(PinChange::Pin(Version(6)))), Err(Error::NoVersion));
    save_bases(&machine, 6..=7);
    block_on(machine.writer.change_terms(|terms| terms.retention = Retention::default())).unwrap();
    assert_eq!(sweep(&machine), [3, 5, 7]);
    unpin(&machine, Some(3));
    assert_eq!(sweep(&machine), [5, 7]);
}

#[test]
fn user_pin_outlasts_a_safety_pin_and_an_unpin_ends_both() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.shrink_to(400);
    machine.shrink_to(100);
    pin(&machine, 1).unwrap();
    pin(&machine, 2).unwrap();
    unpin(&machine, Some(2));
    assert_eq!((pins(&machine), machine.safety_pins()), (vec![1], vec![1]));
    assert_eq!(block_on(machine.history.safety_notes()).unwrap().len(), 1);
    // The writer has not seen these edits yet.
    block_on(machine.writer.update_safety_pins(None, |_| false, |_| false)).unwrap();
    assert_eq!((pins(&machine), machine.safety_pins()), (vec![1], vec![]));
    unpin(&machine, None);
    assert!(pins(&machine).is_empty());
}

#[test]
fn history_of_a_mirrored_node_refuses_an_edit() {
    for is_pinned in [false, true] {
        let machine = Machine::new(8, Retention::default());
        block_on(machine.writer.keep([(Version(1), is_pinned)]));
        block_on(machine.writer.confirm()).unwrap();
        assert_eq!(pin(&machine, 1), Err(PinRefusal::Mirrored));
    }
}

#[test]
fn delivery_changes_only_the_pins_that_the_segment_has_changed() {
    let mut machine = Machine::new(8, EVERY_THIRD);
    deliver(&machine, &[1]);
    save_bases(&machine, 2..=4);
    deliver(&machine, &[1, 4]);
    pin(&machine, 3).unwrap();
    unpin(&machine, Some(4));
    machine.restart(&[1]);
    deliver(&machine, &[4]);
    assert_eq!(pins(&machine), [3]);

    let requests = machine.store.shelf().requests;
    deliver(&machine, &[4]);
    assert_eq!(machine.store.shelf().requests, requests);
}

#[test]
fn delivery_corrects_one_that_has_failed_at_any_request() {
    let interrupt = |machine: &Machine, requests: usize, own: &[u64]| {
        machine.store.shelf().requests_left = Some(requests);
        let own = || Some(own.iter().copied().map(Version).collect());
        let has_failed = block_on(machine.writer.deliver_pins(own)).is_err();
        machine.store.shelf().requests_left = None;
        has_failed
    };
    let choices: [&[u64]; 2] = [&[], &[1]];
    for (before, attempted) in [(choices[0], choices[1]), (choices[1], choices[0])] {
        for (after, restarts) in choices.into_iter().flat_map(|after| [(after, false), (after, true)]) {
            for requests in 0.. {
                let mut machine = Machine::new(8, Retention::default());
                deliver(&machine, before);
                if !interrupt(&machine, requests, attempted) {
                    break;
                }
                if restarts {
                    machine.restart(&[1]);
                }
                deliver(&machine, after);
                block_on(machine.writer.confirm()).unwrap();
                assert_eq!(pins(&machine), after, "{before:?}, {requests} requests of {attempted:?}, {restarts}");
            }
        }
    }
}

#[test]
fn pin_that_has_ended_during_its_upload_is_ended_in_the_head() {
    let machine = Machine::new(8, EVERY_THIRD);
    save_bases(&machine, [3]);
    assert_eq!(deliver(&machine, &[2]), [Version(2)].into());
    deliver(&machine, &[]);
    assert!(block_on(machine.writer.pin_earlier(Version(2), Some(&snapshot(Version(2), 2, b"skipped")))).unwrap());
    deliver(&machine, &[]);
    assert!(pins(&machine).is_empty());
}

#[test]
fn skipped_version_is_uploaded_for_its_pin_and_a_repair_keeps_the_later_ones() {
    let mut machine = Machine::new(8, EVERY_THIRD);
    save_bases(&machine, [3, 6]);
    machine.restart(&[1]);
    save_bases(&machine, [7]);
    assert_eq!(deliver(&machine, &[2, 3, 8]), [2, 3].map(Version).into());
    let pin_earlier = |version, snapshot| block_on(machine.writer.pin_earlier(Version(version), snapshot)).unwrap();
    assert_eq!([pin_earlier(2, None), pin_earlier(3, None)], [false, true]);
    assert!(pin_earlier(2, Some(&snapshot(Version(2), 2, b"skipped"))));
    assert_eq!(deliver(&machine, &[2, 3]), [].into());

    assert_matches!(lose_head(&mut machine), Repaired { has_pins: true, has_retention: true, .. });
    assert_eq!((sweep(&machine), pins(&machine)), (vec![2, 3, 6, 7], vec![2, 3]));
    assert_eq!(machine.load(Choice::Number(Version(2))).unwrap(), b"skipped");
}

#[test]
fn repair_keeps_everything_if_a_later_writer_has_uploaded_without_saving_its_rules() {
    let mut machine = Machine::new(8, Retention::default());
    deliver(&machine, &[1]);
    machine.restart(&[1]);
    save_bases(&machine, 2..=4);
    assert_matches!(lose_head(&mut machine), Repaired { has_pins: false, has_retention: false, .. });
    assert_eq!(sweep(&machine), [1, 2, 3, 4]);
    assert_eq!(deliver(&machine, &[1]), [Version(1)].into());
}

#[test]
fn repair_gives_a_mirrored_node_its_pins_and_keeps_its_other_versions() {
    let mut machine = Machine::new(8, Retention::default());
    for newest in 1..=3 {
        save_bases(&machine, (newest > 1).then_some(newest));
        block_on(machine.writer.keep((1..=newest).map(|version| (Version(version), version == 1))));
        block_on(machine.writer.confirm()).unwrap();
        block_on(machine.writer.save_mirrored_pins()).unwrap();
    }
    assert_matches!(lose_head(&mut machine), Repaired { has_pins: true, has_retention: false, .. });
    assert_eq!((sweep(&machine), pins(&machine)), (vec![1, 2, 3], vec![1]));
}

#[test]
fn damaged_rules_are_reported_and_repaired_and_a_purge_deletes_them() {
    let machine = Machine::new(8, Retention::default());
    deliver(&machine, &[1]);
    let key = machine.history.key("rules");
    machine.store.shelf().objects.get_mut(&key).unwrap().0.truncate(60);
    let flawed = || Vec::from_iter(block_on(verify(&machine.history)).unwrap().flaws.into_keys());
    assert_eq!(flawed(), [key]);
    assert_eq!(block_on(repair_head(&machine.history)).unwrap(), None);
    assert!(flawed().is_empty());

    let found = block_on(machine.history.head()).unwrap().unwrap();
    let writer = block_on(Writer::take(&machine.history, Some(found.clone()), found.head.terms)).unwrap();
    block_on(writer.purge()).unwrap();
    assert_eq!(Vec::from_iter(machine.store.shelf().objects.keys().cloned()), [machine.history.key("head")]);
}
