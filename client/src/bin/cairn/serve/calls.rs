//! The thread of a channel, which parses and runs its calls like command lines.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_client_terminal::channel::{Channel, Request};
use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::waiting::Waiting;
use tokio::net::unix::pipe::Receiver;

use super::connections::Connections;
use super::lifetime::Lifetime;
use super::parser::Parser;
use super::workers::Workers;
use crate::args::Args;
use crate::{CLEANUP_TIMEOUT, dispatch};

/// Interval between the heartbeats of a call.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Runs calls until the caller closes the channel. An error means that the next call was not started.
pub(super) fn serve(channel: &Arc<Channel>, lifetime: Lifetime) -> io::Result<()> {
    let (runtime, workers) = Workers::start()?;
    let served = runtime.block_on(run_all(channel, &workers, lifetime));
    runtime.shutdown_timeout(CLEANUP_TIMEOUT);
    served
}

async fn run_all(channel: &Arc<Channel>, workers: &Workers, lifetime: Lifetime) -> io::Result<()> {
    // This handle only reports readiness, so the socket can stay in blocking mode.
    let readiness = Receiver::from_owned_fd_unchecked(channel.as_fd().try_clone_to_owned()?)?;
    let mut parser = Parser::new();
    let mut connections = Connections::default();
    // The first call is served even after the lifetime, so that every delivery can succeed.
    let mut is_first = true;
    // Between calls the runtime has no work, so this read may block it.
    while let Some(Request { words, file }) = channel.next_call(lifetime.left().filter(|_| !is_first))? {
        is_first = false;
        let output = Output::of_call(Arc::clone(channel), file);
        let args = match parser.parse(words) {
            Ok(args) => args,
            Err(report) => {
                channel.end_call(output.exit_code(Err(report)));
                continue;
            }
        };
        let limit = Workers::limit_for(&args);
        // Dropping a command's future removes its temporary files.
        let done = tokio::select! {
            biased;
            done = run(args, &mut connections, &output) => done,
            () = cancelled(channel, &readiness) => break,
            report = workers.until_hung(limit) => {
                // The caller then replaces this process, which is the only way to end that worker.
                channel.refuse_calls();
                Err(report)
            }
            never = send_heartbeats(channel) => never,
        };
        channel.end_call(output.exit_code(done));
    }
    Ok(())
}

/// Sends heartbeats from the thread of the call, so that they stop if it blocks on a hung file system.
async fn send_heartbeats(channel: &Channel) -> ! {
    loop {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
        channel.send_heartbeat();
    }
}

/// Waits until the caller cancels the current call, or the channel breaks.
async fn cancelled(channel: &Channel, readiness: &Receiver) {
    while readiness.readable().await.is_ok() {
        let polled = readiness.try_io(|| channel.poll_cancellation());
        if !polled.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return;
        }
    }
}

async fn run(args: Args, connections: &mut Connections, output: &Output) -> Result<u8, Report> {
    let connection = connections.take(&args).await;
    let done = dispatch(args, connection.client.clone(), &connection.node, output, &Waiting::default()).await;
    connections.keep(connection);
    done
}
