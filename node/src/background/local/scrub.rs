//! Verifies every local copy once per period, spread evenly over it, so that corruption is found while good copies
//! still exist. The copies of a stack share most of their bytes, which are read once.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::disk::Position;
use cairn_store::id::SegmentId;
use cairn_store::meta::Usage;
use cairn_store::segment::{Standing, Version};

use crate::core::Core;
use crate::env::catalogue::Held;
use crate::env::{PayloadLimits, is_transient};
use crate::raft::rpc::Verdict;
use crate::storage::verify::verify_slowly;
use crate::support::jobs::Meter;

/// Number of catalogue entries that are read in one step.
const PAGE: usize = 64;
/// Fixed cost of opening a copy and reading its block table, expressed in bytes.
const COPY_COST: u64 = 64 << 10;
/// Longest sleep. A node with little to scrub checks for new copies at this interval.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// Scrubs until the node stops.
pub async fn scrub(core: Arc<Core>) {
    while !core.stop.is_set() {
        // A start has better uses for the disk. A node without copies spends its time in this sleep.
        core.env.clock.sleep(SLEEP_MAX.min(core.limits.scrub_period)).await;
        match round(&core).await {
            Ok(()) => {}
            Err(e) if is_transient(&e) => tracing::warn!(error = %e, "failed to scrub the copies; will retry"),
            Err(e) => {
                core.stop.fault(format!("the catalogue cannot be used: {e}"));
                return;
            }
        }
    }
}

/// Scrubs from the saved position to the end of the catalogue.
async fn round(core: &Arc<Core>) -> io::Result<()> {
    let mut visit = None::<Visit>;
    let catalogue = core.env.catalogue.clone();
    let mut after: Option<Held> = core.env.blocking(move || catalogue.scrubbed()).await??;
    loop {
        let (catalogue, from) = (core.env.catalogue.clone(), after);
        let page = core.env.blocking(move || catalogue.page(from.as_ref(), PAGE)).await??;
        for held in &page {
            let visit = match &mut visit {
                Some(visit) if visit.segment == held.segment => visit,
                other => other.insert(Visit::begin(core, held).await?),
            };
            if held.version > visit.last {
                continue;
            }
            let begun = core.env.clock.now();
            let counts = core.now().state.standing(held.segment, held.version, held.copy) == Standing::Referenced;
            visit.scrub(core, held).await?;
            // Save the position after each copy: a restart resumes here, and a page may take days.
            save_position(core, Some(*held)).await?;
            // Unreferenced copies have no share of the period, so they cost as much as an empty copy.
            rest(core, if counts { held.size } else { 0 }, begun).await;
            if core.stop.is_set() {
                return Ok(());
            }
        }
        after = page.last().copied();
        if after.is_none() {
            return save_position(core, None).await;
        }
    }
}

/// The scrub of one segment's copies.
struct Visit {
    segment: SegmentId,
    /// The newest version at the start. Newer ones wait for the next round, which would otherwise never begin.
    last: Version,
    /// The position of the patched copy that has passed last.
    passed: Option<Position>,
    /// Whether the newest copy was verified in place of a deleted one.
    has_substituted: bool,
}

impl Visit {
    async fn begin(core: &Core, first: &Held) -> io::Result<Self> {
        let last = newest(core, first.segment).await?.map_or(first.version, |newest| newest.version);
        Ok(Self { segment: first.segment, last, passed: None, has_substituted: false })
    }

    /// Verifies a copy. A name that is saved often has replaced it since it was listed, but its newest copy may still
    /// have the same base, and is verified instead.
    async fn scrub(&mut self, core: &Core, held: &Held) -> io::Result<()> {
        let is_replaced = core.now().state.standing(held.segment, held.version, held.copy) == Standing::Ended;
        let held = match is_replaced && !std::mem::replace(&mut self.has_substituted, true) {
            true => newest(core, held.segment).await?.unwrap_or(*held),
            false => *held,
        };
        let info = core.env.on_disk(move |disk| disk.read_info(held.copy)).await;
        let position = info.ok().and_then(|info| info.position);
        let (limits, read) =
            (PayloadLimits { rate_max: core.limits.scrub_rate, ..core.limits.payload() }, Meter::default());
        let verdict = verify_slowly(&core.storage, held.copy, self.passed, limits, &read).await;
        let counts = core.now().state.standing(held.segment, held.version, held.copy) == Standing::Referenced;
        if counts && verdict != Verdict::Good {
            tracing::warn!(copy = %held.copy, ?verdict, "the scrub could not verify a copy");
        }
        self.passed = position.filter(|_| verdict == Verdict::Good);
        core.storage.act_on(held.copy, Some(held.segment), verdict).await;
        core.metrics.scrubbed.inc_by(read.ticks());
        Ok(())
    }
}

async fn newest(core: &Core, segment: SegmentId) -> io::Result<Option<Held>> {
    let catalogue = core.env.catalogue.clone();
    core.env.blocking(move || catalogue.newest(segment, Version(u64::MAX - 1))).await?
}

async fn save_position(core: &Core, last: Option<Held>) -> io::Result<()> {
    let catalogue = core.env.catalogue.clone();
    core.env.blocking(move || catalogue.set_scrubbed(last.as_ref())).await?
}

/// Sleeps until the copy's share of the period has passed. The share shrinks if copies are added meanwhile.
async fn rest(core: &Core, size: u64, begun: Duration) {
    while !core.stop.is_set() {
        let usage = core.now().state.usage_of(core.me());
        let took = core.env.clock.now().saturating_sub(begun);
        let left = share(size, usage, core.limits.scrub_period).saturating_sub(took);
        if left.is_zero() {
            return;
        }
        core.env.clock.sleep(left.min(SLEEP_MAX)).await;
    }
}

/// Returns a copy's share of the period.
fn share(size: u64, all: Usage, period: Duration) -> Duration {
    let cost = |bytes: u64, copies: u64| bytes.saturating_add(copies.saturating_mul(COPY_COST)) as f64;
    let part = cost(size, 1) / cost(all.bytes, all.copies).max(cost(size, 1));
    period.mul_f64(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_all_copies_add_up_to_the_period() {
        let period = Duration::from_secs(1000);
        let sizes = [0, 1, 5 << 20, 1 << 30];
        let all = Usage { copies: 4, bytes: sizes.iter().sum() };
        let parts: Duration = sizes.iter().map(|size| share(*size, all, period)).sum();
        assert!(parts.abs_diff(period) < Duration::from_millis(1), "{parts:?}");
        assert!(share(0, all, period) > Duration::ZERO);
        // An orphaned copy is not included in the usage.
        assert_eq!(share(10, Usage::default(), period), period);
    }
}
