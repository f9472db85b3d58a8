//! Starts daemons that exit with the test process, even if it is killed.

use std::process::{Child, Command, id};
use std::sync::{OnceLock, mpsc};

/// A command to spawn, and the channel for the result.
type Asked = (Command, mpsc::Sender<std::io::Result<Child>>);

/// Spawns a `cairnd` command. The kernel ties a child to the thread that spawned it, and a shared cluster outlives
/// the thread of a single test, so one long-lived thread spawns all daemons.
#[track_caller]
pub fn spawn(mut command: Command) -> Child {
    static STARTER: OnceLock<mpsc::Sender<Asked>> = OnceLock::new();
    let starter = STARTER.get_or_init(|| {
        let (ask, asked) = mpsc::channel::<Asked>();
        std::thread::spawn(move || asked.iter().for_each(|(mut command, reply)| drop(reply.send(command.spawn()))));
        ask
    });
    command.args(["--die-with-parent", &id().to_string()]);
    let (reply, result) = mpsc::channel();
    starter.send((command, reply)).expect("the spawner thread is running");
    result.recv().expect("the spawner thread is running").expect("cairnd starts")
}
