//! A head is put back to an earlier content, as from a versioned bucket or a backup.

use std::assert_matches;

use bytes::Bytes;
use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use cairn_store::time::WallTime;
use futures::executor::block_on;

use super::machine::Machine;
use crate::format::flaw::Flaw;
use crate::format::head::Hold;
use crate::format::step::Step;
use crate::{Choice, Error, Tip, Writer, repair_head, verify};

type Stored = (Bytes, WallTime);

fn copy_head(machine: &Machine) -> Stored {
    machine.store.shelf().objects[&machine.history.key("head")].clone()
}

fn put_back(machine: &Machine, head: Stored) {
    machine.store.shelf().objects.insert(machine.history.key("head"), head);
}

fn take(machine: &Machine) -> Result<Writer, Error> {
    let found = block_on(machine.history.head())?.unwrap();
    block_on(Writer::take(&machine.history, Some(found.clone()), found.head.terms))
}

#[test]
fn head_of_an_earlier_writer_fails_every_operation_until_it_is_repaired() {
    for hold in [Hold::Released, Hold::LeaseMs(1), Hold::Removed] {
        let mut machine = Machine::new(1024, Retention::default());
        let former = take(&machine).unwrap();
        block_on(former.change_terms(|terms| terms.hold = hold)).unwrap();
        let earlier = copy_head(&machine);
        machine.restart(&[1]);
        machine.work(3);
        let newest = machine.path().last().unwrap().to;
        put_back(&machine, earlier);

        let before = machine.store.shelf().objects.clone();
        let history = &machine.history;
        let results = [
            take(&machine).map(drop),
            block_on(Tip::read(history)).map(drop),
            block_on(verify(history)).map(drop),
            block_on(history.versions()).map(drop),
            machine.load(Choice::Newest).map(drop),
            block_on(former.sweep()).map(drop),
        ];
        for result in results {
            let is_stale = matches!(result, Err(Error::Unreadable { flaw: Flaw::Stale { head: 2, listed: 3 }, .. }));
            assert!(is_stale, "{hold:?}: {result:?}");
        }
        assert!(machine.store.shelf().objects == before);

        assert_eq!(block_on(repair_head(history)).unwrap().unwrap().version, newest);
        machine.restart(&[1]);
        block_on(machine.writer.sweep()).unwrap();
        machine.assert_restorable();
    }
}

#[test]
fn any_earlier_head_of_the_same_writer_leads_to_the_newest_version() {
    // The larger state gets spans, and the sweeps delete the objects that the earlier heads name.
    for size in [16, 100_000] {
        let mut machine = Machine::new(size, Retention::default());
        let mut heads = vec![copy_head(&machine)];
        for _ in 0..8 {
            machine.work(9);
            block_on(machine.writer.sweep()).unwrap();
            heads.push(copy_head(&machine));
        }
        let objects = machine.store.shelf().objects.clone();
        for head in heads {
            machine.store.shelf().objects.clone_from(&objects);
            put_back(&machine, head);
            machine.assert_restorable();
            machine.restart(&[1]);
            assert_eq!(machine.writer.newest(), Version(73));
            machine.compact();
            block_on(machine.writer.sweep()).unwrap();
            machine.assert_restorable();
        }
    }
}

#[test]
fn safety_pins_outlast_an_earlier_head_and_a_repair() {
    for needs_repair in [false, true] {
        let mut machine = Machine::new(1024, Retention::default());
        let first = machine.bytes.clone();
        block_on(machine.writer.confirm()).unwrap();
        let earlier = copy_head(&machine);
        if needs_repair {
            machine.restart(&[1]);
        }
        machine.shrink_to(400);
        machine.work(2);
        let fourth = machine.bytes.clone();
        machine.shrink_to(100);
        machine.work(40);
        put_back(&machine, earlier);

        assert_eq!(block_on(repair_head(&machine.history)).unwrap().is_some(), needs_repair);
        machine.restart(&[1]);
        block_on(machine.writer.change_terms(|terms| terms.retention = Retention::default())).unwrap();
        block_on(machine.writer.sweep()).unwrap();
        assert_eq!(machine.safety_pins(), [1, 4]);
        assert!(machine.load(Choice::Number(Version(1))).unwrap() == first);
        assert!(machine.load(Choice::Number(Version(4))).unwrap() == fourth);
    }
}

#[test]
fn head_that_a_successor_has_just_replaced_is_not_stale() {
    let mut machine = Machine::new(1024, Retention::default());
    let former = take(&machine).unwrap();
    let found = block_on(machine.history.head()).unwrap().unwrap();
    machine.restart(&[1]);
    machine.work(1);
    assert!(matches!(
        block_on(Writer::take(&machine.history, Some(found.clone()), found.head.terms)),
        Err(Error::Taken)
    ));
    assert_matches!(block_on(former.sweep()), Err(Error::Taken));
}

#[test]
fn writer_never_replaces_a_head_with_its_own_token_and_a_later_version() {
    let machine = Machine::new(1024, Retention::default());
    block_on(machine.writer.confirm()).unwrap();
    // The original of a machine that was resumed from a snapshot of its memory has confirmed version 2.
    let mut found = block_on(machine.history.head()).unwrap().unwrap();
    let base = found.head.path[0];
    found.head.path = vec![Step { to: Version(2), ..base }];
    block_on(machine.history.replace_head(&found.head, Some(&found.tag))).unwrap().unwrap();
    assert_matches!(block_on(machine.writer.confirm()), Err(Error::Taken));
}
