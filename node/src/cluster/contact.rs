//! Records which members answer at the addresses that this node knows, and explains why there is no quorum.
//!
//! Addresses are part of the replicated state. If all addresses change together, no node can reach another one to
//! register the change, and no leader is elected. [`explain`] reports this condition and
//! [`member::seek`](crate::background::member::seek) resolves it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use cairn_client_protocol::fault::Cause;
use cairn_client_protocol::wire::RefusalCode;
use cairn_store::id::NodeId;
use cairn_store::meta::state::NODES_MAX;

use super::links::LinkError;

/// Time for which a failed attempt is reported. Without a quorum, Raft retries every second or two.
const RECENT: Duration = Duration::from_secs(10);

/// Hint for the operator when a majority of the voters is unreachable.
pub const ADVICE: &str = "see `cairn cluster health`, and start the nodes that are down; if addresses have changed, start the \
                          nodes with `cairnd start --peer HOST:PORT`, one --peer for each new address";

/// The last attempt to connect to each member.
#[derive(Debug, Default)]
pub struct Contacts(Mutex<BTreeMap<NodeId, DialAttempt>>);

#[derive(Debug)]
struct DialAttempt {
    at: Duration,
    address: String,
    /// `None` if the member answered.
    failed: Option<String>,
}

impl Contacts {
    /// Records a connection attempt. `now` is a reading of the node's clock.
    pub fn record(&self, node: NodeId, address: &str, failed: Option<&LinkError>, now: Duration) {
        let failed = failed.and_then(unreachable_reason);
        let mut attempts = self.lock();
        if attempts.len() > NODES_MAX as usize {
            attempts.retain(|_, attempt| now.saturating_sub(attempt.at) <= RECENT);
        }
        attempts.insert(node, DialAttempt { at: now, address: address.to_owned(), failed });
    }

    /// Returns the address and the error of the last attempt, if it was recent and failed.
    pub(super) fn failed(&self, node: NodeId, now: Duration) -> Option<(String, String)> {
        let attempts = self.lock();
        let attempt = attempts.get(&node).filter(|attempt| now.saturating_sub(attempt.at) <= RECENT)?;
        Some((attempt.address.clone(), attempt.failed.clone()?))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, DialAttempt>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns why a member is unreachable. `None` if the error does not show that it is.
fn unreachable_reason(error: &LinkError) -> Option<String> {
    match error {
        LinkError::Io(_, error) => Some(Cause(error).to_string()),
        LinkError::Timeout(_) => Some("no reply in time".into()),
        LinkError::Wire(..) => Some("the address does not belong to a node".into()),
        LinkError::Refused(_, refusal) if refusal.code == RefusalCode::Stranger => {
            Some(format!("refused: {refusal}"))
        }
        LinkError::Refused(..) | LinkError::Unknown(_) => None,
    }
}

/// A voter that is unreachable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// Name of the voter.
    pub name: String,
    /// Address that was tried.
    pub address: String,
    /// Error of the last attempt.
    pub why: String,
}

/// Explains why a cluster with `voters` voters has no quorum. `None` if a majority of them may be reachable.
///
/// `moved` holds this node's registered address and its current address, if they differ.
pub fn explain(voters: usize, unreachable: &[Unreachable], moved: Option<(&str, &str)>) -> Option<String> {
    if unreachable.is_empty() || voters.saturating_sub(unreachable.len()) > voters / 2 {
        return None;
    }
    let each = unreachable.iter().map(|Unreachable { name, address, why }| format!("{name} at {address} ({why})"));
    let (count, each) = (unreachable.len(), each.collect::<Vec<_>>().join(", "));
    let own = moved.map(|(old, new)| format!("; this node is now at {new} but is registered at {old}"));
    Some(format!(
        "{count} of {voters} voters do not answer at their known addresses: {each}{}",
        own.unwrap_or_default()
    ))
}

#[cfg(test)]
mod tests {
    use std::io;

    use cairn_client_protocol::wire::Refusal;

    use super::*;

    fn unreachable(names: &[&str]) -> Vec<Unreachable> {
        let voter = |name: &&str| Unreachable {
            name: (*name).into(),
            address: format!("{name}:7420"),
            why: "Connection refused".into(),
        };
        names.iter().map(voter).collect()
    }

    #[test]
    fn explain_lists_unreachable_voters_only_if_quorum_is_lost() {
        assert_eq!(explain(3, &unreachable(&["n2"]), None), None);
        assert_eq!(explain(5, &unreachable(&["n2", "n3"]), Some(("a:1", "b:1"))), None);
        assert_eq!(explain(1, &[], None), None);
        let text = explain(3, &unreachable(&["n2", "n3"]), None).unwrap();
        let expected = "2 of 3 voters do not answer at their known addresses: n2 at n2:7420 (Connection refused), n3 at \
                        n3:7420 (Connection refused)";
        assert_eq!(text, expected);
        let text = explain(2, &unreachable(&["n2"]), Some(("a:1", "b:1"))).unwrap();
        assert!(text.ends_with("; this node is now at b:1 but is registered at a:1"), "{text}");
    }

    #[test]
    fn only_recent_connection_failures_mark_a_member_unreachable() {
        let (contacts, node) = (Contacts::default(), NodeId(2));
        let refused = |code| LinkError::Refused(node, Refusal { code, message: "this is node #3".into() });
        let gone = LinkError::Io(node, io::ErrorKind::ConnectionRefused.into());
        let failed = |error: Option<&LinkError>, later: Duration| {
            contacts.record(node, "a:1", error, Duration::from_secs(5));
            contacts.failed(node, Duration::from_secs(5) + later).map(|(_, why)| why)
        };
        assert_eq!(failed(Some(&gone), Duration::ZERO).as_deref(), Some("connection refused"));
        assert_eq!(failed(Some(&gone), RECENT * 2), None);
        assert_eq!(failed(None, Duration::ZERO), None);
        let stranger = failed(Some(&refused(RefusalCode::Stranger)), Duration::ZERO);
        assert_eq!(stranger.as_deref(), Some("refused: this is node #3"));
        assert_eq!(failed(Some(&refused(RefusalCode::Busy)), Duration::ZERO), None);
    }
}
