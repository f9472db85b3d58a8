//! Transfers that are interrupted or long, and states that grow.

use std::assert_matches;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::Retention;
use futures::FutureExt;
use futures::executor::block_on;

use super::machine::{Machine, history, noise, snapshot};
use crate::{Choice, DraftRecord, Drafts, Error, Lane, Parent, Restore, Snapshot, Writer, repair_head};

const MIB: usize = 1 << 20;

/// A machine whose drafts survive its restarts, and whose store takes each frame as a part.
struct Resuming {
    machine: Machine,
    disk: Arc<Mutex<Vec<u8>>>,
    drafts: Arc<Drafts>,
}

impl Resuming {
    fn new(size: usize) -> Self {
        let machine = Machine::new(size, Retention::default());
        machine.store.shelf().has_parts = true;
        let disk = Arc::new(serde_json::to_vec(&DraftRecord::default()).unwrap().into());
        let mut resuming = Self { machine, disk, drafts: Arc::default() };
        resuming.restart(&[1]);
        resuming
    }

    fn restart(&mut self, secrets: &[u8]) {
        let disk = self.disk.clone();
        let record = serde_json::from_slice(&disk.lock().unwrap()).unwrap();
        self.drafts = Arc::new(Drafts::new(record, move |record| {
            *disk.lock().unwrap() = serde_json::to_vec(&record).unwrap();
            async {}.boxed()
        }));
        let machine = &mut self.machine;
        machine.history = history(&machine.store, secrets);
        let found = block_on(machine.history.head()).unwrap().unwrap();
        let terms = found.head.terms.clone();
        machine.writer =
            block_on(Writer::take_with(&machine.history, Some(found), terms, self.drafts.clone())).unwrap();
    }

    /// Returns the next version, which has 6 MiB more.
    fn grow(&mut self) -> Snapshot {
        self.machine.bytes.extend(noise(7, 6 * MIB));
        snapshot(self.machine.writer.newest().next(), 0, &self.machine.bytes)
    }

    fn append(&self, next: &Snapshot) -> Result<(), Error> {
        let parent = self.machine.saved.clone().map(|snapshot| Parent { snapshot, changed: None });
        block_on(self.machine.writer.append(next, parent))
    }

    /// Runs `upload` with a store that fails after this number of requests. Returns the MiB that were sent.
    fn sent(&self, requests: Option<usize>, upload: impl FnOnce() -> Result<(), Error>) -> usize {
        let shelf = || self.machine.store.shelf();
        shelf().requests_left = requests;
        shelf().uploaded = 0;
        assert_eq!(upload().is_ok(), requests.is_none());
        shelf().requests_left = None;
        shelf().uploaded / MIB
    }
}

#[test]
fn upload_continues_after_an_outage_and_after_restarts_in_a_later_epoch() {
    let mut it = Resuming::new(MIB);
    let mut next = it.grow();
    assert_eq!(it.sent(Some(3), || it.append(&next)), 2);
    assert_eq!(it.sent(Some(2), || it.append(&next)), 2);
    it.restart(&[1]);
    it.restart(&[1]);
    block_on(it.machine.writer.sweep()).unwrap();
    next.manifest.segment_epoch = Epoch(9);
    assert_eq!(it.drafts.version(Lane::Append), Some(Version(2)));
    assert_eq!(it.sent(None, || it.append(&next)), 2);
    assert_eq!(it.drafts.version(Lane::Append), None);
    // No confirmation is needed before another machine continues.
    it.machine.restart(&[1]);
    block_on(it.machine.writer.sweep()).unwrap();
    it.machine.assert_restorable();
}

#[test]
fn complete_object_of_a_replaced_writer_survives_a_sweep_and_is_not_sent_again() {
    let mut it = Resuming::new(MIB);
    let next = it.grow();
    let former = it.machine.history.clone();
    let found = block_on(former.head()).unwrap().unwrap();
    let successor = block_on(Writer::take_with(&former, Some(found.clone()), found.head.terms, it.drafts.clone()));
    assert_matches!(it.append(&next), Err(Error::Taken));
    it.machine.writer = successor.unwrap();
    block_on(it.machine.writer.sweep()).unwrap();
    assert_eq!(it.sent(None, || it.append(&next)), 0);
    it.machine.assert_restorable();
}

/// The store in memory also fails any test that sends other bytes under a key and a frame's number.
#[test]
fn other_bytes_another_secret_or_another_machines_take_begin_a_new_object() {
    for change in ["bytes", "secret", "take"] {
        let mut it = Resuming::new(MIB);
        let mut next = it.grow();
        it.sent(Some(4), || it.append(&next));
        if change == "take" {
            it.machine.restart(&[1]);
        }
        it.restart(if change == "secret" { &[2, 1] } else { &[1] });
        if change == "bytes" {
            *it.machine.bytes.last_mut().unwrap() ^= 1;
            next = snapshot(Version(2), 0, &it.machine.bytes);
        }
        assert_eq!(it.sent(None, || it.append(&next)), 6, "{change}");
        assert!(it.machine.store.shelf().unfinished.is_empty(), "{change}");
        it.machine.assert_restorable();
    }
}

#[test]
fn spans_continue_beside_a_base_which_continues_after_a_restart() {
    let mut it = Resuming::new(4 * MIB);
    it.restart(&[2, 1]);
    let based = it.machine.saved.clone().unwrap();
    assert_eq!(it.sent(Some(3), || block_on(it.machine.writer.rebase(&based))), 2);
    it.restart(&[2, 1]);
    it.machine.store.shelf().has_parts = false;
    {
        let Machine { writer, store, bytes, saved, .. } = &mut it.machine;
        store.shelf().uploaded = 0;
        let mut rebase = pin!(writer.rebase(&based));
        assert!(rebase.as_mut().now_or_never().is_none());
        for nth in 0..40 {
            bytes[nth] ^= 1;
            let next = snapshot(writer.newest().next(), 0, bytes);
            let parent = saved.replace(next.clone()).map(|snapshot| Parent { snapshot, changed: None });
            block_on(writer.append(&next, parent)).unwrap();
            block_on(writer.shorten(&next)).unwrap();
        }
        block_on(rebase).unwrap();
        assert_eq!(store.shelf().uploaded / MIB, 2);
    }
    assert_eq!(it.machine.path().len(), 1 + 1 + 8);
    it.machine.history = history(&it.machine.store, &[2]);
    it.machine.assert_restorable();
}

#[test]
fn base_that_cannot_continue_gives_way_to_one_of_the_newest_version() {
    let mut it = Resuming::new(4 * MIB);
    it.restart(&[2, 1]);
    let based = it.machine.saved.clone().unwrap();
    it.sent(Some(3), || block_on(it.machine.writer.rebase(&based)));
    it.restart(&[3, 2, 1]);
    assert_eq!(it.sent(None, || block_on(it.machine.writer.rebase(&based))), 0);
    assert_eq!(it.drafts.version(Lane::Rebase), None);
}

#[test]
fn repair_keeps_a_version_that_is_completed_after_a_take_with_a_base_due() {
    let mut it = Resuming::new(MIB);
    it.restart(&[2, 1]);
    let next = it.grow();
    it.sent(Some(3), || it.append(&next));
    it.restart(&[2, 1]);
    it.machine.compact();
    it.append(&next).unwrap();
    it.machine.store.shelf().objects.remove(&it.machine.history.key("head"));
    block_on(repair_head(&it.machine.history)).unwrap();
    it.machine.assert_restorable();
}

#[test]
fn abandoned_record_leaves_no_parts() {
    let mut it = Resuming::new(MIB);
    let next = it.grow();
    assert_eq!(it.sent(Some(3), || it.append(&next)), 2);
    let record: DraftRecord = serde_json::from_slice(&it.disk.lock().unwrap()).unwrap();
    block_on(record.abandon(|_| it.machine.history.clone()));
    assert!(it.machine.store.shelf().unfinished.is_empty());
}

#[test]
fn damaged_copy_ends_its_draft() {
    let mut it = Resuming::new(MIB);
    let next = it.grow();
    let truncated = Snapshot { content: Arc::new(it.machine.bytes[..4 * MIB].to_vec()), ..next };
    assert_matches!(block_on(it.machine.writer.append(&truncated, None)), Err(Error::Local(_)));
    assert!(it.drafts.version(Lane::Append).is_none() && it.machine.store.shelf().uploaded > 3 * MIB);
}

#[test]
fn large_addition_is_sent_once_and_a_base_follows_only_its_removal() {
    let mut machine = Machine::new(2 * MIB, Retention::default());
    machine.store.shelf().uploaded = 0;
    machine.bytes.extend(noise(7, 9 * MIB));
    machine.save();
    machine.work(33);
    assert_eq!(machine.store.shelf().uploaded / MIB, 9);
    assert_eq!(machine.path().len(), 4);
    machine.bytes.truncate(2 * MIB);
    machine.save();
    assert_eq!(machine.path().len(), 1);
    machine.assert_restorable();
}

#[test]
fn restore_keeps_its_place_through_failures() {
    let mut machine = Machine::new(12 * MIB, Retention::default());
    machine.bytes[MIB..5 * MIB].copy_from_slice(&noise(7, 4 * MIB));
    machine.save();
    let mut restore = block_on(Restore::open(&machine.history, Choice::Newest)).unwrap();
    let mut restored = Vec::new();
    let mut failures = 0;
    while restored.len() < machine.bytes.len() {
        match block_on(restore.next_block()) {
            Ok(block) => restored.extend(block.unwrap()),
            Err(_) => failures += 1,
        }
        machine.store.shelf().requests_left = Some((failures + restored.len() / MIB) % 2);
    }
    assert!(failures > 2 && restored == machine.bytes);
    assert_eq!(machine.history.downloaded() as usize / MIB, 16);
}
