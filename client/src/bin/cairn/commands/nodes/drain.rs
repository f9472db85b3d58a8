//! `cairn node drain`, `cairn node undrain`

use std::collections::BTreeSet;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use cairn_client_protocol::api::{Code, Drain, Error};
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_client_terminal::confirm::confirm;
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Format, Output};
use cairn_client_terminal::report::Report;
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::segment::Version;
use tokio::time::{Instant, sleep};

use crate::commands::nodes::args::{DrainArgs, NodeNameArgs};

/// Interval between requests for the progress of the drain.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Delays after a request that timed out.
const RETRY: Backoff = Backoff::doubling(Duration::from_millis(500), Duration::from_secs(5));
/// Maximum number of stuck items reported while waiting.
const REPORTED_MAX: usize = 100;

pub(crate) async fn drain(
    client: &Client,
    globals: &Globals,
    args: DrainArgs,
    output: &Output,
) -> Result<u8, Report> {
    let DrainArgs { node, detach, yes, dry_run } = args;
    if dry_run {
        output.print(&views::Drain::new(&client.drained(&node, true).await?, true))?;
        return Ok(0);
    }
    if !yes {
        let question = format!("Drain node {node}? Its segments will have no owner.");
        confirm(question, format!("{node} was not drained")).await?;
    }
    let mut backoff = RETRY;
    while let Err(error) = client.drain(&node, true).await {
        // The request is idempotent, so retry it indefinitely unless `--timeout` or `--detach` is given.
        if !is_transient(&error) || globals.timeout.is_some() || detach {
            return Err(error.into());
        }
        sleep(backoff.next_delay()).await;
    }
    let mut reporter = Reporter::default();
    let begun = Instant::now();
    loop {
        let now = match client.drained(&node, false).await {
            // A drain can take days, so there is no default time-out.
            Err(error) if is_transient(&error) && globals.timeout.is_none() && !detach => {
                sleep(backoff.next_delay()).await;
                continue;
            }
            now => now.map_err(Error::unknown)?,
        };
        backoff.reset();
        if detach || now.is_done() {
            reporter.clear();
            output.print(&views::Drain::new(&now, false))?;
            return Ok(0);
        }
        if !now.draining {
            return Err(Error::new(Code::Conflict, format!("the drain of {node} was cancelled"))
                .hint(format!("run `cairn node drain {node}` to start it again"))
                .into());
        }
        // With JSON output, a program that reads stderr expects only the error.
        if globals.output == Format::Table || io::stderr().is_terminal() {
            reporter.report(&now);
        }
        // Without `--timeout`, wait indefinitely.
        if globals.timeout.is_some_and(|timeout| begun.elapsed() >= timeout) {
            reporter.clear();
            output.print(&views::Drain::new(&now, false))?;
            return Err(timed_out(&now).into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(crate) async fn undrain(client: &Client, args: NodeNameArgs, output: &Output) -> Result<u8, Report> {
    client.drain(&args.node, false).await?;
    let now = client.drained(&args.node, false).await.map_err(Error::unknown)?;
    output.print(&views::Drain::new(&now, false))?;
    Ok(0)
}

/// Returns whether a retry can succeed. Denied access to a socket is treated as permanent.
fn is_transient(error: &Error) -> bool {
    error.retryable && error.code != Code::Denied
}

fn timed_out(now: &Drain) -> Error {
    let node = &now.node;
    let first = now.blocks.first().map(|block| format!("; {}: {}", block.name, views::escaped(&block.reason)));
    let message = format!("{node} still has {}{}", views::left_on(now), first.unwrap_or_default());
    Error::unavailable(message).unknown().hint(format!(
        "run `cairn node drain {node}` to keep waiting, or `cairn node undrain {node}` to stop the drain"
    ))
}

/// Reports the progress of a drain on stderr, and remembers what it has printed.
#[derive(Default)]
struct Reporter {
    stuck: BTreeSet<(Name, Option<Version>)>,
    bar: bool,
}

impl Reporter {
    /// Prints each stuck item once. On a terminal, also updates the progress line.
    fn report(&mut self, now: &Drain) {
        let mut stderr = io::stderr().lock();
        for block in now.blocks.iter().filter(|block| block.stuck) {
            let version = block.version.map_or_else(String::new, |version| format!("version {version} of "));
            let line = format!("{version}{}: {}", block.name, block.reason);
            if self.stuck.len() < REPORTED_MAX && self.stuck.insert((block.name.clone(), block.version)) {
                let start = if self.bar { "\r\x1b[K" } else { "" };
                // A failed write to stderr cannot be reported.
                let _ = writeln!(stderr, "{start}waiting: {line}");
                self.bar = false;
            }
        }
        if stderr.is_terminal() {
            let _ = write!(stderr, "\r\x1b[K{} left on {}", views::left_on(now), now.node);
            let _ = stderr.flush();
            self.bar = true;
        }
    }

    fn clear(&self) {
        if self.bar {
            let _ = write!(io::stderr().lock(), "\r\x1b[K");
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        self.clear();
    }
}
