//! An application that survives the loss of its node: it counts primes, saves its progress, and resumes on whichever
//! node it is started next.
//!
//! ```sh
//! export CAIRN_ENDPOINTS=127.0.0.1:7420
//! cargo run -p cairn-client --example primes -- primes/job 3000000
//! ```
//!
//! Kill the program or its whole node, then start it with another node's endpoint: it resumes from the newest saved
//! state. Each new run claims the name. If an older run is still active elsewhere, its next save is refused and it
//! exits.

#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::env;
use std::fs;
use std::io::Write;
use std::time::Duration;

use anyhow::{Context, bail};
use cairn_client::api::Code;
use cairn_client::deliver::Output;
use cairn_client::dial::Client;
use cairn_client::fault::Fault;
use cairn_client::load::LoadOptions;
use cairn_client::save::{SaveOptions, Source};
use cairn_store::name::Name;
use cairn_store::segment::Epoch;

/// Number of candidates tested between saves.
const STRIDE: u64 = 50_000;

/// The saved state: `found` is the number of primes below `next`.
#[derive(Clone, Copy, Debug, Default)]
struct State {
    next: u64,
    found: u64,
}

impl State {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (next, found) = text.trim().split_once(' ').context("expected two numbers in the state")?;
        Ok(Self { next: next.parse()?, found: found.parse()? })
    }

    fn advance(&mut self, end: u64) {
        self.found += (self.next..end).filter(|number| is_prime(*number)).map(|_| 1).sum::<u64>();
        self.next = end;
    }
}

fn is_prime(number: u64) -> bool {
    let mut divisors = (2..).take_while(|divisor| divisor * divisor <= number);
    number >= 2 && divisors.all(|divisor| !number.is_multiple_of(divisor))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut args = env::args().skip(1);
    let (Some(name), Some(limit)) = (args.next(), args.next()) else { bail!("usage: primes NAME LIMIT") };
    let (name, limit): (Name, u64) = (name.parse()?, limit.parse()?);
    let endpoints = env::var("CAIRN_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:7420".into());
    let client = Client::new(endpoints.split(',').map(str::to_owned).collect(), Duration::from_secs(30));

    let (mut state, mut epoch) = resume(&client, &name).await?;
    while state.next < limit {
        state.advance(limit.min(state.next + STRIDE));
        // Passing the epoch makes the save fail if another run has claimed the name since.
        match save(&client, &name, state, epoch).await {
            Ok(saved) => epoch = Some(saved),
            Err(Fault::Request(error)) if error.code == Code::Conflict => {
                bail!("{name} has another owner now, exiting ({error})")
            }
            Err(fault) => return Err(fault.into()),
        }
        println!("saved at {}", state.next);
    }
    println!("{} primes below {}", state.found, state.next);
    Ok(())
}

/// Claims the name and loads the newest state. Returns the initial state if nothing has been saved yet.
async fn resume(client: &Client, name: &Name) -> anyhow::Result<(State, Option<Epoch>)> {
    let folder = tempfile::tempdir()?;
    let path = folder.path().join("state");
    let output = Output::File { path: path.clone(), force: false, link: false };
    let options = LoadOptions { claim: true, output: Some(output), ..LoadOptions::new(name.clone()) };
    match client.load(options).await {
        Ok(loaded) => {
            let state = State::parse(&fs::read_to_string(&path)?)?;
            println!("resumed at {}, from version {}", state.next, loaded.version);
            Ok((state, Some(loaded.epoch)))
        }
        Err(Fault::Request(error)) if error.code == Code::NotFound => Ok((State::default(), None)),
        Err(fault) => Err(fault.into()),
    }
}

/// Writes the state directly into the node's spool, and saves it as a replicated version.
async fn save(client: &Client, name: &Name, state: State, epoch: Option<Epoch>) -> Result<Epoch, Fault> {
    let mut file = client.spool().await?.writer()?;
    file.write_all(format!("{} {}\n", state.next, state.found).as_bytes())
        .map_err(|error| cairn_client::fault::FileFault::new("write the state to", file.path(), &error))?;
    let options = SaveOptions { epoch, ..SaveOptions::new(name.clone(), Source::Spooled(file.commit())) };
    Ok(client.save(options).await?.epoch)
}
