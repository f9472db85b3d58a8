//! The memory that makes a patch cheap: the layouts of each stack's newest versions, and the checksums of its units.
//!
//! A stack always keeps its newest layout, which takes at most 0.1 % of the version's size. Anything beyond that share
//! comes from one pool, and the stack that was used longest ago gives it back first.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Position;
use super::layout::Layout;
use crate::digest::Units;
use crate::id::StackId;

/// Size of the pool, in bytes.
const POOL_BYTES: usize = 32 << 20;
/// A stack's own share is this fraction of its newest version's size.
const SHARE_DIVISOR: u64 = 1000;
/// Maximum number of layouts of one stack. A standby pulls a version that is a few saves old.
const LAYOUTS_MAX: usize = 8;
/// Number of those layouts that may be *milestones*. A version that is hundreds of saves old is replayed from one.
const MILESTONES_MAX: usize = 3;
/// Number of patches between two milestones.
const MILESTONE_PATCHES: u32 = 512;
/// Memory for the checksums of one block's units, with its entry in the map, in bytes.
const UNITS_BYTES: usize = size_of::<Units>() + 64;

/// The checksums of the units of recently patched blocks, by block. They are verified before they are used.
pub(super) type UnitCache = BTreeMap<u64, Box<Units>>;

/// The caches of all stacks.
#[derive(Debug, Default)]
pub(super) struct Caches {
    all: BTreeMap<StackId, Cache>,
    /// The stacks that use the pool, by their `last_use`.
    borrowers: BTreeMap<u64, StackId>,
    /// The used part of the pool, in bytes.
    lent: usize,
    uses: u64,
}

#[derive(Debug, Default)]
struct Cache {
    /// The layouts, by record.
    layouts: BTreeMap<u32, Arc<Layout>>,
    units: UnitCache,
    last_use: u64,
}

impl Caches {
    pub(super) fn layout(&self, Position { stack, record }: Position) -> Option<Arc<Layout>> {
        self.all.get(&stack)?.layouts.get(&record).cloned()
    }

    pub(super) fn add_layout(&mut self, stack: StackId, layout: Arc<Layout>) {
        let mut cache = self.take(stack);
        cache.layouts.insert(layout.record, layout);
        if cache.layouts.len() > LAYOUTS_MAX {
            cache.evict();
        }
        self.put(stack, cache);
    }

    /// Exchanges the checksums of a stack's units, which its writer holds while it works.
    pub(super) fn swap_units(&mut self, stack: StackId, units: UnitCache) -> UnitCache {
        let mut cache = self.take(stack);
        let old = std::mem::replace(&mut cache.units, units);
        self.put(stack, cache);
        old
    }

    /// Drops the cache of a stack. Returns the checksums of its units.
    pub(super) fn remove(&mut self, stack: StackId) -> UnitCache {
        self.take(stack).units
    }

    fn take(&mut self, stack: StackId) -> Cache {
        let cache = self.all.remove(&stack).unwrap_or_default();
        self.borrowers.remove(&cache.last_use);
        self.lent -= cache.borrowed();
        cache
    }

    /// Stores a cache as the one that was used last, and enforces the size of the pool.
    fn put(&mut self, stack: StackId, cache: Cache) {
        self.uses += 1;
        self.insert(stack, Cache { last_use: self.uses, ..cache });
        while self.lent > POOL_BYTES
            && let Some((_, oldest)) = self.borrowers.pop_first()
        {
            let mut cache = self.take(oldest);
            cache.shrink_to(POOL_BYTES.saturating_sub(self.lent));
            self.insert(oldest, cache);
        }
    }

    fn insert(&mut self, stack: StackId, cache: Cache) {
        let borrowed = cache.borrowed();
        if borrowed > 0 {
            self.lent += borrowed;
            self.borrowers.insert(cache.last_use, stack);
        }
        self.all.insert(stack, cache);
    }
}

impl Cache {
    /// Drops the oldest layout that is not among the newest milestones.
    fn evict(&mut self) {
        let milestones = self.layouts.values().rev().filter(|layout| layout.depth % MILESTONE_PATCHES == 1);
        let kept: Vec<u32> = milestones.take(MILESTONES_MAX).map(|layout| layout.record).collect();
        if let Some(oldest) = self.layouts.keys().copied().find(|record| !kept.contains(record)) {
            self.layouts.remove(&oldest);
        }
    }

    /// Returns the number of bytes that the cache takes from the pool.
    fn borrowed(&self) -> usize {
        let share = |newest: &Arc<Layout>| {
            usize::try_from(newest.table.size() / SHARE_DIVISOR).unwrap_or(usize::MAX).max(newest.memory())
        };
        let Some(share) = self.layouts.values().next_back().map(share) else { return self.units.len() * UNITS_BYTES };
        let memory = |layout: &Arc<Layout>| match layout.derived {
            Some((parent, added)) if self.layouts.contains_key(&parent) => added,
            _ => layout.memory(),
        };
        (self.layouts.values().map(memory).sum::<usize>() + self.units.len() * UNITS_BYTES).saturating_sub(share)
    }

    /// Drops the oldest layouts, and then checksums, until the cache takes at most `bytes` from the pool.
    fn shrink_to(&mut self, bytes: usize) {
        while self.borrowed() > bytes && self.layouts.len() > 1 {
            self.layouts.pop_first();
        }
        for _ in 0..self.borrowed().saturating_sub(bytes).div_ceil(UNITS_BYTES) {
            self.units.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::digest::BlockTable;

    #[test]
    fn full_pool_takes_from_the_idlest_stack_all_but_its_newest_layout() {
        let (mut caches, stacks) = (Caches::default(), [1, 2, 3].map(|number| StackId(Uuid::from_u128(number))));
        let count = POOL_BYTES / UNITS_BYTES * 2 / 3;
        for stack in stacks {
            for record in 0..=LAYOUTS_MAX as u32 {
                let mut layout = Layout::of_base(BlockTable::of(b"state"));
                layout.record = record;
                caches.add_layout(stack, Arc::new(layout));
            }
            caches
                .swap_units(stack, (0..count as u64).map(|block| (block, Box::new(Units::of(block, &[])))).collect());
            assert!(caches.lent <= POOL_BYTES);
        }
        let newest = |stack| caches.layout(Position { stack, record: LAYOUTS_MAX as u32 });
        assert!(stacks.into_iter().all(|stack| newest(stack).is_some()));
        assert_eq!(stacks.map(|stack| caches.all[&stack].layouts.len()), [1, 1, LAYOUTS_MAX]);
        let [first, second, third] = stacks.map(|stack| caches.remove(stack).len());
        assert!(first == 0 && (1..count).contains(&second) && third == count, "{first} {second} {third}");
        assert_eq!((caches.lent, caches.borrowers.len()), (0, 0));
    }
}
