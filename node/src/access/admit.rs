//! Admission of connections. The decision uses only the first frame, before anything else is decoded.

use cairn_client_protocol::introduction::{First, Introduction, Membership};
use cairn_client_protocol::wire::{Greeting, Refusal, RefusalCode};
use cairn_store::id::NodeId;
use cairn_store::level::Level;

use crate::cluster::identity::Identity;
use crate::raft::View;

/// Maximum length of a peer's version in a refusal.
const PROGRAM_CHARS_MAX: usize = 32;

/// The kind of peer on an admitted connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Speaker {
    /// A client that uses the service of release 0.1.0, or the data plane.
    Client,
    /// An application, an operator, or a node that is joining.
    Json,
    /// A client that uploads a file.
    Uploader,
    /// An agent that appends to a commit log.
    Appender,
    /// A member of the cluster.
    Node(NodeId),
}

/// Admits or refuses a connection by its first frame. If a node's program is too old for the cluster, the refusal
/// names the required release.
pub fn admit_first(first: &First, me: &Identity, view: &View) -> Result<Speaker, Refusal> {
    let level = view.state.level;
    let refuse = |message: String| Err(Refusal { code: RefusalCode::Protocol, message });
    let Introduction { program, supports, member, uploads, appends, .. } = match first {
        First::Introduction(introduction) => introduction,
        First::Greeting(greeting) => {
            return match admit(greeting, me, view)? {
                Speaker::Node(_) if level > Level::FIRST => {
                    refuse(format!("this cluster needs cairnd {} or newer on every node", level.release()))
                }
                speaker => Ok(speaker),
            };
        }
    };
    let Some(Membership { cluster, level: theirs, from, to, .. }) = member else {
        return Ok(match (uploads, appends) {
            (true, _) => Speaker::Uploader,
            (_, true) => Speaker::Appender,
            _ => Speaker::Json,
        });
    };
    let speaker = admit(&Greeting::Node { cluster: *cluster, from: *from, to: *to }, me, view)?;
    // The text is logged, and its sender may have no key.
    let program: String = program.chars().filter(char::is_ascii_graphic).take(PROGRAM_CHARS_MAX).collect();
    if *supports < level {
        return refuse(format!("this cluster needs cairnd {} or newer, not {program}", level.release()));
    }
    if *theirs > Level::NEWEST {
        let own = env!("CARGO_PKG_VERSION");
        return refuse(format!("this node runs cairnd {own}, which is too old for its cluster: install {program}"));
    }
    Ok(speaker)
}

/// Admits or refuses a greeting. A node is identified by its id *and* its incarnation (R14).
///
/// An id that this node does not know yet is admitted, because this node may lag behind. A removed node is admitted
/// while it is still in Raft's membership, because leaving the membership may need its vote.
pub fn admit(greeting: &Greeting, me: &Identity, view: &View) -> Result<Speaker, Refusal> {
    let (state, membership) = (&view.state, view.membership.membership());
    let refuse = |message: String| Err(Refusal { code: RefusalCode::Stranger, message });
    match greeting {
        Greeting::Client => Ok(Speaker::Client),
        Greeting::Node { cluster, .. } if *cluster != me.cluster => {
            refuse(format!("this node belongs to cluster {}, not to {cluster}", me.cluster))
        }
        Greeting::Node { to, .. } if *to != (me.node, me.incarnation) => {
            refuse(format!("this is node {} with incarnation {}, not the requested node", me.node, me.incarnation))
        }
        Greeting::Node { from: (node, incarnation), .. } => match state.members.get(node) {
            Some(member) if member.incarnation == *incarnation => Ok(Speaker::Node(*node)),
            Some(_) => refuse(format!("node {node} has a different incarnation: its data directory was replaced")),
            None if node.0 >= state.next_node => Ok(Speaker::Node(*node)),
            None if membership.get_node(&node.0).is_some_and(|peer| peer.incarnation == Some(*incarnation)) => {
                Ok(Speaker::Node(*node))
            }
            None => Err(Refusal {
                code: RefusalCode::Removed,
                message: format!("node {node} was removed from the cluster"),
            }),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use cairn_store::id::{ClusterId, Incarnation};
    use cairn_store::meta::apply::Position;
    use cairn_store::meta::{Command, Entry, Stamp, State};
    use cairn_store::node::{Profile, Role};
    use cairn_store::time::WallTime;
    use openraft::{Membership, StoredMembership};
    use uuid::Uuid;

    use super::*;
    use crate::raft::types::Peer;

    fn cluster(n: u128) -> ClusterId {
        ClusterId(Uuid::from_u128(n))
    }

    fn incarnation(n: u128) -> Incarnation {
        Incarnation(Uuid::from_u128(n))
    }

    fn founded() -> View {
        let profile = Profile {
            name: "n1".parse().unwrap(),
            role: Role::Executor,
            zone: "a".into(),
            rpc: String::new(),
            data: String::new(),
            http: String::new(),
            capacity: 1,
        };
        let command = Command::Found { cluster: cluster(1), incarnation: incarnation(1), profile };
        let entry = Entry { stamp: Stamp::default(), at: WallTime(0), command };
        let mut state = State::default();
        state.apply(Position { term: 1, index: 1 }, &entry).unwrap();
        let peer = |id| Peer { rpc: String::new(), data: String::new(), incarnation: Some(id) };
        let nodes = BTreeMap::from([(0, peer(incarnation(1))), (1, peer(incarnation(1)))]);
        let membership = Membership::new(vec![BTreeSet::from([1])], nodes).unwrap();
        let mut view = View::default();
        (view.state, view.membership) = (state, StoredMembership::new(None, membership).into());
        view
    }

    #[test]
    fn outdated_program_is_refused_with_the_required_release() {
        let me = Identity { cluster: cluster(1), node: NodeId(2), incarnation: incarnation(2), founder: false };
        let (from, to) = ((NodeId(1), incarnation(1)), (NodeId(2), incarnation(2)));
        let old = First::Greeting(Greeting::Node { cluster: cluster(1), from, to });
        let new = |level| First::Introduction(Introduction::member(cluster(1), level, from, to));
        let mut view = founded();
        for first in [&old, &new(Level::FIRST), &new(Level::NEWEST)] {
            assert_eq!(admit_first(first, &me, &view), Ok(Speaker::Node(NodeId(1))), "before the level is raised");
        }
        view.state.level = Level::NEWEST;
        assert_eq!(admit_first(&new(Level::FIRST), &me, &view), Ok(Speaker::Node(NodeId(1))));
        assert_eq!(admit_first(&First::Greeting(Greeting::Client), &me, &view), Ok(Speaker::Client));
        let refused = admit_first(&old, &me, &view).unwrap_err();
        assert_eq!(refused.code, RefusalCode::Protocol);
        assert_eq!(refused.message, "this cluster needs cairnd 0.5.0 or newer on every node");

        let mut later = Introduction::member(cluster(1), Level(9), from, to);
        later.program = "0.9\n.0".into();
        let refused = admit_first(&First::Introduction(later), &me, &view).unwrap_err();
        assert!(refused.message.contains("too old for its cluster: install 0.9.0"), "{refused}");
    }

    #[test]
    fn wrong_cluster_node_or_incarnation_is_refused() {
        let me = Identity { cluster: cluster(1), node: NodeId(2), incarnation: incarnation(2), founder: false };
        let greet = |c, from: (u64, u128), to: (u64, u128)| Greeting::Node {
            cluster: cluster(c),
            from: (NodeId(from.0), incarnation(from.1)),
            to: (NodeId(to.0), incarnation(to.1)),
        };
        let view = founded();
        let admitted = |greeting| admit(&greeting, &me, &view).is_ok();
        assert!(admitted(Greeting::Client));
        assert!(admitted(greet(1, (1, 1), (2, 2))));
        assert!(admitted(greet(1, (3, 9), (2, 2))), "a member that this node does not know yet");
        assert!(!admitted(greet(2, (1, 1), (2, 2))), "another cluster");
        assert!(!admitted(greet(1, (1, 7), (2, 2))), "another incarnation");
        assert!(admitted(greet(1, (0, 1), (2, 2))), "a removed node that is still in Raft's membership");
        assert!(!admitted(greet(1, (0, 2), (2, 2))), "another incarnation of the removed node");
        let mut gone = view.clone();
        gone.membership = Default::default();
        let refused = admit(&greet(1, (0, 1), (2, 2)), &me, &gone).unwrap_err();
        assert_eq!(refused.code, RefusalCode::Removed, "a removed node");
        assert!(!admitted(greet(1, (1, 1), (3, 2))), "addressed to another node");
        assert!(!admitted(greet(1, (1, 1), (2, 3))), "addressed to another incarnation");
    }
}
