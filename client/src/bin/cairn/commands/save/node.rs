//! The node through which a client's saves are expected to go.

use std::cell::RefCell;
use std::time::Duration;

use cairn_client_protocol::api::{Error, Hello};
use cairn_client_requests::connection::Client;
use cairn_client_requests::spool::Spool;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// Time for which the other endpoints are searched for a node on this machine.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub(super) struct SavingNode {
    pub(super) hello: Hello,
    /// `None` if the node is on another machine, or this user cannot read its spool.
    pub(super) spool: Option<Spool>,
}

/// The [`SavingNode`] of one client, once a command has needed it.
#[derive(Default)]
pub(crate) struct NodeCache(RefCell<Option<SavingNode>>);

impl NodeCache {
    /// Returns whether the node is known to be on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|node| node.spool.is_some())
    }

    /// Returns a node on this machine if an endpoint has one, and otherwise the node that replies.
    pub(super) async fn get(&self, client: &Client) -> Result<SavingNode, Error> {
        let node = match self.0.take().filter(|node| node.spool.as_ref().is_none_or(Spool::is_intact)) {
            Some(node) => node,
            None => search(client).await?,
        };
        self.0.replace(Some(node.clone()));
        Ok(node)
    }
}

async fn search(client: &Client) -> Result<SavingNode, Error> {
    let first = greet(client).await?;
    if first.spool.is_some() {
        return Ok(first);
    }
    let greet_at =
        async |endpoint: &String| greet(&client.with_endpoints(vec![endpoint.clone()], SEARCH_TIMEOUT)).await;
    let mut others: FuturesUnordered<_> = client.endpoints().iter().skip(1).map(greet_at).collect();
    while let Some(other) = others.next().await {
        if let Some(local) = other.ok().filter(|node| node.spool.is_some()) {
            return Ok(local);
        }
    }
    Ok(first)
}

async fn greet(client: &Client) -> Result<SavingNode, Error> {
    Ok(SavingNode { hello: client.hello().await?, spool: client.spool().await.ok() })
}
