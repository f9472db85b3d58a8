//! Damaged and missing objects, and changed secrets.

use std::assert_matches;
use std::sync::Arc;

use cairn_store::digest::BLOCK_BYTES;
use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use futures::executor::block_on;

use super::machine::{Machine, history, noise, snapshot};
use super::memory::Memory;
use crate::format::flaw::Flaw;
use crate::format::secrets::Secret;
use crate::format::step::Step;
use crate::{Choice, Error, Snapshot, verify};

#[derive(Clone, Copy, Debug)]
enum Harm {
    Flip,
    Truncate,
    Swap,
    Delete,
}

fn harm(machine: &Machine, step: Step, harm: Harm) -> String {
    let key = machine.history.key(step);
    let objects = &mut machine.store.shelf().objects;
    let (bytes, time) = objects.remove(&key).unwrap();
    let (last, rest) = bytes.split_last().unwrap();
    let harmed = match harm {
        Harm::Flip => [rest, &[!last]].concat(),
        Harm::Truncate => rest.to_vec(),
        Harm::Swap => objects.values().next().unwrap().0.to_vec(),
        Harm::Delete => return key,
    };
    objects.insert(key.clone(), (harmed.into(), time));
    key
}

#[test]
fn restore_avoids_a_damaged_object_or_names_the_newest_intact_version() {
    for kind in [Harm::Flip, Harm::Truncate, Harm::Swap, Harm::Delete] {
        let mut machine = Machine::new(1024, Retention::default());
        machine.work(35);
        let path = machine.path();
        let span = harm(&machine, path[1], kind);
        machine.assert_restorable();
        assert_eq!(block_on(verify(&machine.history)).unwrap().lost, [].into());

        let patch = harm(&machine, path[3], kind);
        let error = machine.load(Choice::Newest).unwrap_err();
        assert!(matches!(error, Error::Broken { version: Version(36), intact: Some(Version(34)), .. }), "{error:?}");
        let verified = block_on(verify(&machine.history)).unwrap();
        assert_eq!(Vec::from_iter(verified.flaws.into_keys()), [span, patch], "{kind:?}");
        assert_eq!(verified.lost, [Version(36)].into());
    }
}

#[test]
fn restore_changes_its_path_in_the_middle_of_a_version() {
    let mut machine = Machine::new(3 * BLOCK_BYTES, Retention::default());
    machine.work(1);
    machine.restart(&[2, 1]);
    machine.compact();
    harm(&machine, machine.path()[0], Harm::Flip);
    machine.assert_restorable();
}

#[test]
fn sweep_that_misses_an_object_deletes_nothing_and_causes_a_base() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.work(34);
    harm(&machine, machine.path()[2], Harm::Delete);
    assert_matches!(block_on(machine.writer.sweep()), Err(Error::Unreadable { flaw: Flaw::Missing, .. }));
    assert_eq!(machine.versions().len(), 33);
    machine.compact();
    block_on(machine.writer.sweep()).unwrap();
    assert_eq!(machine.versions(), [35]);
    machine.assert_restorable();
}

#[test]
fn new_writer_confirms_a_damaged_path_only_after_a_base() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.work(2);
    harm(&machine, machine.path()[1], Harm::Flip);
    machine.restart(&[1]);
    assert_matches!(block_on(machine.writer.confirm()), Err(Error::Broken { .. }));
    block_on(machine.writer.append(machine.saved.as_ref().unwrap(), None)).unwrap();
    assert_eq!(machine.path().len(), 1);
    machine.assert_restorable();
}

#[test]
fn wrong_local_bytes_fail_the_restore() {
    let machine = Machine::new(1024, Retention::default());
    let wrong = Snapshot { content: Arc::new(noise(1, 1024)), ..snapshot(Version(2), 0, &machine.bytes) };
    block_on(machine.writer.append(&wrong, None)).unwrap();
    assert_matches!(machine.load(Choice::Newest), Err(Error::Broken { .. }));
    assert_eq!(block_on(verify(&machine.history)).unwrap().lost, [Version(2)].into());
}

#[test]
fn lost_head_or_wrong_secret_is_not_an_empty_history() {
    assert_eq!(block_on(history(&Memory::default(), &[1]).head()).unwrap(), None);
    let machine = Machine::new(1024, Retention::default());
    let head = |secret| block_on(history(&machine.store, &[secret]).head()).unwrap_err().to_string();
    assert_eq!(head(2), format!("names/team=app/head needs the encryption key {}", Secret([1; 32]).id()));
    machine.store.shelf().objects.remove("names/team=app/head");
    assert!(block_on(machine.writer.confirm()).is_err());
    assert_eq!(head(1), "names/team=app/head is missing or truncated");
}

#[test]
fn earlier_secret_is_needed_until_its_versions_expire() {
    let mut machine = Machine::new(1024, Retention::default());
    machine.work(2);
    machine.restart(&[2, 1]);
    machine.compact();
    machine.work(1);
    let needed = || block_on(verify(&machine.history)).unwrap().secrets;
    assert_eq!(needed().len(), 2);
    block_on(machine.writer.sweep()).unwrap();
    assert_eq!(needed(), [Secret([2; 32]).id()].into());
    machine.restart(&[2]);
    machine.assert_restorable();
}

#[test]
fn rebuilt_head_has_every_version_and_no_late_upload_of_a_former_writer() {
    let mut machine = Machine::new(100_000, Retention::default());
    machine.work(20);
    let found = block_on(machine.history.head()).unwrap().unwrap();
    let former = block_on(crate::Writer::take(&machine.history, Some(found.clone()), found.head.terms)).unwrap();
    machine.restart(&[1]);
    machine.work(20);
    for late in [22, 50] {
        block_on(former.append(&snapshot(Version(late), 0, b"late"), None)).unwrap();
    }
    let repair = |secret| block_on(crate::repair_head(&history(&machine.store, &[secret])));
    assert_eq!(repair(1).unwrap(), None);
    let key = machine.history.key("head");
    for remains in [None, Some(30)] {
        let (head, time) = machine.store.shelf().objects.remove(&key).unwrap();
        machine.store.shelf().objects.extend(remains.map(|length| (key.clone(), (head.slice(..length), time))));
        assert!(repair(2).is_err());
        assert_eq!(repair(1).unwrap().unwrap().version, Version(41));
        assert_eq!(machine.versions(), Vec::from_iter(1..=41));
        assert_eq!(machine.load(Choice::Number(Version(22))).unwrap().len(), 100_000);
        machine.assert_restorable();
    }
    machine.store.shelf().objects.retain(|name, _| *name != key && !name.contains(&Step::prefix(3, Version(40))));
    assert_matches!(repair(1), Ok(Some(crate::Repaired { version: Version(39), newest: Version(41), .. })));
}

#[test]
fn kill_at_any_step_of_an_upload_or_a_sweep_keeps_the_confirmed_version() {
    let is_completed_after = |requests: usize| {
        let mut machine = Machine::new(1000, Retention::default());
        machine.work(31);
        let confirmed = machine.path().last().unwrap().to;
        let before = machine.bytes.clone();
        machine.bytes[0] ^= 1;
        let next = snapshot(confirmed.next(), 99_000, &machine.bytes);
        let parent = machine.saved.take().map(|snapshot| crate::Parent { snapshot, changed: None });
        machine.store.shelf().requests_left = Some(requests);
        let mut is_confirmed = false;
        let swept = block_on(async {
            machine.writer.append(&next, parent).await?;
            machine.writer.compact(&next).await?;
            is_confirmed = machine.writer.confirm().await? > confirmed;
            machine.writer.sweep().await
        });
        machine.store.shelf().requests_left = None;
        machine.restart(&[1]);
        block_on(machine.writer.sweep()).unwrap();
        let found = machine.load(Choice::Newest).unwrap();
        assert!(found == machine.bytes || found == before && !is_confirmed, "after {requests} requests");
        assert!(block_on(verify(&machine.history)).unwrap().lost.is_empty());
        swept.is_ok()
    };
    // The sweep alone deletes 32 patches.
    assert!((0..100).position(is_completed_after) > Some(32));
}
