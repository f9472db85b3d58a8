//! The problems of all segments, for health checks, metrics and the page. `service::survey` finds them.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Repairs;
use cairn_store::id::SegmentId;
use cairn_store::meta::subset::Subset;
use cairn_store::plan::archive::Plan;

use super::census::Census;

/// Maximum number of items that a [`Finding`] names. The rest are only counted.
const NAMED_MAX: usize = 3;

/// The work that one survey leaves to the next.
#[derive(Debug, Default)]
pub(crate) struct SurveyCache {
    /// The segments that need a copy, a repair or an upload.
    pub(crate) unsettled: Subset,
    /// The last costly survey, and the time until which it is reused.
    pub(crate) costly: Option<(Arc<Survey>, Duration)>,
}

/// The problems of all segments.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) census: Census,
    pub(crate) findings: Vec<Finding>,
    /// Number of versions that neither a node that is up nor global storage can deliver.
    pub(crate) unreadable: u64,
    /// The repairs. None of them is marked as running.
    pub(crate) repairs: Repairs,
    /// The pending uploads.
    pub(crate) backlog: Plan,
    /// Age of the oldest save that global storage still has to receive.
    pub(crate) unarchived_for: Duration,
    /// Number of corrupt and missing objects in global storage.
    pub(crate) lost_objects: usize,
    /// Number of objects in global storage that the cluster no longer uses.
    pub(crate) former_objects: usize,
    /// Some of the segments whose newest version lacks copies.
    pub(crate) lacking: Vec<SegmentId>,
}

/// One kind of problem, and the items that have it.
#[derive(Debug)]
pub(crate) struct Finding {
    what: String,
    named: Vec<String>,
    count: usize,
}

impl Finding {
    pub(crate) fn new(what: &str) -> Self {
        Self { what: what.into(), named: Vec::new(), count: 0 }
    }

    pub(crate) fn of(what: &str, items: impl Iterator<Item = String>) -> Self {
        let mut finding = Self::new(what);
        items.for_each(|item| finding.add(|| item));
        finding
    }

    pub(crate) fn add(&mut self, item: impl FnOnce() -> String) {
        self.count += 1;
        if self.named.len() < NAMED_MAX {
            self.named.push(item());
        }
    }

    /// Returns a line for an operator, with the first items or only their number. `None` if there are none.
    pub(crate) fn reason(&self, with_names: bool) -> Option<String> {
        let Self { what, named, count } = self;
        (*count > 0).then(|| match count - named.len() {
            _ if !with_names => format!("{what}: {count} in all"),
            0 => format!("{what}: {}", named.join(", ")),
            more => format!("{what}: {}, {more} more", named.join(", ")),
        })
    }
}
