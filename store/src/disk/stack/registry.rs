//! The stacks of a running node: their copies, their one writer, and what is cached about them.
//!
//! The scan at start-up fills the registry. Reading a copy does not need it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::Position;
use super::cache::{Caches, UnitCache};
use super::layout::Layout;
use super::readers::{Reader, Readers};
use crate::digest::Digest;
use crate::disk::{CopyInfo, ReadAt};
use crate::id::{CopyId, StackId};

/// Maximum number of plain copies that are remembered as private. The oldest are forgotten first.
const PRIVATE_MAX: usize = 1 << 16;

/// Damage that the copies of a stack may share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The stack.
    pub stack: StackId,
    /// Its copies, the oldest record first.
    pub copies: Vec<CopyId>,
    /// The blocks that failed verification in one of them. Empty if a record is damaged.
    pub blocks: BTreeSet<u64>,
    /// Whether an earlier process has found damage, whose place is therefore unknown.
    pub is_anywhere: bool,
}

/// The stacks. Clones share them.
#[derive(Clone, Debug, Default)]
pub(in crate::disk) struct Registry(Arc<Mutex<Stacks>>);

#[derive(Debug, Default)]
struct Stacks {
    all: BTreeMap<StackId, Stack>,
    /// The stacks that each copy keeps. That is one, except while the copy moves or if its `.toc` is unreadable.
    kept: BTreeSet<(CopyId, StackId)>,
    /// The stacks that may have lost their last user.
    released: BTreeSet<StackId>,
    due: BTreeSet<StackId>,
    without_units: BTreeSet<StackId>,
    /// Size up to which a stack is never due, in bytes.
    grace: u64,
    /// The damage that nobody has taken yet. Its copies are listed when it is taken.
    damage: BTreeMap<StackId, Damage>,
    caches: Caches,
    readers: Readers,
    /// The plain copies whose files no other process can have linked or opened for writing.
    private: BTreeSet<CopyId>,
}

#[derive(Debug, Default)]
struct Stack {
    /// The record of each copy.
    copies: BTreeMap<CopyId, u32>,
    has_writer: bool,
    /// Whether the stack is damaged or is being removed. It then takes no patches.
    is_closed: bool,
    /// Whether its copies are being checked for damage.
    is_being_checked: bool,
    /// Whether a writer has missed the checksums of its base's units.
    has_requested_units: bool,
}

/// The right to append to a stack. It also keeps the stack from being removed.
#[derive(Debug)]
pub(super) struct WritePermit {
    registry: Registry,
    pub(super) stack: StackId,
    pub(super) units: UnitCache,
    /// Whether the stack needs compaction after this writer, even if nothing is published.
    pub(super) is_due: bool,
    /// The stack from which copies have moved to this one. Only older copies still use it.
    pub(super) replaces: Option<StackId>,
}

impl Registry {
    /// Records a stack that has files. It is removed unless a copy keeps it.
    pub(in crate::disk) fn add(&self, stack: StackId) {
        let mut stacks = self.lock();
        stacks.all.entry(stack).or_default();
        stacks.released.insert(stack);
    }

    /// Records that a copy's `.toc` names a stack, or is about to.
    pub(in crate::disk) fn keep(&self, copy: CopyId, Position { stack, record }: Position) {
        let mut stacks = self.lock();
        stacks.all.entry(stack).or_default().copies.insert(copy, record);
        stacks.kept.insert((copy, stack));
    }

    /// Records that a copy durably needs none of its stacks, except `still`.
    pub(in crate::disk) fn release(&self, copy: CopyId, still: Option<StackId>) {
        let mut stacks = self.lock();
        for id in stacks.kept_by(copy).into_iter().filter(|id| Some(*id) != still) {
            stacks.kept.remove(&(copy, id));
            stacks.all.get_mut(&id).map(|stack| stack.copies.remove(&copy));
            stacks.released.insert(id);
        }
    }

    /// Returns the stacks that a copy keeps.
    pub(in crate::disk) fn kept_by(&self, copy: CopyId) -> Vec<StackId> {
        self.lock().kept_by(copy)
    }

    /// Returns whether a copy keeps a stack.
    pub(in crate::disk) fn is_kept(&self, stack: StackId) -> bool {
        self.lock().all.get(&stack).is_some_and(|stack| !stack.copies.is_empty())
    }

    pub(super) fn has_released(&self) -> bool {
        !self.lock().released.is_empty()
    }

    /// Closes and returns a stack that has neither a copy nor a writer.
    pub(super) fn next_unused(&self) -> Option<StackId> {
        let mut stacks = self.lock();
        while let Some(id) = stacks.released.first().copied() {
            if let Some(stack) = stacks.all.get_mut(&id).filter(|stack| stack.copies.is_empty() && !stack.has_writer)
            {
                stack.is_closed = true;
                return Some(id);
            }
            stacks.released.remove(&id);
        }
        None
    }

    /// Forgets a stack whose files are removed.
    pub(super) fn remove(&self, stack: StackId) {
        let mut stacks = self.lock();
        stacks.all.remove(&stack);
        stacks.due.remove(&stack);
        stacks.without_units.remove(&stack);
        stacks.caches.remove(stack);
    }

    /// Returns the permit for a stack that is open and has no other writer.
    pub(super) fn permit(&self, id: StackId) -> Option<WritePermit> {
        let mut stacks = self.lock();
        let stack = stacks.all.get_mut(&id).filter(|stack| !stack.is_closed && !stack.has_writer)?;
        stack.has_writer = true;
        Some(WritePermit::new(self, id, stacks.caches.swap_units(id, UnitCache::new())))
    }

    /// Records a stack before its files are created, and returns its permit.
    pub(super) fn begin(&self, stack: StackId) -> WritePermit {
        self.lock().all.insert(stack, Stack { has_writer: true, ..Stack::default() });
        WritePermit::new(self, stack, UnitCache::new())
    }

    pub(super) fn is_open(&self, stack: StackId) -> bool {
        self.lock().is_open(stack)
    }

    /// Returns the cached layout of a record.
    pub(super) fn layout(&self, position: Position) -> Option<Arc<Layout>> {
        self.lock().caches.layout(position)
    }

    /// Caches the verified layout of a copy.
    pub(super) fn cache(&self, stack: StackId, layout: Arc<Layout>) {
        let mut stacks = self.lock();
        if stacks.is_open(stack) {
            stacks.caches.add_layout(stack, layout);
        }
    }

    /// Takes the oldest stack that is due.
    pub(super) fn take_due(&self) -> Option<StackId> {
        self.lock().due.pop_first()
    }

    /// Queues a stack for the checksums of its units, unless that has happened before.
    pub(super) fn request_units(&self, id: StackId) {
        let mut stacks = self.lock();
        if stacks.all.get_mut(&id).is_some_and(|stack| !std::mem::replace(&mut stack.has_requested_units, true)) {
            stacks.without_units.insert(id);
        }
    }

    pub(super) fn take_without_units(&self) -> Option<StackId> {
        self.lock().without_units.pop_first()
    }

    pub(super) fn set_grace(&self, bytes: u64) {
        self.lock().grace = bytes;
    }

    pub(super) fn count_due(&self) -> usize {
        self.lock().due.len()
    }

    /// Returns the copies of an open stack, the newest record first.
    pub(super) fn copies(&self, stack: StackId) -> Vec<CopyId> {
        let stacks = self.lock();
        if stacks.is_open(stack) { stacks.copies(stack) } else { Vec::new() }
    }

    pub(super) fn has_copies(&self) -> bool {
        !self.lock().kept.is_empty()
    }

    /// Returns each stack that has copies, and those in the order of their ids.
    pub(super) fn all_copies(&self) -> Vec<(StackId, Vec<CopyId>)> {
        let stacks = self.lock();
        let used = stacks.all.iter().filter(|(_, stack)| !stack.copies.is_empty());
        used.map(|(id, stack)| (*id, stack.copies.keys().copied().collect())).collect()
    }

    /// Closes a stack for patches.
    pub(in crate::disk) fn close(&self, id: StackId) {
        let mut stacks = self.lock();
        stacks.caches.remove(id);
        if let Some(stack) = stacks.all.get_mut(&id) {
            stack.is_closed = true;
        }
    }

    /// Closes a stack, and lets `describe` add to its damage.
    pub(in crate::disk) fn report_damage(&self, stack: StackId, describe: impl FnOnce(&mut Damage)) {
        self.close(stack);
        let none = Damage { stack, copies: Vec::new(), blocks: BTreeSet::new(), is_anywhere: false };
        describe(self.lock().damage.entry(stack).or_insert(none));
    }

    pub(super) fn take_damage(&self) -> Option<Damage> {
        let mut stacks = self.lock();
        let (id, damage) = stacks.damage.pop_first()?;
        stacks.all.entry(id).and_modify(|stack| stack.is_being_checked = true);
        Some(Damage { copies: stacks.copies(id).into_iter().rev().collect(), ..damage })
    }

    pub(super) fn end_check(&self, stack: StackId) {
        self.lock().all.entry(stack).and_modify(|stack| stack.is_being_checked = false);
    }

    /// Returns whether a copy keeps a stack with damage for which the other copies have not been checked yet.
    pub(in crate::disk) fn has_unchecked_damage(&self, copy: CopyId) -> bool {
        let stacks = self.lock();
        let is_unchecked = |id: &StackId| {
            let Some(stack) = stacks.all.get(id) else { return false };
            stack.copies.len() > 1 && (stack.is_being_checked || stacks.damage.contains_key(id))
        };
        stacks.kept_by(copy).iter().any(is_unchecked)
    }

    /// Records whether a plain copy's file may become a base.
    pub(in crate::disk) fn set_private(&self, copy: CopyId, is_private: bool) {
        let private = &mut self.lock().private;
        if !is_private {
            private.remove(&copy);
        } else if private.insert(copy) && private.len() > PRIVATE_MAX {
            private.pop_first();
        }
    }

    pub(super) fn is_private(&self, copy: CopyId) -> bool {
        self.lock().private.contains(&copy)
    }

    /// Records that a copy is open for as long as `file` exists. The caller holds the copy's lock.
    pub(in crate::disk) fn add_reader(&self, info: &CopyInfo, file: &Arc<dyn ReadAt>) {
        self.lock().readers.add(info, file);
    }

    /// Returns whether each open copy has this digest, or one of these positions.
    pub(super) fn is_only_read_as(&self, digest: Digest, positions: &[Position]) -> bool {
        let is_listed = |reader: &Reader| reader.position.is_some_and(|position| positions.contains(&position));
        self.lock().readers.open().all(|reader| reader.digest == digest || is_listed(reader))
    }

    fn lock(&self) -> MutexGuard<'_, Stacks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Stacks {
    fn is_open(&self, stack: StackId) -> bool {
        self.all.get(&stack).is_some_and(|stack| !stack.is_closed)
    }

    /// Returns the copies of a stack, the newest record first.
    fn copies(&self, stack: StackId) -> Vec<CopyId> {
        let mut copies: Vec<_> = self.all.get(&stack).into_iter().flat_map(|stack| &stack.copies).collect();
        copies.sort_by_key(|(_, record)| Reverse(**record));
        copies.into_iter().map(|(copy, _)| *copy).collect()
    }

    fn kept_by(&self, copy: CopyId) -> Vec<StackId> {
        let all = (copy, StackId(uuid::Uuid::nil()))..=(copy, StackId(uuid::Uuid::max()));
        self.kept.range(all).map(|(_, stack)| *stack).collect()
    }
}

impl WritePermit {
    fn new(registry: &Registry, stack: StackId, units: UnitCache) -> Self {
        Self { registry: registry.clone(), stack, units, is_due: false, replaces: None }
    }

    /// Returns the size up to which the stack is never due, in bytes.
    pub(super) fn grace(&self) -> u64 {
        self.registry.lock().grace
    }

    /// Closes the stack because a block of the parent has failed verification.
    pub(super) fn report_damage(&self, block: u64) {
        self.registry.report_damage(self.stack, |damage| damage.blocks.extend([block]));
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        let mut stacks = self.registry.lock();
        stacks.all.entry(self.stack).and_modify(|stack| stack.has_writer = false);
        let mut units = std::mem::take(&mut self.units);
        if let Some(old) = self.replaces {
            stacks.due.remove(&old);
            units.append(&mut stacks.caches.remove(old));
        }
        if stacks.is_open(self.stack) {
            stacks.caches.swap_units(self.stack, units);
            stacks.due.extend(self.is_due.then_some(self.stack));
        }
        stacks.released.insert(self.stack);
    }
}
