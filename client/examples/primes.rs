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

use anyhow::{Context, bail};
use cairn_client::{Client, Epoch, Error, ErrorKind, LoadOptions, SaveOptions, Source};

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
    let limit: u64 = limit.parse()?;
    let client = Client::from_env();

    let (mut state, mut epoch) = resume(&client, &name).await?;
    while state.next < limit {
        state.advance(limit.min(state.next + STRIDE));
        match save(&client, &name, state, epoch).await {
            Ok(saved) => epoch = Some(saved),
            Err(error) if error.kind() == ErrorKind::Conflict => {
                bail!("{name} has another owner now, exiting ({error})")
            }
            Err(error) => return Err(error.into()),
        }
        println!("saved at {}", state.next);
    }
    println!("{} primes below {}", state.found, state.next);
    Ok(())
}

/// Claims the name and loads the newest state. Returns the initial state if nothing has been saved yet.
async fn resume(client: &Client, name: &str) -> anyhow::Result<(State, Option<Epoch>)> {
    match client.load_bytes(name, LoadOptions::new().claim()).await {
        Ok((loaded, bytes)) => {
            let state = State::parse(&String::from_utf8(bytes)?)?;
            println!("resumed at {}, from version {}", state.next, loaded.version());
            Ok((state, Some(loaded.epoch())))
        }
        Err(error) if error.kind() == ErrorKind::NotFound => Ok((State::default(), None)),
        Err(error) => Err(error.into()),
    }
}

/// Saves the state and returns its epoch. Fails with a conflict if another run has claimed or created the name.
async fn save(client: &Client, name: &str, state: State, epoch: Option<Epoch>) -> Result<Epoch, Error> {
    let options = match epoch {
        Some(epoch) => SaveOptions::new().epoch(epoch),
        None => SaveOptions::new().if_new(),
    };
    let source = Source::bytes(format!("{} {}\n", state.next, state.found));
    Ok(client.save_with(name, source, options).await?.epoch())
}
