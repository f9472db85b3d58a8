//! Checks that a cluster can connect to a node that is about to join it.
//!
//! The node listens on its ports, and sends a [`CallBack`] for each advertised address. A firewall, a wrong address and
//! a port in use are thus found while the invitation is still valid.

use std::time::Duration;

use cairn_client_protocol::api::NodeInfo;
use cairn_client_protocol::api::upgrade::CallBack;
use cairn_client_requests::connection::Client;
use cairn_node::config::{Config, is_loopback};
use cairn_node::env::real::SocketNet;
use cairn_node::env::{Listener, Net};
use futures::{StreamExt, stream};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::data_dir::new_id;
use crate::failure::{CONFIG, Failure, UNAVAILABLE};
use crate::route;

/// Maximum number of connections that are answered concurrently. Clients of a former node may connect as well.
const CONNECTIONS_MAX: usize = 64;
/// Time-out of one such connection.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

const ADVERTISE: &str = "set node.advertise (--advertise) to the address at which the members reach this machine";

pub(crate) async fn check(config: &Config, members: &[NodeInfo], seeds: &Client) -> Result<(), Failure> {
    let [rpc, data, _] = &config.listen.advertised;
    for (key, bound, advertised) in
        [("listen.rpc", &config.listen.rpc, rpc), ("listen.data", &config.listen.data, data)]
    {
        // A seed on this machine would reach the address, and a seed of an older release makes no calls.
        if is_loopback(advertised)
            && let Some(member) = members.iter().find(|member| route::is_remote(&member.endpoint))
        {
            let NodeInfo { name, endpoint, .. } = member;
            let message = format!("node {name} at {endpoint} cannot reach the loopback address {advertised}");
            let hint = format!("{ADVERTISE}, and let listen.rpc and listen.data use 0.0.0.0; nothing was changed");
            return Err(Failure::new(message).exit(CONFIG).hint(hint));
        }
        let listener = listen(key, bound).await?;
        let request = CallBack { address: advertised.clone(), nonce: new_id() };
        let obstacle = tokio::select! {
            obstacle = seeds.call_back(&request) => obstacle?,
            () = answer(listener.as_ref(), &request) => Some("this machine cannot accept connections".into()),
        };
        if let Some(obstacle) = obstacle {
            let message = format!("the cluster cannot reach this node at {advertised}: {obstacle}");
            let hint = format!(
                "open that port in the firewall, check {key} ({bound}), or {ADVERTISE}; to join anyway, pass \
                 --assume-reachable; nothing was changed"
            );
            return Err(Failure::new(message).exit(UNAVAILABLE).hint(hint));
        }
    }
    Ok(())
}

/// Listens on the address in the configuration key `key`, as the node will.
async fn listen(key: &str, address: &str) -> Result<Box<dyn Listener>, Failure> {
    SocketNet::default().listen(address).await.map_err(|error| {
        Failure::io(format!("cannot listen on {address}"))(error)
            .hint(format!("set {key} to a free port at an address of this machine; nothing was changed"))
    })
}

/// Returns the request's line to each caller that sends it, until the listener fails.
async fn answer(listener: &dyn Listener, request: &CallBack) {
    let line = &request.line();
    let callers = stream::unfold((), |()| async move { Some((listener.accept().await.ok()?.0, ())) });
    let answered = callers.for_each_concurrent(CONNECTIONS_MAX, |mut caller| async move {
        let mut received = vec![0; line.len()];
        let read = tokio::time::timeout(ANSWER_TIMEOUT, caller.read_exact(&mut received)).await;
        if matches!(read, Ok(Ok(_))) && received == *line {
            // The seed reports a missing reply.
            let _ = caller.write_all(line).await;
        }
    });
    answered.await;
}
