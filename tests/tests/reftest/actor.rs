//! The processes that execute operations. They run `actor.py`, because a memory map would need `unsafe` here.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::peer::Peer;
use cairn_tests::wait::{WAIT_TIMEOUT, until};
use serde::Serialize;
use serde_json::{Value, json};

use super::tree::Unsynced;

/// The value of an operation, or the name of its error number.
pub(super) type Outcome = Result<Value, String>;

/// The socket to which new actors connect.
pub(super) struct Listener {
    socket: UnixListener,
    home: PathBuf,
}

pub(super) struct Actor {
    connection: BufReader<UnixStream>,
    /// `None` for the agent's command.
    _process: Option<Peer>,
}

impl Listener {
    pub(super) fn new(home: &Path) -> Self {
        fs::write(home.join("actor.py"), include_str!("actor.py")).unwrap();
        let socket = UnixListener::bind(home.join("socket")).unwrap();
        socket.set_nonblocking(true).unwrap();
        Self { socket, home: home.to_owned() }
    }

    /// Returns the command line of an actor that works in `dir`.
    pub(super) fn command(&self, dir: &Path) -> Vec<String> {
        let paths = [&self.home.join("actor.py"), &self.home.join("socket"), dir]
            .map(|path| path.to_str().unwrap().to_owned());
        [&["python3", "-S"].map(String::from), &paths[..]].concat()
    }

    /// Starts an actor outside the agent, as the user who runs the program.
    pub(super) fn spawn(&self, dir: &Path) -> Actor {
        let words = self.command(dir);
        let owner = fs::metadata(&self.home).unwrap();
        let process = Peer::start(Command::new(&words[0]).args(&words[1..]).uid(owner.uid()).gid(owner.gid()));
        Actor { _process: Some(process), ..self.accept() }
    }

    pub(super) fn accept(&self) -> Actor {
        let (stream, _) = until("an actor has started", || self.socket.accept().ok());
        stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
        Actor { connection: BufReader::new(stream), _process: None }
    }
}

impl Actor {
    pub(super) fn execute(&mut self, request: &impl Serialize) -> Outcome {
        let line = format!("{}\n", json!(request));
        self.connection.get_mut().write_all(line.as_bytes()).expect("the actor is running");
        let reply = (&mut self.connection).lines().next().expect("the actor is running");
        serde_json::from_str(&reply.expect("the operation returns")).unwrap()
    }

    /// Returns the stores since each kept map was last synced.
    pub(super) fn unsynced(&mut self) -> Vec<Unsynced> {
        serde_json::from_value(self.execute(&json!({"unsynced": []})).unwrap()).unwrap()
    }
}
