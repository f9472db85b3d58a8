//! Reports changes to segments as they are committed.
//!
//! A watcher polls and sends its position with each request. The node keeps no state for it.

use cairn_client_protocol::api::{Code, EVENTS_MAX, Error, Event, WatchRequest, Watched};
use cairn_store::access::{Names, Right};
use cairn_store::meta;
use cairn_store::name::Name;

use crate::raft::View;
use crate::service::Service;

impl Service {
    /// Returns the next changes, or an empty list after half the request's time-out. A quorum confirms the empty
    /// list, because a partitioned node sees no changes either.
    pub(crate) async fn watch_segments(&self, request: WatchRequest) -> Result<Watched, Error> {
        let core = &self.core;
        Name::check_prefix(&request.prefix)
            .map_err(|e| Error::new(Code::Invalid, format!("no name starts with {:?}: {e}", request.prefix)))?;
        let deadline = self.deadline(request.wait);
        // Revisions count from 1.
        let Some(mut from) = request.from.map(|from| from.max(1)) else {
            let next = core.cluster.read(deadline).await?.state.revision.saturating_add(1);
            return Ok(Watched { cluster: core.cluster.id(), events: Vec::new(), next, relist: false });
        };
        let other_cluster = request.cluster.is_some_and(|cluster| cluster != core.cluster.id());
        let quiet_until = self.deadline(request.wait / 2);
        let mut views = core.cluster.view.clone();
        let mut confirmed = false;
        loop {
            let known = {
                let view = views.borrow_and_update();
                let known = view.state.revision.saturating_add(1);
                if other_cluster || (confirmed && from > known) {
                    // A revision that this cluster has not reached belongs to a different history.
                    return Ok(self.relist(known));
                }
                if from <= known {
                    let Some(watched) = self.collect(&view, &request.prefix, from) else {
                        return Ok(self.relist(known));
                    };
                    if confirmed || !watched.events.is_empty() {
                        return Ok(watched);
                    }
                    from = watched.next;
                }
                known
            };
            let left = quiet_until.saturating_sub(core.env.clock.now());
            // A watcher that asks for a later revision may be ahead of this node.
            let changed = from <= known && core.env.timeout(left, views.changed()).await.is_some_and(|c| c.is_ok());
            if !changed {
                core.cluster.read(deadline).await?;
                confirmed = true;
            }
        }
    }

    /// Returns the newest `count` changes that this node has applied, oldest first. A summary leaves out most of those that
    /// saves cause.
    pub fn latest_events(&self, count: usize, is_summary: bool) -> Vec<Event> {
        let view = self.core.now();
        let history = &view.history;
        let events = if is_summary { history.summary(count) } else { history.newest_first().take(count).collect() };
        events.into_iter().rev().map(|event| api_event(&view, event)).collect()
    }

    fn relist(&self, next: u64) -> Watched {
        Watched { cluster: self.core.cluster.id(), events: Vec::new(), next, relist: true }
    }

    /// Returns the changes starting at revision `from` that fit into one reply. `None` if the history lacks some.
    fn collect(&self, view: &View, prefix: &str, from: u64) -> Option<Watched> {
        let sees = |name| view.state.may(self.caller.who(), Right::Watch, Names::One(name)).is_ok();
        let mut events = Vec::new();
        let mut next = view.state.revision.saturating_add(1);
        for entry in view.history.since(from)? {
            if let (Some(first), true) = (entry.first(), events.len() >= EVENTS_MAX) {
                // Never split the events of one log entry.
                next = first.revision;
                break;
            }
            let meant = entry.iter().filter(|event| event.name.as_str().starts_with(prefix) && sees(&event.name));
            events.extend(meant.map(|event| api_event(view, event)));
        }
        Some(Watched { cluster: self.core.cluster.id(), events, next, relist: false })
    }
}

fn api_event(view: &View, event: &meta::Event) -> Event {
    Event {
        revision: event.revision,
        at: event.at,
        change: event.change,
        name: event.name.clone(),
        version: event.version,
        epoch: event.epoch,
        owner: event.owner.and_then(|id| view.state.name_of(id).cloned()),
    }
}
