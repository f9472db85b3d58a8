//! The part of the mark that shows whether the files descend from a version (R28).
//!
//! It answers one question: were these files ever in the state of that version, or in a later one? The mark has the
//! counter of a save durably before the version can be committed, so a power cut never makes the newest files look stale.
//!
//! ```text
//! branch a: 1 ── 2 ── 3 ── 4 ── 5        the newest version has the label a:5
//!                └─ branch b: 3 ── 4     a restored disk has a:2 and b:4, and lacks it
//! ```

use cairn_store::branch::{BranchId, BranchLabel};
use cairn_store::digest::Digest;
use cairn_store::id::{ClusterId, SegmentId};
use cairn_store::segment::Version;
use serde::{Deserialize, Serialize};

/// Number of earlier branches that a mark lists. A bucket may lag behind by that many starts.
const EARLIER_MAX: usize = 32;

/// The versions that the files have passed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The counter of the last save that has begun. It stands first and has a fixed width, so that a host can overwrite
    /// it in place.
    #[serde(with = "fixed_width")]
    counter: u64,
    branch: BranchId,
    /// The branches before it, each with the last counter that the files have reached there. The oldest is first.
    earlier: Vec<(BranchId, u64)>,
    /// The highest counter of a branch that has been dropped from that list, or 0.
    forgotten: u64,
    /// The counter at the last load or edit, after which the files may lack the writes of earlier versions.
    #[serde(default)]
    replaced: u64,
    /// `None` until the registration has a version.
    base: Option<Base>,
    /// The registration of the name.
    pub(super) segment: SegmentId,
    /// The cluster of that registration.
    pub cluster: KnownCluster,
    /// The state as it was last saved or loaded.
    pub outline: Outline,
}

/// A version that the files continue, whatever its label says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Base {
    version: Version,
    digest: Digest,
    /// Whether the files were accepted without evidence.
    is_assumed: bool,
}

/// A cluster, and a way to find it again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownCluster {
    /// Its id.
    pub id: ClusterId,
    /// The endpoints of some nodes on other machines.
    pub peers: Vec<String>,
}

/// The traits of a directory that outlast the writes of its command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outline {
    /// A number that changes when the directory is replaced. `None` for a single file.
    pub directory: Option<u64>,
    /// Whether it is known to have a visible entry.
    pub has_visible: bool,
}

/// The newest version of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Head {
    /// The segment.
    pub segment: SegmentId,
    /// Its number.
    pub version: Version,
    /// Its digest.
    pub digest: Digest,
    /// The segment's last label, which may belong to an earlier version.
    pub label: Option<BranchLabel>,
}

/// The answer to whether files descend from a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descent {
    /// They do.
    Proven,
    /// There is no evidence either way.
    Unknown,
    /// They are older, or have another origin.
    Disproven,
}

impl Ancestry {
    /// Returns the ancestry of files that have passed no version of this segment.
    pub fn new(segment: SegmentId, cluster: KnownCluster, branch: BranchId) -> Self {
        let outline = Outline::default();
        Self {
            counter: 0,
            branch,
            earlier: Vec::new(),
            forgotten: 0,
            replaced: 0,
            base: None,
            segment,
            cluster,
            outline,
        }
    }

    /// Returns whether the files descend from `head`. `directory` is their current [`Outline::directory`].
    pub fn descent(&self, head: &Head, directory: Option<u64>) -> Descent {
        // A backup of only the state leaves the newer mark beside it.
        let is_replaced = self.outline.directory.is_some_and(|known| Some(known) != directory);
        match self.recorded_descent(head) {
            Descent::Proven if is_replaced => Descent::Unknown,
            descent => descent,
        }
    }

    fn recorded_descent(&self, head: &Head) -> Descent {
        if let Some(base) = self.base.filter(|base| (base.version, base.digest) == (head.version, head.digest)) {
            return if base.is_assumed { Descent::Unknown } else { Descent::Proven };
        }
        let own_label = head.label.filter(|label| label.version == head.version);
        if let Some(label) = own_label.filter(|label| self.has_reached(*label)) {
            // A bucket may lack a rollback and its safety pin, which were only on a node that is lost.
            return if label.counter > self.replaced { Descent::Proven } else { Descent::Unknown };
        }
        if head.segment != self.segment {
            return Descent::Disproven;
        }
        let Some(label) = head.label else { return Descent::Unknown };
        // The program or an older agent has saved the head. The files must still have passed the labelled version.
        let precedes_base = own_label.is_none() && self.base.is_some_and(|base| label.version <= base.version);
        let may_have_passed = self.has_reached(label) || precedes_base || label.counter <= self.forgotten;
        if may_have_passed { Descent::Unknown } else { Descent::Disproven }
    }

    fn has_reached(&self, label: BranchLabel) -> bool {
        let mut branches = self.earlier.iter().copied().chain([(self.branch, self.counter)]);
        branches.any(|(branch, counter)| branch == label.branch && label.counter <= counter)
    }

    /// Returns whether the files belong to this registration.
    pub fn is_of(&self, segment: SegmentId) -> bool {
        self.segment == segment
    }

    /// Returns whether their registration has had a version.
    pub(super) fn has_had_version(&self) -> bool {
        self.base.is_some()
    }

    /// Lets the files become the first version of another registration. Returns whether that changes anything.
    pub fn forget_base(&mut self) -> bool {
        self.base.take().is_some()
    }

    /// Begins a branch.
    pub fn fork(&mut self, branch: BranchId) {
        let listed = self.earlier.iter().map(|(_, counter)| *counter).max().unwrap_or(0).max(self.forgotten);
        // A branch without a save has no version.
        if self.counter > listed {
            self.remember(self.branch, self.counter);
        }
        self.branch = branch;
    }

    /// Records that the files are those of `head`, and begins a branch.
    pub fn set_loaded(&mut self, head: &Head, branch: BranchId) {
        self.replaced = self.counter;
        self.fork(branch);
        if let Some(label) = head.label {
            self.remember(label.branch, label.counter);
            self.counter = self.counter.max(label.counter);
        }
        self.base = Some(Base { version: head.version, digest: head.digest, is_assumed: false });
    }

    /// Records that the files continue `head` without evidence. Their descent stays unknown until a version follows.
    pub fn assume(&mut self, head: &Head) {
        self.base = Some(Base { version: head.version, digest: head.digest, is_assumed: true });
    }

    /// Records that the files may not continue the versions that they have passed.
    pub fn set_changed(&mut self) {
        self.replaced = self.counter;
        self.base.iter_mut().for_each(|base| base.is_assumed = true);
    }

    /// Counts a save of the files as they are now, and returns the label for its version.
    pub fn count_save(&mut self, version: Version) -> BranchLabel {
        self.counter = self.counter.saturating_add(1);
        BranchLabel { branch: self.branch, counter: self.counter, version }
    }

    /// Records a committed version, and returns true, if the registration has had none.
    pub fn set_first_version(&mut self, version: Version, digest: Digest) -> bool {
        let is_first = self.base.is_none();
        self.base.get_or_insert(Base { version, digest, is_assumed: false });
        is_first
    }

    fn remember(&mut self, branch: BranchId, counter: u64) {
        let known = self.earlier.extract_if(.., |(known, _)| *known == branch).map(|(_, counter)| counter).max();
        self.earlier.push((branch, counter.max(known.unwrap_or(0))));
        let excess = self.earlier.len().saturating_sub(EARLIER_MAX);
        self.forgotten = self.earlier.drain(..excess).map(|(_, counter)| counter).fold(self.forgotten, u64::max);
    }
}

/// A number as a string of 20 digits.
mod fixed_width {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(number: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&format_args!("{number:020}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;

    const SEGMENT: SegmentId = SegmentId(Uuid::from_u128(1));

    fn first() -> Ancestry {
        Ancestry::new(SEGMENT, KnownCluster { id: ClusterId(Uuid::nil()), peers: Vec::new() }, BranchId(0))
    }

    fn save(files: &mut Ancestry, version: u64) -> Head {
        let version = Version(version);
        let digest = Digest::of(format!("{files:?}").as_bytes());
        Head { segment: SEGMENT, version, digest, label: Some(files.count_save(version)) }
    }

    #[test]
    fn restored_files_never_catch_up_with_the_versions_that_they_have_missed() {
        let mut files = first();
        let shared = save(&mut files, 1);
        let mut restored = files.clone();
        let missed = save(&mut files, 2);
        for number in 2..6 {
            restored.fork(BranchId(number));
            let own = save(&mut restored, number);
            let descents = [shared, missed, own].map(|head| restored.descent(&head, None));
            assert_eq!(descents, [Descent::Proven, Descent::Disproven, Descent::Proven]);
            assert_eq!(files.descent(&own, None), Descent::Disproven);
        }
    }

    #[test]
    fn descent_is_unknown_only_for_versions_beyond_the_bound() {
        let mut files = first();
        let mut heads = Vec::new();
        for number in 1..=EARLIER_MAX as u64 + 1 {
            heads.push(save(&mut files, number));
            // Starts without a save take no room.
            files.fork(BranchId(number + 1000));
            files.fork(BranchId(number));
        }
        let missed = save(&mut files.clone(), 99);
        assert_eq!(files.earlier.len(), EARLIER_MAX);
        let descents = [heads[0], heads[1], missed].map(|head| files.descent(&head, None));
        assert_eq!(descents, [Descent::Unknown, Descent::Proven, Descent::Disproven]);
    }

    /// A bucket may lag behind, and later be imported.
    #[test]
    fn descent_from_passed_versions_is_unknown_after_a_load_or_an_edit() {
        let loaded = save(&mut first(), 1);
        let mut files = Ancestry { branch: BranchId(1), ..first() };
        files.set_loaded(&loaded, BranchId(2));
        let own = save(&mut files, 2);
        let newest = save(&mut files, 3);
        files.set_loaded(&newest, BranchId(3));
        let later = save(&mut files, 4);
        let descents = [loaded, own, newest, later].map(|head| files.descent(&head, None));
        assert_eq!(descents, [Descent::Unknown, Descent::Unknown, Descent::Proven, Descent::Proven]);
        files.set_changed();
        let edited = save(&mut files, 5);
        let descents = [newest, later, edited].map(|head| files.descent(&head, None));
        assert_eq!(descents, [Descent::Unknown, Descent::Unknown, Descent::Proven]);
    }
}
