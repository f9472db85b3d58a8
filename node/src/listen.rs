//! The accept loop of the service and data ports: limits connections, performs the handshake, and hands admitted
//! connections to their handler.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use cairn_client::introduction::{self, First};
use cairn_client::wire::{self, Kind, Refusal, RefusalCode, Welcome, WireError};
use cairn_store::level::Level;
use cairn_store::meta::state::NODES_MAX;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::admit::{Speaker, admit_first};
use crate::core::Core;
use crate::data::port;
use crate::env::{Listener, Stream};
use crate::service::Service;

/// The protocol that a listener serves.
#[derive(Clone)]
pub enum Purpose {
    /// Requests and Raft's messages.
    Service(Service),
    /// Payload transfers.
    Data,
}

/// Connections per port for members, in addition to those for clients. Each member opens a few to every other member.
/// The separate allowance keeps clients from crowding out Raft.
const MEMBER_CONNECTIONS_MAX: usize = 4 * NODES_MAX as usize;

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

/// Accepts connections until the node stops.
pub async fn listen(core: Arc<Core>, listener: Box<dyn Listener>, purpose: Purpose) {
    let refusals = Arc::new(LogLimiter::default());
    let permits = Arc::new(Semaphore::new(core.limits.connections + MEMBER_CONNECTIONS_MAX));
    let clients = Arc::new(Semaphore::new(core.limits.connections));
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
        let (task, purpose, clients, refusals) = (core.clone(), purpose.clone(), clients.clone(), refusals.clone());
        let permit = permits.clone().try_acquire_owned();
        core.env.spawn(async move {
            let core = task;
            let Ok(_permit) = permit else {
                let welcome = Welcome(Err(port::too_many()));
                let _ = core.env.timeout(core.limits.handshake, wire::send(&mut stream, &welcome)).await;
                return;
            };
            let refused = |why: &Refusal| {
                if let Some(suppressed) = refusals.record(core.env.clock.now()) {
                    tracing::warn!(%from, reason = %why, untold = suppressed, "refused a connection");
                }
            };
            if let Err(e) = converse(&core, stream, purpose, &clients, &refused).await {
                tracing::debug!(%from, error = %e, "a connection failed");
            }
        });
    }
}

async fn converse(
    core: &Arc<Core>,
    mut stream: Box<dyn Stream>,
    purpose: Purpose,
    clients: &Semaphore,
    refused: &(impl Fn(&Refusal) + Sync),
) -> Result<(), WireError> {
    let greeted = core.env.timeout(core.limits.handshake, greet(core, &mut stream, clients, refused)).await;
    let Some((speaker, _permit)) =
        greeted.unwrap_or_else(|| Err(WireError::Io(std::io::ErrorKind::TimedOut.into())))?
    else {
        return Ok(());
    };
    match purpose {
        Purpose::Service(service) => {
            service.converse(stream, speaker).await;
            Ok(())
        }
        Purpose::Data => port::serve_connection(&core.transfers, stream, speaker).await,
    }
}

/// Performs the handshake. Returns the peer and, for a client, its permit. Returns `None` if the peer is refused.
async fn greet<'a>(
    core: &Core,
    stream: &mut Box<dyn Stream>,
    clients: &'a Semaphore,
    log_refusal: &(impl Fn(&Refusal) + Sync),
) -> Result<Option<(Speaker, Option<SemaphorePermit<'a>>)>, WireError> {
    let first = match First::receive(stream).await {
        Ok(first) => first,
        Err(WireError::Protocol(theirs)) => {
            let message = format!("this node speaks protocol {}, not {theirs}", wire::PROTOCOL);
            wire::send(stream, &Welcome(Err(Refusal { code: RefusalCode::Protocol, message }))).await?;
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
    let admitted = admit_first(&first, &core.cluster.identity, &core.cluster.view.borrow());
    let permitted = admitted.and_then(|speaker| match speaker {
        Speaker::Node(_) => Ok((speaker, None)),
        Speaker::Client | Speaker::Json => {
            clients.try_acquire().map(|permit| (speaker, Some(permit))).map_err(|_| port::too_many())
        }
    });
    let (welcome, speaker) = match permitted {
        Ok(speaker) => (Ok(()), Some(speaker)),
        Err(refused) => {
            log_refusal(&refused);
            (Err(refused), None)
        }
    };
    wire::send(stream, &Welcome(welcome)).await?;
    Ok(speaker)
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
