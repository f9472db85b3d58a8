//! Decides which members the leader marks up or down.

use std::time::Duration;

use crate::id::NodeId;

/// A member, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sign {
    /// The member's id.
    pub node: NodeId,
    /// Whether the member is currently marked up.
    pub up: bool,
    /// Time since its last reply. `None` if it has not replied to this leader.
    pub silent: Option<Duration>,
}

/// Returns the marks to change, as `(node, up)`. A node that has not replied to this leader counts as silent since
/// the election.
pub fn marks(signs: &[Sign], leading: Duration, down_after: Duration) -> Vec<(NodeId, bool)> {
    let changed = |sign: &Sign| {
        let responsive = sign.silent.is_some_and(|silent| silent < down_after);
        let silent = sign.silent.unwrap_or(leading) >= down_after;
        match sign.up {
            true if silent => Some((sign.node, false)),
            false if responsive => Some((sign.node, true)),
            _ => None,
        }
    };
    signs.iter().filter_map(changed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_is_marked_down_after_the_time_out_and_up_after_a_reply() {
        let secs = Duration::from_secs;
        let sign = |up, silent: Option<u64>| Sign { node: NodeId(1), up, silent: silent.map(secs) };
        let cases = [
            (sign(true, Some(1)), 60, None),
            (sign(true, Some(5)), 60, Some(false)),
            (sign(true, None), 4, None),
            (sign(true, None), 5, Some(false)),
            (sign(false, None), 60, None),
            (sign(false, Some(5)), 60, None),
            (sign(false, Some(1)), 60, Some(true)),
        ];
        for (sign, leading, mark) in cases {
            let expected: Vec<_> = mark.map(|up| (NodeId(1), up)).into_iter().collect();
            assert_eq!(marks(&[sign], secs(leading), secs(5)), expected, "{sign:?} after {leading} s");
        }
    }
}
