//! Judges a peer's key by what this node knows.
//!
//! A member proves its own key, which the replicated state lists. A node that lags behind may not know the leader's
//! key, and can learn it only from that leader. Such a node therefore admits, for a short time, an unknown member that
//! proves the cluster's newest key. Removed nodes do not hold that key, because each removal replaces it. A node that is
//! up to date admits no unknown member.

use std::borrow::Cow;
use std::time::Duration;

use cairn_client_protocol::wire::{Refusal, RefusalCode};
use cairn_store::access::{Denial, PublicKey, Who};
use cairn_store::id::NodeId;
use cairn_store::meta::State;

use crate::access::admit::Speaker;
use crate::cluster::keyring::Keys;
use crate::raft::View;

/// Lifetime of a connection from a member that has proved only the cluster's key.
const PROVISIONAL_MAX: Duration = Duration::from_secs(60);

/// The evidence of a peer's identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proof {
    /// No evidence.
    None,
    /// The peer was able to open the node's Unix socket.
    Socket,
    /// The peer has signed the TLS handshake with the secret of this key.
    Key(PublicKey),
}

/// The grounds on which a peer was admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Pass {
    /// A client.
    Client(Who),
    /// A member that has proved its own key.
    Member(NodeId),
    /// A member of an open cluster that has proved nothing.
    Unproven,
    /// An unknown member that proved this key of the cluster at this time.
    Provisional(NodeId, PublicKey, Duration),
}

/// The result of [`Door::judge`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyVerdict {
    /// The peer is admitted.
    Admit(Pass),
    /// The peer is refused.
    Refuse(Refusal),
    /// The key is unknown, but may be in entries that this node has not applied.
    Unknown,
}

/// This node's knowledge at one moment.
pub struct Door<'a> {
    /// The applied state and Raft's membership.
    pub view: &'a View,
    /// The applied state, but closed if the keyring says so. A node that has just joined has not applied that yet.
    pub state: Cow<'a, State>,
    me: NodeId,
    keys: &'a Keys,
    now: Duration,
}

impl<'a> Door<'a> {
    /// Collects the knowledge of node `me`.
    pub fn new(me: NodeId, keys: &'a Keys, view: &'a View, now: Duration) -> Self {
        let mut state = Cow::Borrowed(&view.state);
        if keys.ring.is_closed && !state.access.is_closed {
            state.to_mut().access.is_closed = true;
        }
        Self { view, state, me, keys, now }
    }

    /// Judges a peer whose first frame has been accepted.
    pub fn judge(&self, speaker: Speaker, proof: Proof) -> KeyVerdict {
        let Speaker::Node(node) = speaker else { return self.judge_client(speaker, proof) };
        // A new node replays states whose members may have been removed long ago.
        let is_new = self.keys.ring.is_closed && self.keys.ring.cluster.is_empty() && self.is_replaying();
        match (proof, self.state.access.nodes.get(&node).filter(|_| !is_new)) {
            (Proof::Key(key), Some(known)) if key == known.member => KeyVerdict::Admit(Pass::Member(node)),
            _ if !self.state.access.is_closed => KeyVerdict::Admit(Pass::Unproven),
            (Proof::Key(_), None) => KeyVerdict::Unknown,
            // This node has caught up since it asked for the cluster's key.
            (Proof::Key(key), Some(_)) if self.is_cluster_key(key) => KeyVerdict::Refuse(Refusal {
                code: RefusalCode::Other,
                message: format!("node {node} must present its own key"),
            }),
            (Proof::Key(_), Some(_)) => KeyVerdict::Refuse(stranger(format!("this is not the key of node {node}"))),
            (Proof::None | Proof::Socket, _) => KeyVerdict::Refuse(stranger(Denial::NoKey.to_string())),
        }
    }

    fn judge_client(&self, speaker: Speaker, proof: Proof) -> KeyVerdict {
        let who = match proof {
            Proof::None => Who::Anonymous,
            Proof::Socket => Who::Application(self.me),
            Proof::Key(key) if key == self.keys.public.operator => Who::Operator(self.me),
            Proof::Key(key) if key == self.keys.public.application => Who::Application(self.me),
            // A replay passes through states whose keys have long been revoked.
            Proof::Key(_) if self.keys.ring.is_closed && self.is_replaying() => return KeyVerdict::Unknown,
            Proof::Key(key) => self.state.identify(key),
        };
        match self.admits(who) {
            // An open cluster admits it anyway, but the key's name determines its request ids.
            Ok(()) if matches!(who, Who::Key(key) if !self.state.access.grants.contains_key(&key)) => {
                KeyVerdict::Unknown
            }
            Ok(()) => KeyVerdict::Admit(Pass::Client(who)),
            Err(Denial::Unknown) => KeyVerdict::Unknown,
            Err(Denial::NoKey) if matches!(speaker, Speaker::Client) => {
                KeyVerdict::Refuse(stranger(NO_KEY_V0_1.into()))
            }
            Err(Denial::NoKey) => KeyVerdict::Refuse(stranger(NO_KEY.into())),
            Err(denial) => KeyVerdict::Refuse(ended(&denial)),
        }
    }

    /// Decides about a key that is still unknown after this node has tried to catch up.
    ///
    /// # Errors
    /// The refusal. `Other` asks a member to present another key.
    pub fn judge_unknown(&self, speaker: Speaker, proof: Proof, is_current: bool) -> Result<Pass, Refusal> {
        let behind =
            |code| Refusal { code, message: "this node cannot check the key until it reaches a quorum".into() };
        match (speaker, proof) {
            (Speaker::Node(node), _) if is_current => Err(stranger(format!("node {node} is not a member"))),
            (Speaker::Node(node), Proof::Key(key)) if self.is_newest_key(key) => {
                Ok(Pass::Provisional(node, key, self.now))
            }
            (Speaker::Node(_), _) => Err(behind(RefusalCode::Other)),
            (_, Proof::Key(key)) if !self.state.access.is_closed => Ok(Pass::Client(Who::Key(key))),
            _ if is_current => Err(ended(&Denial::Unknown)),
            _ => Err(behind(RefusalCode::Busy)),
        }
    }

    /// Whether the grounds on which a peer was admitted still hold.
    pub fn is_valid(&self, pass: Pass) -> bool {
        match pass {
            Pass::Client(who) => self.admits(who).is_ok(),
            Pass::Unproven => !self.state.access.is_closed,
            // Leaving Raft's membership may need the vote of a removed node.
            Pass::Member(node) => {
                !self.state.removed.contains_key(&node)
                    || self.view.membership.membership().get_node(&node.0).is_some()
            }
            Pass::Provisional(node, key, since) => {
                !self.state.removed.contains_key(&node)
                    && self.is_newest_key(key)
                    && self.now.saturating_sub(since) < PROVISIONAL_MAX
            }
        }
    }

    /// Whether the state still lists the key that earned a node's pass. While a cluster is open, any host can register
    /// keys for a node, until that node registers its own again.
    pub fn is_listed(&self, pass: Pass, proof: Proof) -> bool {
        let Proof::Key(key) = proof else { return true };
        let listed = |node| self.state.access.nodes.get(&node);
        match pass {
            Pass::Member(node) => listed(node).is_none_or(|keys| keys.member == key),
            Pass::Client(who @ (Who::Operator(node) | Who::Application(node))) if node != self.me => {
                self.state.identify(key) == who
            }
            Pass::Client(_) | Pass::Unproven | Pass::Provisional(..) => true,
        }
    }

    /// Whether no later key of the cluster is known. A node that replays the log passes through all former keys, and a
    /// node that has applied a new key may not have fetched its secret yet.
    fn is_newest_key(&self, key: PublicKey) -> bool {
        self.state.access.cluster_key.filter(|_| !self.is_replaying()).or(self.keys.ring.pin) == Some(key)
    }

    fn is_replaying(&self) -> bool {
        self.keys.ring.is_ahead_of(&self.state)
    }

    fn is_cluster_key(&self, key: PublicKey) -> bool {
        [self.keys.ring.pin, self.state.access.cluster_key].contains(&Some(key))
    }

    /// A node that has been removed still replies to its own users, who are waiting for the end of the removal.
    fn admits(&self, who: Who) -> Result<(), Denial> {
        match self.state.admits(who) {
            Err(Denial::Removed(node)) if node == self.me => Ok(()),
            admitted => admitted.map(drop),
        }
    }
}

/// The refusal for a client without a key.
const NO_KEY: &str = "this cluster is closed, and needs a key such as operator.key in a node's data directory";
/// The same for the protocol of 0.1.0. Programs of that release show only this text, so it includes the advice.
const NO_KEY_V0_1: &str =
    "this cluster is closed: use cairn 0.2.0 or newer with CAIRN_KEY set to a key file, or as the node's own user";

/// Returns the refusal of a key that no node will accept, so that the client tries no other.
fn ended(denial: &Denial) -> Refusal {
    Refusal { code: RefusalCode::Removed, message: denial.to_string() }
}

fn stranger(message: String) -> Refusal {
    Refusal { code: RefusalCode::Stranger, message }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use cairn_client_protocol::key::Secret;
    use cairn_store::access::NodeKeys;
    use cairn_store::id::Incarnation;
    use uuid::Uuid;

    use super::*;
    use crate::cluster::keyring::Keyring;

    const ME: NodeId = NodeId(1);
    const PEER: NodeId = NodeId(2);
    const CLUSTER_KEY: PublicKey = PublicKey([7; 32]);
    const PIN_REVISION: u64 = 50;
    const PEER_KEYS: NodeKeys =
        NodeKeys { member: PublicKey([2; 32]), operator: PublicKey([3; 32]), application: PublicKey([4; 32]) };

    fn keys(is_closed: bool) -> Keys {
        let mut ring = Keyring::new(Secret([1; 32]));
        (ring.is_closed, ring.pin) = (is_closed, Some(CLUSTER_KEY));
        ring.pin_revision = PIN_REVISION;
        Keys::new(ring, Incarnation(Uuid::nil())).unwrap()
    }

    fn knowing_the_peer() -> View {
        let mut view = View::default();
        view.state.revision = PIN_REVISION;
        view.state.access.nodes.insert(PEER, PEER_KEYS);
        view
    }

    #[test]
    fn node_that_has_just_joined_a_closed_cluster_refuses_peers_without_a_key() {
        let (keys, view) = (keys(true), View::default());
        let door = Door::new(ME, &keys, &view, Duration::ZERO);
        for speaker in [Speaker::Client, Speaker::Json, Speaker::Uploader, Speaker::Appender, Speaker::Node(PEER)] {
            assert!(matches!(door.judge(speaker, Proof::None), KeyVerdict::Refuse(_)), "{speaker:?}");
        }
        assert_matches!(door.judge(Speaker::Node(PEER), Proof::Socket), KeyVerdict::Refuse(_));
        let own = door.judge(Speaker::Client, Proof::Key(keys.public.operator));
        assert_eq!(own, KeyVerdict::Admit(Pass::Client(Who::Operator(ME))));
    }

    #[test]
    fn known_member_is_admitted_only_with_its_member_key() {
        let (keys, view) = (keys(true), knowing_the_peer());
        let judge = |key| Door::new(ME, &keys, &view, Duration::ZERO).judge(Speaker::Node(PEER), Proof::Key(key));
        assert_eq!(judge(PEER_KEYS.member), KeyVerdict::Admit(Pass::Member(PEER)));
        for key in [PEER_KEYS.operator, PEER_KEYS.application, CLUSTER_KEY] {
            assert!(matches!(judge(key), KeyVerdict::Refuse(_)), "{key:?}");
        }
    }

    #[test]
    fn cluster_key_admits_an_unknown_member_only_while_this_node_is_behind() {
        let (keys, empty, mut removed) = (keys(true), View::default(), knowing_the_peer());
        removed.state.removed.insert(PEER, Incarnation(Uuid::nil()));
        let door = |view, seconds| Door::new(ME, &keys, view, Duration::from_secs(seconds));
        let judge = |speaker, key, is_current| door(&empty, 0).judge_unknown(speaker, Proof::Key(key), is_current);
        assert_eq!(judge(Speaker::Node(PEER), CLUSTER_KEY, true).unwrap_err().code, RefusalCode::Stranger);
        assert_eq!(judge(Speaker::Node(PEER), PEER_KEYS.member, false).unwrap_err().code, RefusalCode::Other);
        assert_eq!(judge(Speaker::Client, CLUSTER_KEY, false).unwrap_err().code, RefusalCode::Busy);

        let pass = judge(Speaker::Node(PEER), CLUSTER_KEY, false).unwrap();
        assert!(door(&empty, 59).is_valid(pass));
        assert!(!door(&empty, 60).is_valid(pass) && !door(&removed, 1).is_valid(pass));
    }

    #[test]
    fn new_node_trusts_no_member_of_a_state_from_before_it_joined() {
        let (keys, mut view) = (keys(true), knowing_the_peer());
        view.state.revision = PIN_REVISION - 1;
        let door = Door::new(ME, &keys, &view, Duration::ZERO);
        for key in [PEER_KEYS.member, CLUSTER_KEY] {
            assert_eq!(door.judge(Speaker::Node(PEER), Proof::Key(key)), KeyVerdict::Unknown);
            assert_eq!(door.judge_unknown(Speaker::Node(PEER), Proof::Key(key), false).is_ok(), key == CLUSTER_KEY);
        }
    }

    #[test]
    fn replaced_cluster_key_admits_no_member() {
        let (keys, former, next) = (keys(true), PublicKey([6; 32]), PublicKey([8; 32]));
        let at = |revision, key| {
            let mut view = View::default();
            (view.state.revision, view.state.access.cluster_key) = (revision, Some(key));
            view
        };
        let (replaying, rotated) = (at(PIN_REVISION - 1, former), at(PIN_REVISION + 1, next));
        let door = |view| Door::new(ME, &keys, view, Duration::ZERO);
        let judge = |view, key| door(view).judge_unknown(Speaker::Node(PEER), Proof::Key(key), false);
        let admitted = |view| [former, CLUSTER_KEY, next].map(|key| judge(view, key).is_ok());
        assert_eq!(admitted(&replaying), [false, true, false]);
        assert_eq!(admitted(&rotated), [false, false, true]);
        let pass = judge(&replaying, CLUSTER_KEY).unwrap();
        assert!(door(&replaying).is_valid(pass) && !door(&rotated).is_valid(pass));
    }

    #[test]
    fn pass_ends_when_its_node_registers_other_keys() {
        let (keys, mut view) = (keys(false), knowing_the_peer());
        let passes = [
            (Pass::Member(PEER), PEER_KEYS.member),
            (Pass::Client(Who::Operator(PEER)), PEER_KEYS.operator),
            (Pass::Client(Who::Application(PEER)), PEER_KEYS.application),
        ];
        let listed = |view: &View| {
            passes.map(|(pass, key)| Door::new(ME, &keys, view, Duration::ZERO).is_listed(pass, Proof::Key(key)))
        };
        assert_eq!(listed(&view), [true; 3]);
        view.state.access.nodes.insert(PEER, keys.public);
        assert_eq!(listed(&view), [false; 3]);
    }

    #[test]
    fn closing_and_removal_end_the_passes_that_depended_on_them() {
        let (open, closed, mut view) = (keys(false), keys(true), knowing_the_peer());
        for pass in [Pass::Unproven, Pass::Client(Who::Anonymous)] {
            assert!(Door::new(ME, &open, &view, Duration::ZERO).is_valid(pass));
            assert!(!Door::new(ME, &closed, &view, Duration::ZERO).is_valid(pass));
        }
        view.state.removed.insert(PEER, Incarnation(Uuid::nil()));
        for pass in [Pass::Member(PEER), Pass::Client(Who::Operator(PEER))] {
            assert!(!Door::new(ME, &closed, &view, Duration::ZERO).is_valid(pass));
        }
    }
}
