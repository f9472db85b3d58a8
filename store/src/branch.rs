//! Branches: the evidence that files descend from a version (R28).
//!
//! The files of one ownership form a *branch*, which has a random id. Each of its saves raises a counter, and carries both
//! in a label. A disk that is restored from a backup has a lower counter, and then continues on another branch.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::id::RequestId;
use crate::segment::Version;
use crate::steering::Labels;

/// The key of a [`BranchLabel`].
pub const BRANCH_LABEL: &str = "state-branch";

/// The random id of a branch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BranchId(pub u64);

impl From<RequestId> for BranchId {
    /// Takes the random end of the id.
    fn from(request: RequestId) -> Self {
        Self(request.0.as_u64_pair().1)
    }
}

/// The place of a version in its branch. Its text is `BRANCH:COUNTER:VERSION`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BranchLabel {
    /// The branch.
    pub branch: BranchId,
    /// The counter of the save. A new branch continues the counter of its parent.
    pub counter: u64,
    /// The version that the label describes. A segment keeps the label when a version without one follows.
    pub version: Version,
}

impl BranchLabel {
    /// Returns the label among those of a segment or a version, unless it is missing or malformed.
    pub fn of(labels: &Labels) -> Option<Self> {
        labels.get(BRANCH_LABEL)?.parse().ok()
    }
}

impl fmt::Display for BranchLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}:{}:{}", self.branch.0, self.counter, self.version)
    }
}

impl FromStr for BranchLabel {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut parts = text.splitn(3, ':');
        let mut next = || parts.next().unwrap_or_default();
        Ok(Self {
            branch: BranchId(u64::from_str_radix(next(), 16)?),
            counter: next().parse()?,
            version: Version(next().parse()?),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_has_a_fixed_text_and_any_other_is_no_label() {
        let label = BranchLabel { branch: BranchId(0xab), counter: 17, version: Version(9) };
        let read = |text: &str| BranchLabel::of(&[(BRANCH_LABEL.into(), text.into())].into());
        assert_eq!(label.to_string(), "00000000000000ab:17:9");
        assert_eq!(read("00000000000000ab:17:9"), Some(label));
        for text in ["", "main", "ab:17", "ab:17:9:1", "ab:-1:9", "zz:17:9"] {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
