//! The time-out of `watch` and `follow`, which limits how long the cluster may be unreachable.
//!
//! The requests of these commands wait for changes, so their duration does not measure an outage. A separate task
//! sends small reads instead, which a reachable cluster answers immediately.

use std::io::{self, IsTerminal};
use std::time::Duration;

use cairn_client_protocol::api::{Error, ListRequest};
use cairn_client_requests::connection::Client;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Output, stdout_closed};
use cairn_client_terminal::report::Report;
use tokio::time::sleep;

/// Number of probes during one time-out, within the two limits below.
const PROBES_PER_TIMEOUT: u32 = 4;
/// Shortest interval between probes.
const PROBE_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Longest interval between probes.
const PROBE_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Runs `stream` until it ends, the reader closes stdout, or the cluster has been unreachable for `--timeout`.
pub(crate) async fn limit(
    client: &Client,
    globals: &Globals,
    output: &Output,
    stream: impl Future<Output = Result<u8, Report>>,
) -> Result<u8, Report> {
    if globals.timeout.is_some() && io::stderr().is_terminal() {
        output.note("note: --timeout only limits how long the cluster may be unreachable; press Ctrl-C to stop");
    }
    // The probe needs its own task, because a slow reader of stdout blocks this one.
    let outage = async {
        match globals.timeout {
            Some(_) => tokio::spawn(until_unreachable(client.clone())).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        biased;
        done = stream => done,
        () = stdout_closed() => Ok(0),
        probed = outage => {
            let error = probed.map_err(|error| Report::internal(format!("cannot probe the cluster: {error}")))?;
            Err(error.into())
        }
    }
}

/// Returns the error of the first read that gets no result within the client's time-out.
async fn until_unreachable(client: Client) -> Error {
    let interval = (client.timeout() / PROBES_PER_TIMEOUT).clamp(PROBE_INTERVAL_MIN, PROBE_INTERVAL_MAX);
    loop {
        match probe(&client).await {
            Err(error) if error.retryable => return error,
            // Any other error also ends the stream, which reports it.
            _ => sleep(interval).await,
        }
    }
}

/// Sends one small read, which needs a quorum.
pub(crate) async fn probe(client: &Client) -> Result<(), Error> {
    let request = ListRequest { prefix: String::new(), owner: None, after: None, limit: 1, wait: client.wait() };
    client.list(request).await.map(drop)
}
