//! The gate between a connection and the node's work: who is calling, and what may it do?
//!
//! - [`verdict`]: judges a peer's key by the node's own knowledge, without IO;
//! - [`caller`]: an admitted peer, with its rights, its fair shares and its lines in the audit log;
//! - `keyless`: the hosts that still call without a key.
//!
//! A node may lag behind the cluster. Before it refuses an unknown key, it therefore catches up with the leader.

pub mod caller;
mod keyless;
pub mod verdict;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client_protocol::api::access::AccessReport;
use cairn_client_protocol::introduction::First;
use cairn_client_protocol::wire::Refusal;
use cairn_store::access::Who;

use self::caller::{Caller, QuotaHolder};
use self::keyless::Keyless;
use self::verdict::{Door, KeyVerdict, Pass, Proof};
use crate::access::admit::{Speaker, admit_first};
use crate::access::quota::Quota;
use crate::cluster::Cluster;
use crate::env::Env;
use crate::support::limits::Limits;

/// Time for which a node tries to catch up before it concludes that it has no quorum.
const CATCH_UP_MAX: Duration = Duration::from_secs(2);
/// Time for which that conclusion stands. Peers give up on a handshake sooner than [`CATCH_UP_MAX`], so it is their
/// next attempt that benefits.
const BEHIND_FOR: Duration = Duration::from_secs(5);
/// Maximum number of saves and loads that one key may have running or queued on a node.
const JOBS_PER_KEY_MAX: usize = 1024;
/// Maximum number of a key's uploads. Each holds a list of holes and a frame of up to 1 MiB.
const UPLOADS_PER_KEY_MAX: usize = 128;
/// Maximum size of a key's unfinished large requests, in bytes. Decoded JSON can take a hundred times its size.
const REQUEST_BYTES_PER_KEY_MAX: usize = 2 << 20;
/// Maximum size of a key's unsent large replies, in bytes.
const REPLY_BYTES_PER_KEY_MAX: usize = 32 << 20;

/// The state that all of a node's callers share.
pub struct Gate {
    env: Env,
    catch_up_max: Duration,
    cluster: Arc<Cluster>,
    /// The time at which this node last failed to catch up.
    behind_since: Mutex<Option<Duration>>,
    keyless: Keyless,
    connections: Quota<QuotaHolder>,
    requests: Quota<QuotaHolder>,
    replies: Quota<QuotaHolder>,
    request_bytes: Quota<QuotaHolder>,
    reply_bytes: Quota<QuotaHolder>,
    uploads: Quota<QuotaHolder>,
    jobs: Quota<QuotaHolder>,
    transfers: Quota<QuotaHolder>,
}

impl Gate {
    /// Creates the gate. Each key gets half of the node's connections and transfers, and the requests of one
    /// connection.
    pub fn new(env: Env, limits: Limits, cluster: Arc<Cluster>) -> Self {
        Self {
            env,
            catch_up_max: CATCH_UP_MAX.min(limits.handshake / 2),
            cluster,
            behind_since: Mutex::default(),
            keyless: Keyless::default(),
            connections: Quota::new(limits.connections / 2),
            requests: Quota::new(limits.requests),
            // Larger, so that a caller that reads its replies gets an error from the share of requests first.
            replies: Quota::new(limits.requests + limits.connections),
            request_bytes: Quota::new(REQUEST_BYTES_PER_KEY_MAX),
            reply_bytes: Quota::new(REPLY_BYTES_PER_KEY_MAX),
            uploads: Quota::new(UPLOADS_PER_KEY_MAX),
            jobs: Quota::new(JOBS_PER_KEY_MAX),
            transfers: Quota::new(limits.transfers / 2),
        }
    }

    /// Admits or refuses a connection from `address`.
    ///
    /// # Errors
    /// The refusal to send to the peer.
    pub async fn admit(self: &Arc<Self>, first: &First, proof: Proof, address: &str) -> Result<Caller, Refusal> {
        let judge = || {
            self.at_door(|door| {
                let speaker = admit_first(first, &self.cluster.identity, door.view)?;
                Ok((speaker, door.judge(speaker, proof)))
            })
        };
        let (speaker, pass) = match judge()? {
            (speaker, KeyVerdict::Admit(pass)) => (speaker, pass),
            (_, KeyVerdict::Refuse(refusal)) => return Err(refusal),
            (_, KeyVerdict::Unknown) => {
                let is_current = self.catch_up().await;
                match judge()? {
                    (speaker, KeyVerdict::Admit(pass)) => (speaker, pass),
                    (_, KeyVerdict::Refuse(refusal)) => return Err(refusal),
                    (speaker, KeyVerdict::Unknown) => {
                        (speaker, self.at_door(|door| door.judge_unknown(speaker, proof, is_current))?)
                    }
                }
            }
        };
        Ok(Caller::new(self.clone(), speaker, pass, proof, address))
    }

    /// Returns a caller for the node's own HTTP port, which makes no request that needs a right.
    pub fn internal(self: &Arc<Self>) -> Caller {
        Caller::new(self.clone(), Speaker::Client, Pass::Client(Who::Anonymous), Proof::None, "this node")
    }

    /// Returns this node's report for `cairn access status`.
    pub async fn report(&self) -> AccessReport {
        let keys = &self.cluster.links.keys;
        let is_closed = keys.is_durably_closed().await;
        AccessReport {
            is_closed,
            cluster_key: keys.now().served(),
            keyless: self.keyless.recent(self.env.clock.now()),
        }
    }

    fn at_door<T>(&self, decide: impl FnOnce(&Door<'_>) -> T) -> T {
        let (keys, view) = (self.cluster.links.keys.now(), self.cluster.view.borrow());
        decide(&Door::new(self.cluster.me(), &keys, &view, self.env.clock.now()))
    }

    /// Returns whether this node has applied everything that was committed before the call.
    async fn catch_up(&self) -> bool {
        let behind_since = || self.behind_since.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.env.clock.now();
        // A node that has just joined does not know whom to ask.
        let is_new = !self.cluster.view.borrow().state.members.contains_key(&self.cluster.me());
        if is_new || behind_since().is_some_and(|since| now.saturating_sub(since) < BEHIND_FOR) {
            return false;
        }
        let is_current = self.cluster.read(now + self.catch_up_max).await.is_ok();
        *behind_since() = (!is_current).then(|| self.env.clock.now());
        is_current
    }
}
