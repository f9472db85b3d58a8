//! A tour of the client API: save, show, load, watch, claim, pin, list and remove.
//!
//! ```sh
//! cargo run -p cairn-client --example tour -- 127.0.0.1:7420 127.0.0.1:7423
//! ```
//!
//! The first endpoint must be a node on this machine, and the second a different node.

#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::time::Duration;
use std::{env, process};

use anyhow::{Context, ensure};
use cairn_client::{Change, ClaimOptions, Client, LoadOptions, Source, Update};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut clients = env::args().skip(1).map(|endpoint| Client::new([endpoint]));
    let (here, there) = clients.next().zip(clients.next()).context("usage: tour ENDPOINT ENDPOINT")?;
    let name = format!("tour/{}", process::id());

    // Save: the source is a path, a reader or bytes.
    let saved = here.save(&name, Source::bytes("the state")).await?;
    let nodes = saved.replicas().len() + 1;
    println!("version {} of {} bytes is durable on {nodes} nodes", saved.version(), saved.size());

    // Show: any node returns the segment's metadata.
    let shown = there.show(&name).await?;
    println!("{name} belongs to {}", shown.summary().owner().unwrap_or("nobody"));

    // Load on the other node, to a path, a writer or memory. With `claim`, that node becomes the owner.
    let mut watch = here.watch(&name).await?;
    let (loaded, bytes) = there.load_bytes(&name, LoadOptions::new().claim()).await?;
    ensure!(bytes == b"the state", "the loaded bytes differ from the saved ones");
    println!("epoch {} belongs to {}", loaded.epoch(), loaded.owner().unwrap_or("nobody"));

    // Watch: receive the changes since the watch started.
    loop {
        match watch.next().await? {
            Update::Event(event) if event.change() == Change::Owner => {
                break println!("observed the change of owner");
            }
            Update::Event(event) => println!("{:?} at revision {}", event.change(), event.revision()),
            _ => break println!("the history is no longer available: list the segments again"),
        }
    }

    // Claim: move ownership back without loading. The lease keeps other nodes out until it expires or is released.
    let claimed = here.claim_with(&name, ClaimOptions::new().lease(Duration::from_secs(60))).await?;
    println!("epoch {} belongs to {}", claimed.epoch(), claimed.owner());
    println!("the lease was renewed for {:?}", here.renew(&name, claimed.epoch()).await?);
    here.release(&name, claimed.epoch()).await?;

    // Pin: retention never removes a pinned version.
    here.pin(&name, saved.version()).await?;
    here.unpin(&name, saved.version()).await?;

    // List the names with a prefix, and remove the segment.
    for segment in here.list("tour/").await? {
        println!("{} has {} bytes", segment.name(), segment.size().unwrap_or(0));
    }
    here.remove(&name).await?;
    Ok(())
}
