//! The choice and order of the segments in a list.

use std::cmp::Reverse;
use std::str::FromStr;

use cairn_client_protocol::api::SegmentSummary;
use cairn_store::time::WallTime;

/// The order of a list of segments. Ties are ordered by name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// By name.
    #[default]
    Name,
    /// The most recently modified first.
    Age,
    /// The largest first.
    Size,
}

impl FromStr for Order {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "name" => Ok(Self::Name),
            "age" => Ok(Self::Age),
            "size" => Ok(Self::Size),
            _ => Err("the order must be name, age or size"),
        }
    }
}

/// The options of `cairn ls`, and of its HTTP route.
#[derive(Clone, Copy, Debug, Default)]
pub struct Listing {
    /// The order of the list.
    pub order: Order,
    /// List only segments whose newest version lacks copies.
    pub lacking: bool,
    /// List only segments that were modified at or after this time.
    pub since: Option<WallTime>,
    /// Maximum number of segments. `None` lists all.
    pub limit: Option<usize>,
}

impl Listing {
    /// Returns the selected segments of `all`, which is ordered by name. Holds at most twice the limit in memory.
    pub fn select(self, all: impl Iterator<Item = SegmentSummary>) -> Vec<SegmentSummary> {
        let limit = self.limit.unwrap_or(usize::MAX);
        let cut = |list: &mut Vec<SegmentSummary>| {
            match self.order {
                Order::Name => {}
                Order::Age => list.sort_by_key(|segment| Reverse(segment.modified)),
                Order::Size => list.sort_by_key(|segment| Reverse(segment.size)),
            }
            list.truncate(limit);
        };
        let mut list = Vec::new();
        for segment in
            all.filter(|segment| (segment.under_replicated || !self.lacking) && Some(segment.modified) >= self.since)
        {
            list.push(segment);
            if list.len() >= limit.saturating_mul(2) {
                cut(&mut list);
            }
        }
        cut(&mut list);
        list
    }
}
