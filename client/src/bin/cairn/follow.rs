//! `cairn follow`

use std::fmt::Display;
use std::io::{self, Write};
use std::path::absolute;
use std::time::Duration;

use cairn_client::deliver::Output as Target;
use cairn_client::dial::Client;
use cairn_client::standby::{Standby, may_pass};
use cairn_store::node::NodeName;
use tokio::time::sleep;

use crate::args::{FollowArgs, Globals};
use crate::destination;
use crate::output::{Output, stdout_closed};
use crate::progress::Progress;
use crate::report::Report;
use crate::views;

/// Time-out of one request if `--timeout` is not given. When it expires, the wait is reported and the request
/// retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before the first retry. It doubles with each retry, up to `BACKOFF_MAX`.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
/// Longest delay before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn run(client: &Client, globals: &Globals, args: FollowArgs, output: &Output) -> Result<u8, Report> {
    if let Some(path) = &args.out {
        if destination::is_stdout(path) {
            return Err(Report::invalid(
                "cannot write a series of versions to standard output",
                "pass a file or directory to --out",
            ));
        }
        destination::check(path)?;
        destination::note_format_name(path, output);
        destination::may_replace(path, args.force).await?;
    }
    // The copy must stay on one node, so use only the first that replies.
    let (node, endpoint) = tokio::select! {
        first = first(client, globals) => first?,
        () = stdout_closed() => return Ok(0),
    };
    let path = args.out.map(absolute).transpose();
    let path =
        path.map_err(|error| Report::invalid(format!("invalid path for --out: {error}"), "pass the path of a file"))?;
    let target = path.clone().map(|path| Target::File { path, force: true, link: false });
    // A time-out ends the command only if `--timeout` was given.
    let client = Client::new(vec![endpoint], globals.timeout.unwrap_or(REQUEST_TIMEOUT));
    let mut standby = Standby::new(client, args.name.clone(), target);
    let mut last = None;
    let mut is_started = false;
    let mut retry = Retry::default();
    loop {
        let progress = Progress::new();
        standby.observe(progress.observer());
        let next = tokio::select! {
            next = standby.next() => next.map(|known| known.cloned()),
            () = stdout_closed() => return Ok(0),
        };
        if let (Some(path), Some(kept)) = (&path, standby.take_replaced()) {
            destination::report_kept(path, &kept);
        }
        let known = match next {
            Ok(known) => known,
            // The time-out limits how long the cluster may be unreachable.
            Err(fault) if fault.retryable() && globals.timeout.is_none() => {
                retry.wait("waiting for a reply", &fault).await;
                continue;
            }
            // An error at the start is more likely a mistake on the command line.
            Err(fault) if !fault.retryable() && is_started && may_pass(&fault) => {
                retry.wait("waiting to try again", &fault).await;
                continue;
            }
            Err(fault) => return Err(fault.into()),
        };
        is_started = true;
        retry = Retry::default();
        let Some(known) = known else {
            last = None;
            continue;
        };
        let received = Some((known.segment, known.received));
        if known.received.is_none() || received == last {
            continue;
        }
        last = received;
        let line = views::Followed::new(&args.name, &known, &node, path.as_deref());
        drop(progress);
        if !output.print_item(&line)? {
            return Ok(0);
        }
    }
}

/// Returns the name and endpoint of the first node that replies. Without `--timeout`, waits indefinitely.
async fn first(client: &Client, globals: &Globals) -> Result<(NodeName, String), Report> {
    let mut retry = Retry::default();
    loop {
        let mut last = None;
        for endpoint in client.endpoints() {
            match Client::new(vec![endpoint.clone()], globals.timeout.unwrap_or(REQUEST_TIMEOUT)).hello().await {
                Ok(hello) => return Ok((hello.node, endpoint.clone())),
                Err(error) => last = Some(error),
            }
        }
        match last {
            Some(error) if error.retryable && globals.timeout.is_none() => {
                retry.wait("waiting for a reply", &error).await;
            }
            Some(error) => return Err(error.into()),
            None => return Err(Report::invalid("no endpoint is configured", "set --endpoint or CAIRN_ENDPOINTS")),
        }
    }
}

/// Exponential back-off for consecutive errors. Only the first error is reported.
struct Retry {
    backoff: Duration,
    is_reported: bool,
}

impl Default for Retry {
    fn default() -> Self {
        Self { backoff: BACKOFF_MIN, is_reported: false }
    }
}

impl Retry {
    async fn wait(&mut self, doing: &str, why: &dyn Display) {
        if !self.is_reported {
            // A failed write to stderr cannot be reported.
            let _ = writeln!(io::stderr().lock(), "{doing}: {why}");
        }
        self.is_reported = true;
        sleep(self.backoff).await;
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
    }
}
