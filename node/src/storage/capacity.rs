//! The use of this node's capacity. Plain copies count at their size, and patched ones at the size of their stacks.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use cairn_store::id::{CopyId, NodeId};
use cairn_store::meta::State;

use super::Storage;
use crate::env::Disk;

impl Storage {
    /// Returns whether the capacity has room for `bytes` beyond the referenced copies and those that are being written.
    pub async fn has_capacity(&self, bytes: u64) -> bool {
        let fits = || self.fits(self.arriving.load(Ordering::Relaxed).saturating_add(bytes));
        // The last measurement may predate a deletion, or the first patch.
        fits() || (self.measure().await.is_ok() && fits())
    }

    /// Returns whether the capacity has room for `bytes` beyond the referenced copies, as last measured.
    pub(super) fn fits(&self, bytes: u64) -> bool {
        let measured = *self.measured.lock().unwrap_or_else(PoisonError::into_inner);
        let used = measured.unwrap_or_else(|| self.cluster.view.borrow().state.usage_of(self.cluster.me()).bytes);
        used.saturating_add(bytes) <= self.cluster.profile.capacity
    }

    /// Measures the bytes that the referenced copies take. `None` if all are plain, so that their sizes say it.
    pub async fn measure(&self) -> io::Result<Option<u64>> {
        let (state, me) = (self.cluster.now().state, self.cluster.me());
        let measured = match self.env.disk.has_stacks() {
            true => self.env.on_disk(move |disk| measure(disk, &state, me)).await?,
            false => None,
        };
        *self.measured.lock().unwrap_or_else(PoisonError::into_inner) = measured;
        Ok(measured)
    }
}

fn measure(disk: &Disk, state: &State, me: NodeId) -> io::Result<Option<u64>> {
    let stacks = disk.stack_usage()?;
    let copies =
        stacks.iter().enumerate().flat_map(|(index, stack)| stack.copies.iter().map(move |copy| (*copy, index)));
    let mut uncounted: BTreeMap<CopyId, usize> = copies.collect();
    let (mut plain, mut used, mut segments) = (state.usage_of(me).bytes, BTreeSet::new(), BTreeSet::new());
    // One `.toc` leads to a segment, whose records account for its other copies.
    while let Some(next) = uncounted.keys().next().copied() {
        let segment = disk.read_info(next).ok().map(|info| info.segment).filter(|id| segments.insert(*id));
        for record in
            segment.and_then(|id| state.segments.get(&id)).iter().flat_map(|segment| segment.versions.values())
        {
            let own = record.copies.iter().find(|copy| copy.node == me);
            if let Some(index) = own.and_then(|copy| uncounted.remove(&copy.id)) {
                plain = plain.saturating_sub(record.size);
                used.insert(index);
            }
        }
        uncounted.remove(&next);
    }
    let bytes = used.iter().filter_map(|index| stacks.get(*index)).map(|stack| stack.bytes);
    Ok((!used.is_empty()).then(|| bytes.fold(plain, u64::saturating_add)))
}
