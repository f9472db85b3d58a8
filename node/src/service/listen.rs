//! The accept loop of the service and data ports: limits connections, performs the handshake, and hands admitted
//! connections to their handler. The first byte tells TLS from the plain protocol.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client_protocol::introduction::{self, First};
use cairn_client_protocol::tls;
use cairn_client_protocol::wire::{self, Kind, Refusal, RefusalCode, Welcome, WireError};
use cairn_store::level::Level;
use cairn_store::meta::state::NODES_MAX;
use tokio::io::AsyncReadExt;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::access::admit::Speaker;
use crate::access::gate::caller::{AUDIT, Caller, Share, host_of};
use crate::access::gate::verdict::Proof;
use crate::access::quota::Lobby;
use crate::cluster::encrypted::{self, Port};
use crate::core::Core;
use crate::env::{Listener, Stream};
use crate::service::Service;
use crate::storage::refusal;
use crate::transfer::port;

/// Connections per port for members, in addition to those for clients. Each member opens a few to every other member.
/// The separate allowance keeps clients from crowding out Raft.
const MEMBER_CONNECTIONS_MAX: usize = 4 * NODES_MAX as usize;

/// One in this number of client connections is kept for operators, who must be able to revoke greedy keys.
const OPERATORS_PART: usize = 8;

/// Range of the limit on unfinished handshakes per port. Within it the limit is that on clients, which respects the
/// limit on file descriptors.
const HANDSHAKES_MIN: usize = 32;
const HANDSHAKES_MAX: usize = 1024;

/// Minimum interval between log lines about refused connections. A node of another cluster retries constantly.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Rate limiter for a log line: the time it was last logged, and the number of events suppressed since then.
#[derive(Debug, Default)]
struct LogLimiter(Mutex<(Option<Duration>, u64)>);

impl LogLimiter {
    /// Records an event at `now`. If it should be logged, returns the number of events suppressed since the last log
    /// line.
    fn record(&self, now: Duration) -> Option<u64> {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (logged_at, suppressed) = *last;
        let due = logged_at.is_none_or(|at| now.saturating_sub(at) >= REFUSAL_LOG_INTERVAL);
        *last = if due { (Some(now), 0) } else { (logged_at, suppressed.saturating_add(1)) };
        due.then_some(suppressed)
    }
}

/// The state that the connections of one listener share.
struct Entrance {
    core: Arc<Core>,
    port: Port,
    /// The evidence that a peer has before it presents a key.
    proof: Proof,
    clients: Semaphore,
    /// The part of `clients` that callers with a fair share may use together. The rest is left to operators.
    shared: Semaphore,
    handshakes: Lobby,
    refusals: LogLimiter,
}

/// Accepts connections until the node stops.
pub async fn listen(core: Arc<Core>, listener: Box<dyn Listener>, port: Port) {
    let permits = Arc::new(Semaphore::new(core.limits.connections + MEMBER_CONNECTIONS_MAX));
    let handshakes = core.limits.connections.clamp(HANDSHAKES_MIN, HANDSHAKES_MAX);
    let entrance = Arc::new(Entrance {
        core: core.clone(),
        port,
        proof: if listener.address().starts_with("unix:") { Proof::Socket } else { Proof::None },
        clients: Semaphore::new(core.limits.connections),
        shared: Semaphore::new(core.limits.connections - core.limits.connections / OPERATORS_PART),
        handshakes: Lobby::new(handshakes, handshakes),
        refusals: LogLimiter::default(),
    });
    loop {
        let (mut stream, from) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(e) => {
                // Most likely out of descriptors. Wait for other connections to close.
                tracing::warn!(error = %e, "cannot accept a connection");
                core.env.clock.sleep(core.limits.work).await;
                continue;
            }
        };
        let (entrance, permit) = (entrance.clone(), permits.clone().try_acquire_owned());
        core.env.spawn(async move {
            let core = &entrance.core;
            let Ok(_permit) = permit else {
                let welcome = Welcome(Err(port::too_many()));
                let _ = core.env.timeout(core.limits.handshake, wire::send(&mut stream, &welcome)).await;
                return;
            };
            if let Err(e) = entrance.converse(stream, &from).await {
                tracing::debug!(%from, error = %e, "a connection failed");
            }
        });
    }
}

/// A connection whose peer has been admitted, and the permits that it holds.
struct Admitted<'a> {
    stream: Box<dyn Stream>,
    caller: Caller,
    _permits: Option<Permits<'a>>,
}

/// A client's places among the connections of all clients, of those with a fair share, and of its own key, and
/// among that key's uploads.
type Permits<'a> = (SemaphorePermit<'a>, Option<SemaphorePermit<'a>>, Share, Share);

impl Entrance {
    async fn converse(&self, stream: Box<dyn Stream>, from: &str) -> Result<(), WireError> {
        let core = &self.core;
        let greeted = tokio::select! {
            biased;
            _ = self.handshakes.enter(host_of(from)) => None,
            greeted = core.env.timeout(core.limits.handshake, self.greet(stream, from)) => greeted,
        };
        let timed_out = || Err(WireError::Io(std::io::ErrorKind::TimedOut.into()));
        let Some(Admitted { stream, caller, _permits }) = greeted.unwrap_or_else(timed_out)? else { return Ok(()) };
        match self.port {
            Port::Rpc => {
                Service { core: core.clone(), caller: Arc::new(caller) }.converse(stream).await;
                Ok(())
            }
            Port::Data => port::serve_connection(&core.transfers, stream, &Arc::new(caller)).await,
        }
    }

    /// Performs the handshake. Returns `None` if the peer is refused.
    async fn greet(&self, mut stream: Box<dyn Stream>, from: &str) -> Result<Option<Admitted<'_>>, WireError> {
        let core = &self.core;
        let (mut start, mut proof) = (vec![stream.read_u8().await?], self.proof);
        if start == [tls::FIRST_BYTE] && core.supports >= Level::KEYS {
            let key;
            (stream, key) = encrypted::accept(stream, self.port, &core.cluster.links.keys.now().acceptor).await?;
            (start, proof) = (Vec::new(), key.map_or(proof, Proof::Key));
        }
        let first = First::receive(&mut start.as_slice().chain(&mut stream)).await;
        let first = match first {
            Ok(first) => first,
            Err(WireError::Protocol(theirs)) => {
                let message = format!("this node speaks protocol {}, not {theirs}", wire::PROTOCOL);
                wire::send(&mut stream, &Welcome(Err(Refusal { code: RefusalCode::Protocol, message }))).await?;
                return Err(WireError::Protocol(theirs));
            }
            Err(e) => return Err(e),
        };
        if let First::Introduction(_) = first
            && core.supports == Level::FIRST
        {
            // Behave like release 0.1.0, which does not know this frame.
            return Err(WireError::Kind { found: introduction::KIND, wanted: Kind::Greeting as u16 });
        }
        let admitted = core.gate.admit(&first, proof, from).await;
        match admitted.and_then(|caller| Ok((self.permits_for(&caller)?, caller))) {
            Ok((_permits, caller)) => {
                wire::send(&mut stream, &Welcome(Ok(()))).await?;
                Ok(Some(Admitted { stream, caller, _permits }))
            }
            Err(refusal) => {
                self.log(from, proof, &refusal);
                wire::send(&mut stream, &Welcome(Err(refusal))).await?;
                Ok(None)
            }
        }
    }

    /// Takes the permits of a client's connection. Members have their own allowance.
    fn permits_for(&self, caller: &Caller) -> Result<Option<Permits<'_>>, Refusal> {
        if let Speaker::Node(_) = caller.speaker {
            return Ok(None);
        }
        let share = caller.connection_share().map_err(|error| refusal(RefusalCode::Busy, error.message))?;
        let upload = caller.upload_share().map_err(|error| refusal(RefusalCode::Busy, error.message))?;
        let shared = share.as_ref().map(|_| self.shared.try_acquire()).transpose().map_err(|_| port::too_many())?;
        Ok(Some((self.clients.try_acquire().map_err(|_| port::too_many())?, shared, share, upload)))
    }

    fn log(&self, from: &str, proof: Proof, why: &Refusal) {
        // This code only asks a member for another key.
        if why.code == RefusalCode::Other {
            return;
        }
        let key = if let Proof::Key(key) = proof { key.fingerprint() } else { "-".into() };
        tracing::info!(target: AUDIT, key, address = from, what = "connect", result = format!("failed: {why}"), "audit");
        if let Some(suppressed) = self.refusals.record(self.core.env.clock.now()) {
            tracing::warn!(%from, reason = %why, untold = suppressed, "refused a connection");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limiter_logs_once_per_interval_and_counts_the_rest() {
        let (limiter, seconds) = (LogLimiter::default(), Duration::from_secs);
        assert_eq!(limiter.record(seconds(5)), Some(0));
        assert_eq!(limiter.record(seconds(6)), None);
        assert_eq!(limiter.record(seconds(14)), None);
        assert_eq!(limiter.record(seconds(15)), Some(2));
        assert_eq!(limiter.record(seconds(15)), None);
        assert_eq!(limiter.record(seconds(60)), Some(1));
    }
}
