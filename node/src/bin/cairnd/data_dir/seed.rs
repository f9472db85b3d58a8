//! The member through which a node has joined.
//!
//! A new node knows no member until the leader contacts it, and the leader never contacts a node that was removed before
//! that. The file `seed` therefore names one member as `ID INCARNATION DATA_ADDRESS`, until the node knows others.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_client_protocol::api::Hello;
use cairn_node::cluster::links::Port;
use cairn_node::core::Core;
use cairn_node::raft::types::Peer;
use cairn_store::id::NodeId;

use crate::data_dir::durable;

/// Name of the file in the data directory.
pub(crate) const SEED_FILE: &str = "seed";

/// Records the member that sent `hello`.
pub(crate) fn record(dir: &Path, hello: &Hello) -> io::Result<()> {
    durable::write(&dir.join(SEED_FILE), &format!("{} {} {}\n", hello.id.0, hello.incarnation, hello.data))
}

/// Greets the seed for as long as the node knows no member. A reply that the node was removed stops it.
pub(crate) async fn greet_until_contacted(core: Arc<Core>, dir: PathBuf) {
    let path = dir.join(SEED_FILE);
    let Some((node, peer)) = recorded(&path) else { return };
    let mut view = core.cluster.view.clone();
    loop {
        let contacted = async { view.wait_for(|view| !view.state.members.is_empty()).await.is_ok() };
        match core.env.timeout(core.limits.down_after, contacted).await {
            Some(true) => break,
            Some(false) => return,
            None => drop(core.cluster.links.dial(node, Port::Data, Some(&peer)).await),
        }
    }
    // If this fails, the next start removes the file.
    let _ = core.env.blocking(move || durable::remove(&path)).await;
}

fn recorded(path: &Path) -> Option<(NodeId, Peer)> {
    let text = durable::read(path).ok()??;
    let mut words = text.split_whitespace();
    let node = NodeId(words.next()?.parse().ok()?);
    let incarnation = Some(words.next()?.parse().ok()?);
    Some((node, Peer { incarnation, data: words.next()?.into(), ..Peer::default() }))
}
