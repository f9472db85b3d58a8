//! Connections to the data ports of other members that are kept between transfers. A new connection would cost
//! more than a small save.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_store::id::NodeId;

use crate::env::Stream;

/// Maximum number of kept connections. The oldest is closed first.
const KEPT_MAX: usize = 128;
/// Time for which a connection is kept. It is well below the default of `limits.idle`, after which the peer closes it.
const KEPT_FOR: Duration = Duration::from_secs(5);

type Kept = VecDeque<(NodeId, Duration, Box<dyn Stream>)>;

/// The kept connections, each with its member and the time since which it is unused, oldest first.
#[derive(Default)]
pub struct Idle(Mutex<Kept>);

impl Idle {
    /// Keeps a connection on which no transfer is in progress.
    pub fn keep(&self, to: NodeId, stream: Box<dyn Stream>, now: Duration) {
        let mut kept = self.fresh(now);
        kept.push_back((to, now, stream));
        if kept.len() > KEPT_MAX {
            kept.pop_front();
        }
    }

    /// Returns the most recently used connection to a member. The member may have closed it.
    pub fn take(&self, to: NodeId, now: Duration) -> Option<Box<dyn Stream>> {
        let mut kept = self.fresh(now);
        let index = kept.iter().rposition(|(node, ..)| *node == to)?;
        kept.remove(index).map(|(.., stream)| stream)
    }

    fn fresh(&self, now: Duration) -> MutexGuard<'_, Kept> {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.retain(|(_, since, _)| now.saturating_sub(*since) < KEPT_FOR);
        kept
    }
}
