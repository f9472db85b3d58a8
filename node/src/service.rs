//! The RPC service. A handler decodes a request, consults the planners, acts and encodes the reply.
//!
//! - [`listen`]: accepts connections; [`http`]: the endpoints for probes and monitoring;
//! - `channel`: reads a client's requests and writes its replies;
//! - `dispatch`: passes a client's request to its handler; `guard`: the check of the caller's rights;
//! - `v0_1`: translates the requests of older clients;
//! - [`member_requests`]: the requests of other members;
//! - [`save`], [`load`]: the two main operations; [`segments`]: the other requests about segments;
//! - [`members`]: requests about members; [`access`]: manages keys;
//! - [`global`]: the status of global storage; [`repairs`]: running, planned and stuck repairs;
//! - [`apps`]: the states and alarms of applications; `survey`: the problems of all segments;
//! - `history`: takes, reads and releases the histories in global storage;
//! - [`recovery`]: restoring another cluster's metadata;
//! - [`step`]: commands that the cluster applies once per request;
//! - [`errors`]: translates rejections of the state machine into errors of the public API.

pub mod access;
pub mod apps;
mod channel;
mod dispatch;
pub mod errors;
pub mod global;
mod guard;
mod history;
pub mod http;
pub mod listen;
pub mod load;
pub mod member_requests;
pub mod members;
pub mod recovery;
pub mod repairs;
pub mod save;
pub mod segments;
pub mod step;
mod survey;
mod v0_1;

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::call::CairnJson;
use cairn_client_protocol::api::{Cairn, Error, FRAME_BYTES_MAX, WAIT_MAX};
use cairn_client_protocol::codec;
use cairn_store::access::{Names, Right};
use futures::{FutureExt, StreamExt};
use tarpc::server::{BaseChannel, Channel};

use crate::access::admit::Speaker;
use crate::access::gate::caller::Caller;
use crate::commit_log::writer;
use crate::core::Core;
use crate::env::Stream;
use crate::raft::rpc::Peer;
use crate::transfer::spool_upload;
use channel::ClientChannel;
use member_requests::PeerServer;

/// Idle time-out of a client connection. It is longer than any request may take.
const CLIENT_IDLE: Duration = Duration::from_mins(15);
/// Idle time-out of a member's connection, which may be unused for a long time and is reopened on demand.
const MEMBER_IDLE: Duration = Duration::from_secs(3600);
/// Maximum size of a request, in bytes, unless its caller may restore a backup. The longest labels and attributes fit.
const REQUEST_BYTES_MAX: usize = 256 << 10;
/// Time that a request waits for a permit to scan all segments.
const SCAN_PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The service of one node, for one caller.
#[derive(Clone)]
pub struct Service {
    /// The node.
    pub core: Arc<Core>,
    /// The peer of the connection.
    pub caller: Arc<Caller>,
}

impl Service {
    /// Serves a connection after its handshake, until the peer closes it.
    pub async fn converse(self, stream: Box<dyn Stream>) {
        let may_restore = self.caller.may(Right::Operate, Names::All).is_ok();
        let channel = |stream| ClientChannel {
            stream,
            caller: self.caller.clone(),
            request_bytes_max: if may_restore { FRAME_BYTES_MAX } else { REQUEST_BYTES_MAX },
            core: self.core.clone(),
        };
        // Five services share the port. The first frame has selected one of them.
        match self.caller.speaker {
            Speaker::Client => {
                self.run(CLIENT_IDLE, channel(stream).execute(codec::Answering, Cairn::serve(self.clone()))).await;
            }
            Speaker::Json => {
                self.run(CLIENT_IDLE, channel(stream).execute(codec::Json, CairnJson::serve(self.clone()))).await;
            }
            Speaker::Uploader => {
                if let Err(error) =
                    spool_upload::serve(&self.core.transfers, self.core.process, stream, &self.caller).await
                {
                    tracing::debug!(%error, "an upload failed");
                }
            }
            Speaker::Appender => Box::pin(writer::serve(&self.core.logs, stream, &self.caller)).await,
            Speaker::Node(_) => {
                let channel = BaseChannel::with_defaults(codec::answering(stream));
                let requests = channel.max_concurrent_requests(self.core.limits.requests);
                self.run(MEMBER_IDLE, requests.execute(PeerServer(self.clone()).serve())).await;
            }
        }
    }

    async fn run<F: Future<Output = ()> + Send + 'static>(
        &self,
        idle: Duration,
        requests: impl futures::Stream<Item = F>,
    ) {
        let mut requests = std::pin::pin!(requests);
        while let Some(Some(request)) = self.core.env.timeout(idle, requests.next()).await {
            if !self.caller.is_admitted() {
                return;
            }
            let Ok(share) = self.caller.reply_share() else { return };
            self.core.env.spawn(Box::pin(request).map(|()| drop(share)));
        }
    }

    /// Runs a scan of the segments on a blocking thread, under the limit on concurrent scans.
    async fn blocking<T: Send + 'static>(&self, scan: impl FnOnce() -> T + Send + 'static) -> Result<T, Error> {
        let env = &self.core.env;
        let Some(Ok(permit)) =
            env.timeout(SCAN_PERMIT_TIMEOUT, self.core.requests.scanning.clone().acquire_owned()).await
        else {
            return Err(Error::unavailable("this node has reached its limit of concurrent segment scans"));
        };
        let scan = move || {
            // Hold the permit until the scan ends, even if the caller has stopped waiting.
            let _permit = permit;
            scan()
        };
        let scanned = env.blocking(scan).await;
        scanned.map_err(|e| Error::unavailable(format!("failed to scan the segments: {e}")))
    }

    /// Returns the deadline of a request that may wait for `wait`.
    fn deadline(&self, wait: Duration) -> Duration {
        self.core.env.clock.now() + wait.min(WAIT_MAX)
    }
}
