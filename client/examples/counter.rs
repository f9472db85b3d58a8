//! A counter server that fails over to another node without losing or repeating an increment.
//!
//! ```sh
//! cairn run app/counter --state /var/lib/counter/state --every never --lease 2s --standby -- counter serve 10.0.0.1:9000
//! counter add 10.0.0.1:9000,10.0.0.2:9000 1000
//! ```
//!
//! Each node runs a server under `cairn run`, and the one that owns the name serves. Clients try the servers in turn.
//! A server replies only after it has saved its state under its epoch. Every reply therefore survives the loss of the
//! node, and a server that has lost the name without noticing can no longer reply. A client that gets no reply
//! retries with the same sequence number.

#![allow(clippy::print_stdout, reason = "the example prints its progress")]

use std::collections::BTreeMap;
use std::env;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cairn_client::{Ack, Client, Epoch, SaveOptions};
use serde::{Deserialize, Serialize};
use tokio::fs;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

/// How long a save may make no progress before the server gives up on the request.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a client waits for a reply before it tries the next server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Delay after every server has been tried.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Maximum length of a request line, in bytes.
const LINE_BYTES_MAX: usize = 256;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let args: Vec<String> = env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        ["serve", address] => serve(address).await,
        ["add", servers, times] => add(servers, times.parse()?).await,
        _ => bail!("usage: counter serve HOST:PORT, or counter add HOST:PORT[,HOST:PORT] TIMES"),
    }
}

/// The saved state: the count, and each client's last sequence number with the reply it got.
#[derive(Debug, Default, Serialize, Deserialize)]
struct State {
    count: u64,
    clients: BTreeMap<String, (u64, u64)>,
}

impl State {
    /// Increments the count, unless this is a retry of the client's last request.
    fn add(&mut self, client: &str, number: u64) -> u64 {
        match self.clients.get(client) {
            Some((last, answer)) if *last == number => *answer,
            _ => {
                self.count += 1;
                self.clients.insert(client.into(), (number, self.count));
                self.count
            }
        }
    }
}

struct Server {
    client: Client,
    name: String,
    epoch: Epoch,
    path: PathBuf,
    state: Mutex<State>,
}

impl Server {
    /// Creates the server from the environment variables that `cairn run` sets.
    async fn open() -> anyhow::Result<Self> {
        let var = |variable: &str| {
            env::var(variable).with_context(|| format!("{variable} is not set: run this under cairn run"))
        };
        let path = PathBuf::from(var("CAIRN_STATE")?);
        let state = match fs::read(&path).await {
            Ok(bytes) => serde_json::from_slice(&bytes).context("the file is not a counter's state")?,
            // Nothing has been saved yet.
            Err(_) if var("CAIRN_VERSION")? == "0" => State::default(),
            Err(error) => return Err(error).context("cannot read the state"),
        };
        Ok(Self {
            client: Client::from_env().with_timeout(SAVE_TIMEOUT),
            name: var("CAIRN_NAME")?,
            epoch: var("CAIRN_EPOCH")?.parse()?,
            path,
            state: Mutex::new(state),
        })
    }

    /// Increments the count, and returns it once the new state is saved.
    async fn add(&self, client: &str, number: u64) -> anyhow::Result<u64> {
        let mut state = self.state.lock().await;
        let answer = state.add(client, number);
        // Replace the file with a rename, so that a concurrent save sees either the old or the new state.
        let new = self.path.with_extension("new");
        fs::write(&new, serde_json::to_vec(&*state)?).await?;
        fs::rename(&new, &self.path).await?;
        self.client.save_with(&self.name, &self.path, SaveOptions::new().epoch(self.epoch).ack(Ack::All)).await?;
        Ok(answer)
    }

    async fn answer(&self, mut stream: TcpStream) -> anyhow::Result<()> {
        let (read, mut write) = stream.split();
        let mut lines = BufReader::new(read).lines();
        while let Some(line) = lines.next_line().await? {
            ensure!(line.len() <= LINE_BYTES_MAX, "the request is longer than {LINE_BYTES_MAX} bytes");
            let (client, number) = line.split_once(' ').context("expected CLIENT NUMBER")?;
            let count = self.add(client, number.parse()?).await?;
            write.write_all(format!("{count} {}\n", self.epoch).as_bytes()).await?;
        }
        Ok(())
    }
}

async fn serve(address: &str) -> anyhow::Result<()> {
    let server: &'static Server = Box::leak(Box::new(Server::open().await?));
    let listener = TcpListener::bind(address).await?;
    println!("serving from count {}, in epoch {}", server.state.lock().await.count, server.epoch);
    loop {
        let (stream, _) = listener.accept().await?;
        tokio::spawn(async move {
            if let Err(error) = server.answer(stream).await {
                println!("request failed: {error}");
            }
        });
    }
}

async fn add(servers: &str, times: u64) -> anyhow::Result<()> {
    let servers: Vec<&str> = servers.split(',').collect();
    let me = uuid::Uuid::now_v7().to_string();
    let mut last = (0, 0);
    for number in 1..=times {
        let (count, epoch) = ask_until_answered(&servers, &me, number).await?;
        ensure!(count > last.0 && epoch >= last.1, "received {count} in epoch {epoch} after {last:?}");
        last = (count, epoch);
        println!("{count} in epoch {epoch}");
    }
    Ok(())
}

/// Tries the servers in turn until one replies.
async fn ask_until_answered(servers: &[&str], client: &str, number: u64) -> anyhow::Result<(u64, u64)> {
    loop {
        for server in servers {
            if let Ok(Ok(answer)) = timeout(REPLY_TIMEOUT, ask(server, client, number)).await {
                return Ok(answer);
            }
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn ask(server: &str, client: &str, number: u64) -> anyhow::Result<(u64, u64)> {
    let mut stream = TcpStream::connect(server).await?;
    stream.write_all(format!("{client} {number}\n").as_bytes()).await?;
    let line = BufReader::new(stream).lines().next_line().await?.context("no reply")?;
    let (count, epoch) = line.split_once(' ').context("expected COUNT EPOCH")?;
    Ok((count.parse()?, epoch.parse()?))
}
