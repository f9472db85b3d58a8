//! A tour of the client API: save, show, watch, load and claim.
//!
//! ```sh
//! cargo run -p cairn-client --example tour -- 127.0.0.1:7420 127.0.0.1:7423
//! ```
//!
//! The first endpoint must be a node on this machine, and the second a different node.

#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::env;
use std::io::Write;
use std::sync::Arc;
use std::sync::Mutex;
use std::time::Duration;

use anyhow::{Context, ensure};
use cairn_client::claim::ClaimOptions;
use cairn_client::deliver::Output;
use cairn_client::dial::Client;
use cairn_client::load::LoadOptions;
use cairn_client::request;
use cairn_client::save::{SaveOptions, Source};
use cairn_client::watch::News;
use cairn_store::name::Name;

const TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = env::args().skip(1);
    let mut node = || Some(Client::new(vec![args.next()?], TIMEOUT));
    let (here, there) = node().zip(node()).context("usage: tour ENDPOINT ENDPOINT")?;
    let name: Name = format!("tour/{}", request::new_id()).parse()?;

    // Save: write directly into the node's spool, which avoids a local copy.
    let mut file = here.spool().await?.writer()?;
    file.write_all(b"the state")?;
    let saved = here.save(SaveOptions::new(name.clone(), Source::Spooled(file.commit()))).await?;
    println!("version {} of {} bytes is durable on {} nodes", saved.version, saved.size, saved.replicas.len() + 1);

    // Show: read the segment's metadata.
    let shown = there.show(&name).await?;
    let owner = saved.owner.map_or_else(|| "a node that has since been removed".into(), |owner| owner.to_string());
    println!("{name} belongs to {owner}");

    // Load on the other node: verified bytes go to a stream or a file. With `claim`, that node becomes the owner.
    let bytes = Arc::new(Mutex::new(Vec::new()));
    let output = Output::Stream(bytes.clone());
    let options = LoadOptions { claim: true, output: Some(output), ..LoadOptions::new(name.clone()) };
    let loaded = there.load(options).await?;
    ensure!(bytes.lock().is_ok_and(|bytes| *bytes == b"the state"), "the loaded bytes differ from the saved ones");
    println!("epoch {} belongs to {}", loaded.epoch, loaded.node);

    // Watch: receive the changes since that revision. Any node can serve them.
    let mut watch = here.watch(name.as_str(), Some(shown.revision));
    loop {
        match watch.next().await? {
            News::Event(event) if event.epoch == loaded.epoch => break println!("observed the change of owner"),
            News::Event(event) => println!("{:?} at revision {}", event.change, event.revision),
            News::Relist(_) => break println!("the history is no longer available: list the segments again"),
        }
    }

    // Claim: move ownership back without loading any data. Then remove the segment.
    println!("epoch {} belongs to {}", here.claim(ClaimOptions::new(name.clone())).await?.epoch, owner);
    here.remove(request::new_id(), &name, None).await?;
    Ok(())
}
