//! A node's secret keys: the file `keyring` in its data directory, and the key pairs that are computed from it.
//!
//! The node's own keys are derived from one seed and its incarnation, so a data directory that joins another cluster
//! gets new ones. The secrets of the cluster's keys are the same on all members.

use std::io;
use std::sync::Arc;

use cairn_client_protocol::key::Secret;
use cairn_client_protocol::tls::{Acceptor, KeyPair};
use cairn_store::access::{NodeKeys, PublicKey};
use cairn_store::id::Incarnation;
use cairn_store::meta::State;
use cairn_store::record;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, watch};

use crate::env::{Disk, Env};

/// The kind of the file's only record.
pub const KEYRING_KIND: record::Kind = record::Kind { tag: *b"KEYS", version: 1 };

/// Number of recent cluster keys that a node keeps for members that lag behind, even if no client trusts them.
const RECENT_KEYS: usize = 8;
/// Maximum number of cluster keys that a node keeps. A key file that trusts an older one no longer works.
pub const CLUSTER_KEYS_MAX: usize = 64;

/// The contents of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyring {
    seed: Secret,
    /// Whether the cluster is closed. A node must know this before it has the replicated state.
    pub is_closed: bool,
    /// The newest cluster key that this node can use. A node that has just joined does not have its secret yet.
    pub pin: Option<PublicKey>,
    /// A revision of the replicated state at which `pin` was the cluster's key. An earlier state may have an older key.
    pub pin_revision: u64,
    /// The secrets of the cluster's keys, oldest first.
    pub cluster: Vec<Secret>,
    /// The key with which nodes may join the cluster that this node is about to create.
    pub invitation: Option<PublicKey>,
}

/// The use of one of a node's own keys. See [`NodeKeys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Connections between members.
    Member,
    /// The node's user and root.
    Operator,
    /// Applications on the node's machine.
    Application,
}

impl Keyring {
    /// Creates the keyring of a node in an open cluster.
    pub fn new(seed: Secret) -> Self {
        Self { seed, is_closed: false, pin: None, pin_revision: 0, cluster: Vec::new(), invitation: None }
    }

    /// Reads the keyring. Returns `None` if the node has none.
    ///
    /// # Errors
    /// The file is unreadable, or `InvalidData` if it is damaged.
    pub fn read(disk: &Disk) -> io::Result<Option<Self>> {
        let Some(bytes) = disk.read_keyring()? else { return Ok(None) };
        let damaged =
            |error| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", disk.keyring().display()));
        Ok(Some(record::decode(KEYRING_KIND, &bytes).map_err(damaged)?.0))
    }

    /// Writes the keyring durably.
    ///
    /// # Errors
    /// The write failed.
    pub fn write(&self, disk: &Disk) -> io::Result<()> {
        disk.write_keyring(&record::encode(KEYRING_KIND, self).map_err(io::Error::other)?)
    }

    /// Returns one of the node's own secrets.
    pub fn secret(&self, incarnation: Incarnation, purpose: Purpose) -> Secret {
        let purpose = match purpose {
            Purpose::Member => "member",
            Purpose::Operator => "operator",
            Purpose::Application => "application",
        };
        Secret::derive(&self.seed.0, &format!("{purpose} {incarnation}"))
    }

    /// Returns the node's own public keys.
    pub fn node_keys(&self, incarnation: Incarnation) -> NodeKeys {
        let public = |purpose| KeyPair::of(&self.secret(incarnation, purpose)).public();
        NodeKeys {
            member: public(Purpose::Member),
            operator: public(Purpose::Operator),
            application: public(Purpose::Application),
        }
    }

    /// Whether the pinned key was learnt from a later state than this one, whose members may have been removed since.
    pub fn is_ahead_of(&self, state: &State) -> bool {
        state.revision < self.pin_revision
    }

    /// Whether the keyring has the secret of a cluster key.
    pub fn holds(&self, key: PublicKey) -> bool {
        self.cluster.iter().any(|secret| KeyPair::of(secret).public() == key)
    }

    /// Adds the secret of a cluster key as the newest one, and returns its public key.
    pub fn add(&mut self, secret: Secret) -> PublicKey {
        let public = KeyPair::of(&secret).public();
        self.cluster.retain(|known| *known != secret);
        self.cluster.push(secret);
        if self.cluster.len() > CLUSTER_KEYS_MAX
            && let Some(oldest) = self.cluster.iter().position(|old| Some(KeyPair::of(old).public()) != self.pin)
        {
            self.cluster.remove(oldest);
        }
        public
    }

    /// Drops the cluster keys that are neither recent, pinned, nor `trusted` by a client.
    pub fn forget_unless(&mut self, trusted: impl Fn(PublicKey) -> bool) {
        let recent = self.cluster.split_off(self.cluster.len().saturating_sub(RECENT_KEYS));
        let pin = self.pin;
        let is_needed = |key| Some(key) == pin || trusted(key);
        self.cluster.retain(|old| is_needed(KeyPair::of(old).public()));
        self.cluster.extend(recent);
    }
}

/// A keyring with its key pairs, which are too slow to compute for each connection.
pub struct Keys {
    /// The keyring.
    pub ring: Keyring,
    /// The node's public keys.
    pub public: NodeKeys,
    /// The key for connections to other members.
    pub member: KeyPair,
    /// The key with which the node makes requests as a client.
    pub operator: KeyPair,
    /// The cluster's keys, oldest first.
    pub cluster: Vec<KeyPair>,
    /// The accepting side of TLS handshakes.
    pub acceptor: Acceptor,
}

impl Keys {
    /// Computes the key pairs.
    ///
    /// # Errors
    /// TLS cannot be set up.
    pub fn new(ring: Keyring, incarnation: Incarnation) -> io::Result<Self> {
        let member = KeyPair::of(&ring.secret(incarnation, Purpose::Member));
        let operator = KeyPair::of(&ring.secret(incarnation, Purpose::Operator));
        let cluster: Vec<KeyPair> = ring.cluster.iter().map(KeyPair::of).collect();
        let acceptor = Acceptor::new(member.clone(), cluster.clone())?;
        Ok(Self { public: ring.node_keys(incarnation), ring, member, operator, cluster, acceptor })
    }

    /// Returns the secrets that other members may fetch: none that is newer than `announced` and the pinned key. A
    /// newer one may be meant to exclude a node whose removal this node has not applied yet.
    pub fn secrets_up_to(&self, announced: Option<PublicKey>) -> Vec<Secret> {
        let last = self.cluster.iter().rposition(|pair| [announced, self.ring.pin].contains(&Some(pair.public())));
        self.ring.cluster.iter().take(last.map_or(0, |last| last + 1)).cloned().collect()
    }

    /// Returns the pinned cluster key, if this node has its secret.
    pub fn served(&self) -> Option<PublicKey> {
        self.ring.pin.filter(|pin| self.cluster.iter().any(|pair| pair.public() == *pin))
    }
}

/// The keys of a running node.
pub struct KeyStore {
    env: Env,
    incarnation: Incarnation,
    keys: watch::Sender<Arc<Keys>>,
    /// The keyring as it is on disk. The lock allows one change at a time.
    stored: Mutex<Option<Keyring>>,
}

impl KeyStore {
    /// Reads the node's keyring. A node without one gets a new one, which its first change stores.
    ///
    /// # Errors
    /// See [`Keyring::read`].
    pub async fn open(env: Env, incarnation: Incarnation) -> io::Result<Self> {
        let stored = env.on_disk(Keyring::read).await?;
        let ring = stored.clone().unwrap_or_else(|| Keyring::new(draw(&env)));
        let keys = watch::Sender::new(Arc::new(Keys::new(ring, incarnation)?));
        Ok(Self { env, incarnation, keys, stored: Mutex::new(stored) })
    }

    /// Returns the current keys.
    pub fn now(&self) -> Arc<Keys> {
        self.keys.borrow().clone()
    }

    /// Subscribes to changes of the keys.
    pub fn watch(&self) -> watch::Receiver<Arc<Keys>> {
        self.keys.subscribe()
    }

    /// Returns whether the keyring on disk is closed, so that the node also refuses strangers after a restart.
    pub async fn is_durably_closed(&self) -> bool {
        self.stored.lock().await.as_ref().is_some_and(|ring| ring.is_closed)
    }

    /// Changes the keyring and makes it durable.
    ///
    /// # Errors
    /// The write failed. The change is still in effect, so that a full disk does not lock clients out, and the next
    /// call writes it again.
    pub async fn change<T>(&self, change: impl FnOnce(&mut Keyring) -> T) -> io::Result<T> {
        let mut stored = self.stored.lock().await;
        let mut ring = self.now().ring.clone();
        let result = change(&mut ring);
        if ring != self.now().ring {
            self.keys.send_replace(Arc::new(Keys::new(ring.clone(), self.incarnation)?));
        }
        if stored.as_ref() != Some(&ring) {
            *stored = Some(self.env.on_disk(move |disk| ring.write(disk).map(|()| ring)).await?);
        }
        Ok(result)
    }

    /// Creates a cluster key, stores its secret, and returns its public key.
    ///
    /// # Errors
    /// The write failed, so the key must not be announced.
    pub async fn create_cluster_key(&self) -> io::Result<PublicKey> {
        let secret = draw(&self.env);
        self.change(|ring| ring.add(secret)).await
    }
}

fn draw(env: &Env) -> Secret {
    let words: [[u8; 8]; 4] = std::array::from_fn(|_| env.rng.next().to_le_bytes());
    Secret::derive(words.as_flattened(), "seed")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use uuid::Uuid;

    use super::*;

    fn incarnation(number: u128) -> Incarnation {
        Incarnation(Uuid::from_u128(number))
    }

    #[test]
    fn each_purpose_and_incarnation_has_its_own_key() {
        let ring = Keyring::new(Secret([1; 32]));
        let all = [1, 2].map(|number| ring.node_keys(incarnation(number)));
        let all = all.iter().flat_map(|keys| [keys.member, keys.operator, keys.application]);
        assert_eq!(all.collect::<std::collections::BTreeSet<_>>().len(), 6);
    }

    #[test]
    fn old_cluster_key_is_kept_while_it_is_pinned_or_trusted() {
        let mut ring = Keyring::new(Secret([0; 32]));
        let keys: Vec<PublicKey> = (0..11).map(|number| ring.add(Secret([number; 32]))).collect();
        ring.pin = Some(keys[0]);
        ring.forget_unless(|key| key == keys[2]);
        assert_eq!(keys.iter().filter(|key| !ring.holds(**key)).collect::<Vec<_>>(), [&keys[1]]);

        (11..100).for_each(|number| assert!(!keys.contains(&ring.add(Secret([number; 32])))));
        assert_eq!(ring.cluster.len(), CLUSTER_KEYS_MAX);
        assert!(ring.holds(keys[0]));
    }

    #[test]
    fn secret_is_not_handed_out_before_its_key_is_announced() {
        let mut ring = Keyring::new(Secret([0; 32]));
        let [old, new] = [1, 2].map(|number| ring.add(Secret([number; 32])));
        ring.pin = Some(old);
        let keys = Keys::new(ring, incarnation(1)).unwrap();
        assert_eq!(keys.secrets_up_to(Some(old)), [Secret([1; 32])]);
        assert_eq!(keys.secrets_up_to(Some(new)).len(), 2);
    }

    #[test]
    #[allow(clippy::disallowed_methods, reason = "the test damages a real file")]
    fn file_is_private_and_damage_is_detected() {
        let dir = tempfile::tempdir().unwrap();
        let disk = Disk::unchecked(dir.path());
        assert_eq!(Keyring::read(&disk).unwrap(), None);
        let ring = Keyring { is_closed: true, ..Keyring::new(Secret([1; 32])) };
        ring.write(&disk).unwrap();
        assert_eq!(Keyring::read(&disk).unwrap(), Some(ring));
        assert_eq!(disk.keyring().metadata().unwrap().permissions().mode() & 0o777, 0o600);

        let mut bytes = disk.read_keyring().unwrap().unwrap();
        *bytes.last_mut().unwrap() ^= 1;
        std::fs::write(disk.keyring(), bytes).unwrap();
        assert_eq!(Keyring::read(&disk).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }
}
