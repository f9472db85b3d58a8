//! Two machines take one history from each other without any lease, on a faulty store, and are killed at any request.
//!
//! Each state lists the ids of all its versions, so it shows its whole ancestry. A checker copies the store at random
//! moments. All versions in the copy must have one ancestry, which includes every confirmed version.
//!
//! Meanwhile, a third machine pins and unpins versions, and the writers deliver pins of their own. Every acknowledged pin
//! must stay in the head and in its copy, and its version must stay restorable.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use cairn_store::segment::Version;
use cairn_store::steering::Retention;
use futures::executor::block_on;
use futures::future::{FutureExt, join, select, select_all};
use uuid::Uuid;

use super::machine::{history, load, snapshot, terms};
use super::memory::Memory;
use crate::host::Host;
use crate::{Choice, Drafts, Error, Lane, Parent, PinChange, Snapshot, Writer};

const ID_BYTES: usize = 8;
const KEEP_EVERY: u64 = 10;
const LIVES: usize = 8;
/// The third machine pins only even versions, and the writers only odd ones.
const EDITED_EVERY: u64 = 2;

#[derive(Default)]
struct World {
    store: Memory,
    /// The longest state that was confirmed.
    confirmed: RefCell<Vec<u8>>,
    /// The confirmed versions that retention must keep.
    kept: RefCell<BTreeSet<Version>>,
    /// Number of lives that have begun with an unfinished upload.
    resumed: Cell<usize>,
    /// The acknowledged pins whose end was never requested.
    pinned: RefCell<BTreeSet<Version>>,
    /// The versions whose unpinning was acknowledged.
    unpinned: RefCell<BTreeSet<Version>>,
}

/// The part of a machine that survives its restarts.
#[derive(Default)]
struct Disk {
    drafts: Arc<Drafts>,
    /// The state of its last upload.
    state: RefCell<Vec<u8>>,
}

/// One writer's versions, whose uploads have succeeded or are running.
type Uploaded = RefCell<BTreeMap<Version, Vec<u8>>>;

fn snapshot_of(state: &[u8]) -> Snapshot {
    snapshot(Version((state.len() / ID_BYTES) as u64), 0, state)
}

/// Ends a machine's life if its head was taken. No fault of this store excuses any error but its own.
fn tolerate<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Error::Store(_)) => Ok(None),
        Err(Error::Taken) => Err(Error::Taken),
        Err(error) => panic!("{error}"),
    }
}

impl World {
    async fn machine(&self) {
        let disk = Disk::default();
        for _ in 0..LIVES {
            self.store.pause(300).await;
            select(pin!(self.live(&disk)), pin!(self.store.pause(1000))).await;
        }
    }

    async fn live(&self, disk: &Disk) -> Result<(), Error> {
        let history = history(&self.store, &[1]);
        let mut terms = terms(Retention { every: KEEP_EVERY, ..Retention::default() });
        terms.segment.0 = Uuid::from_u128(self.store.below(usize::MAX) as u128);
        let writer = Writer::take_with(&history, history.head().await?, terms, disk.drafts.clone()).await?;
        let state = match writer.newest() {
            Version::NONE => Vec::new(),
            newest => load(&super::machine::history(&self.store.copy(), &[1]), Choice::Number(newest)).await?,
        };
        let uploaded = Uploaded::new([(writer.newest(), state.clone())].into());
        if disk.drafts.version(Lane::Append) > Some(writer.newest()) {
            self.resumed.update(|count| count + 1);
        } else {
            disk.state.replace(state);
        }
        let tasks = [
            self.append(&writer, &uploaded, disk).boxed_local(),
            self.confirm(&writer, &uploaded).boxed_local(),
            self.compact(&writer, &uploaded).boxed_local(),
            self.sweep(&writer).boxed_local(),
            self.deliver(&writer, &uploaded).boxed_local(),
        ];
        select_all(tasks).await.0
    }

    async fn append(&self, writer: &Writer, uploaded: &Uploaded, disk: &Disk) -> Result<(), Error> {
        let mut state = disk.state.borrow().clone();
        loop {
            // After a failure, the same version is sometimes sent again.
            if state == uploaded.borrow()[&writer.newest()] || self.store.below(2) == 0 {
                state.extend(&self.store.random()[..ID_BYTES]);
            }
            disk.state.replace(state.clone());
            let parent = Parent { snapshot: snapshot_of(&uploaded.borrow()[&writer.newest()]), changed: None };
            let parent = (self.store.below(80) > 0).then_some(parent);
            // An upload in parts joins the path before it returns.
            let next = snapshot_of(&state);
            uploaded.borrow_mut().insert(next.manifest.version, state.clone());
            if tolerate(writer.append(&next, parent).await)?.is_none() && writer.newest() < next.manifest.version {
                uploaded.borrow_mut().remove(&next.manifest.version);
            }
        }
    }

    async fn confirm(&self, writer: &Writer, uploaded: &Uploaded) -> Result<(), Error> {
        loop {
            self.store.pause(150).await;
            let Some(version) = tolerate(writer.confirm().await)? else { continue };
            let uploaded = uploaded.borrow();
            let mut confirmed = self.confirmed.borrow_mut();
            if !confirmed.starts_with(&uploaded[&version]) {
                assert!(uploaded[&version].starts_with(&confirmed), "two ancestries were confirmed");
                confirmed.clone_from(&uploaded[&version]);
            }
            let is_kept = |it: &&Version| (1..=version.0).contains(&it.0) && it.0.is_multiple_of(KEEP_EVERY);
            self.kept.borrow_mut().extend(uploaded.keys().filter(is_kept));
        }
    }

    async fn compact(&self, writer: &Writer, uploaded: &Uploaded) -> Result<(), Error> {
        loop {
            self.store.pause(20).await;
            let newest = snapshot_of(&uploaded.borrow()[&writer.newest()]);
            tolerate(writer.compact(&newest).await)?;
        }
    }

    async fn sweep(&self, writer: &Writer) -> Result<(), Error> {
        loop {
            self.store.pause(150).await;
            tolerate(writer.sweep().await)?;
        }
    }

    /// Pins some of the writer's versions, including those that it has skipped or deleted.
    async fn deliver(&self, writer: &Writer, uploaded: &Uploaded) -> Result<(), Error> {
        let mut own = BTreeSet::new();
        loop {
            self.store.pause(150).await;
            let newest = writer.newest();
            let state = uploaded.borrow()[&newest].clone();
            let version = Version(newest.0.saturating_sub(self.store.below(15) as u64));
            own.extend((!version.0.is_multiple_of(EDITED_EVERY)).then_some(version));
            let Some(missing) = tolerate(writer.deliver_pins(|| Some(own.clone())).await)? else { continue };
            self.pinned.borrow_mut().extend(own.iter().filter(|it| **it < newest && !missing.contains(it)));
            for version in missing {
                let snapshot = snapshot_of(&state[..version.0 as usize * ID_BYTES]);
                tolerate(writer.pin_earlier(version, Some(&snapshot)).await)?;
            }
        }
    }

    /// Tries to pin recent versions, of which many are being deleted, and ends some of these pins.
    async fn edit(&self) {
        let history = history(&self.store, &[1]);
        let mut tried = BTreeSet::new();
        loop {
            self.store.pause(100).await;
            let confirmed = (self.confirmed.borrow().len() / ID_BYTES) as u64;
            let version = Version((confirmed + 5).saturating_sub(self.store.below(25) as u64));
            // A failed upload that arrives late may lead from a deleted version, although retention would keep it.
            let is_late = version.0.is_multiple_of(KEEP_EVERY) && !self.kept.borrow().contains(&version);
            if is_late || !version.0.is_multiple_of(EDITED_EVERY) || !tried.insert(version) {
                continue;
            }
            match history.change_pins(PinChange::Pin(version)).await {
                Ok(Ok(())) if self.store.below(3) > 0 => drop(self.pinned.borrow_mut().insert(version)),
                Ok(Ok(())) => {
                    let unpinned = history.change_pins(PinChange::Unpin(Some(version))).await;
                    self.unpinned.borrow_mut().extend(unpinned.is_ok().then_some(version));
                }
                Ok(Err(_)) | Err(Error::NoVersion | Error::Store(_)) => {}
                Err(error) => panic!("{error}"),
            }
        }
    }

    async fn check(&self) {
        let history = history(&self.store.copy(), &[1]);
        let confirmed = self.confirmed.borrow().clone();
        let kept = self.kept.borrow().clone();
        let pinned = self.pinned.borrow().clone();
        let unpinned = self.unpinned.borrow().clone();
        if confirmed.is_empty() {
            return;
        }
        let head = history.head().await.unwrap().unwrap().head;
        let listing = history.list("").await.unwrap();
        assert!(head.path.iter().all(|step| listing.contains_key(step)), "the confirmed path has lost an object");
        let newest = load(&history, Choice::Newest).await.unwrap();
        assert!(newest.starts_with(&confirmed), "a confirmed version is lost");
        let versions = Vec::from_iter(history.versions().await.unwrap().into_iter().map(|(version, _)| version));
        assert!(kept.iter().all(|version| versions.contains(version)), "a kept version is lost");
        let saved = history.usable_rules().await.unwrap().map(|rules| rules.user_pins).unwrap_or_default();
        for pins in [head.user_pins(), saved] {
            assert!(pins.is_superset(&pinned), "a pin is lost");
            assert!(pins.is_disjoint(&unpinned), "a pin is back");
        }
        assert!(head.pins.iter().all(|version| versions.contains(version)), "a pinned version is lost");
        let other = load(&history, Choice::Number(versions[self.store.below(versions.len())])).await.unwrap();
        assert!(newest.starts_with(&other) || other.starts_with(&newest), "two ancestries are mixed");
    }
}

/// Returns the numbers of confirmed versions, of resumed uploads, of pins by the third machine, and of pins by the writers.
fn run(seed: u64) -> [usize; 4] {
    println!("seed {seed}");
    let world = World::default();
    world.store.shelf().seed = seed << 32;
    world.store.shelf().has_faults = true;
    world.store.shelf().has_parts = seed % 2 == 1;
    let checks = async {
        loop {
            world.store.pause(100).await;
            world.check().await;
        }
    };
    block_on(select(pin!(join(world.machine(), world.machine())), pin!(join(checks, world.edit()))));
    block_on(world.check());
    let pinned = world.pinned.borrow();
    let edited = pinned.iter().filter(|version| version.0.is_multiple_of(EDITED_EVERY)).count();
    [world.confirmed.borrow().len() / ID_BYTES, world.resumed.get(), edited, pinned.len() - edited]
}

#[test]
fn two_machines_keep_one_history_and_every_confirmed_version() {
    let count = std::env::var("CAIRN_HISTORY_SEEDS").map_or(10, |count| count.parse().unwrap());
    let runs = Vec::from_iter((0..count).map(run));
    let [confirmed, resumed, edited, delivered] =
        [0, 1, 2, 3].map(|nth| runs.iter().map(|run| run[nth]).sum::<usize>());
    println!("{confirmed} versions, {resumed} resumed uploads, {edited} edited pins, {delivered} delivered pins");
    assert!(resumed > 0);
    assert!(edited.min(delivered) as u64 > count, "only {edited} and {delivered} pins were acknowledged");
    assert!(confirmed as u64 > 50 * count, "only {confirmed} versions were confirmed");
}
