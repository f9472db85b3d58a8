//! `cairn follow`

use std::fmt::Display;
use std::io::Write;
use std::path::{Path, absolute};
use std::time::Duration;

use cairn_client_files::tree::Owner;
use cairn_client_protocol::api::Hello;
use cairn_client_protocol::backoff::Backoff;
use cairn_client_requests::connection::Client;
use cairn_client_requests::deliver::Output as Target;
use cairn_client_requests::standby::{Standby, may_pass};
use cairn_client_terminal::globals::Globals;
use cairn_client_terminal::output::{Format, Output};
use cairn_client_terminal::progress::ProgressLine;
use cairn_client_terminal::report::Report;
use cairn_client_terminal::waiting::Waiting;
use cairn_client_terminal::{destination, streams};
use cairn_client_views as views;
use cairn_store::name::Name;
use cairn_store::node::{NodeName, Role};
use tokio::time::{Instant, sleep};

use crate::commands::segments::args::FollowArgs;
use crate::commands::segments::outage;

/// Time-out of one request. When it expires, the wait is reported and the request retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that each node gets to reply after a request has timed out.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delays after consecutive errors.
const RETRY: Backoff = Backoff::doubling(Duration::from_secs(1), Duration::from_secs(5));

pub(crate) async fn run(
    client: &Client,
    globals: &Globals,
    args: FollowArgs,
    output: &Output,
    waiting: &Waiting,
) -> Result<u8, Report> {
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
    let path = args.out.map(|path| absolute(destination::around_working_dir(&path).unwrap_or(path))).transpose();
    let path =
        path.map_err(|error| Report::invalid(format!("invalid path for --out: {error}"), "pass the path of a file"))?;
    let owner = args.owner.unwrap_or_default();
    let follower = Follower { name: &args.name, path: path.as_deref(), owner, globals, output, waiting };
    outage::limit(client, globals, output, follower.run()).await
}

/// The node that keeps the copy.
struct Host {
    node: NodeName,
    endpoint: String,
}

/// The settings of one `cairn follow`.
struct Follower<'a> {
    name: &'a Name,
    path: Option<&'a Path>,
    owner: Owner,
    globals: &'a Globals,
    output: &'a Output,
    waiting: &'a Waiting,
}

impl Follower<'_> {
    /// Follows the name on the first node that replies, and on another one when that becomes unreachable.
    async fn run(&self) -> Result<u8, Report> {
        let (hello, endpoint) = self.first_node().await?;
        let client = self.globals.client().resident_in(hello.cluster, None).await?;
        let mut host = Host { node: hello.node, endpoint };
        let mut standby = self.standby_on(&client, &host);
        let mut last = None;
        let mut is_started = false;
        let mut retry = ErrorSeries::new();
        loop {
            let progress = ProgressLine::default();
            standby.observe(progress.observer());
            let next = standby.next().await.map(|known| known.cloned());
            standby.observe(None);
            drop(progress);
            if let (Some(path), Some(kept)) = (self.path, standby.take_replaced()) {
                destination::report_kept(path, &kept);
            }
            let known = match next {
                Ok(known) => known,
                Err(fault) if fault.retryable() => {
                    if serving(&client, &host.endpoint).await.is_some() {
                        retry.unusable_since = None;
                    } else if let Some(other) = self.replacement_of(&client, &host).await {
                        let (from, to) = (&host.node, &other.node);
                        self.output.note(format_args!("node {from} is unreachable; following on node {to}"));
                        (standby, host, last) = (self.standby_on(&client, &other), other, None);
                        retry = ErrorSeries::new();
                        continue;
                    } else {
                        // The probe of `outage` may still succeed through a storage-only node.
                        let since = retry.unusable_since.get_or_insert_with(Instant::now);
                        if self.globals.timeout.is_some_and(|timeout| since.elapsed() >= timeout) {
                            return Err(fault.into());
                        }
                    }
                    self.wait_for_reply(&mut retry, &fault).await;
                    continue;
                }
                // An error at the start is more likely a mistake on the command line.
                Err(fault) if is_started && may_pass(&fault) => {
                    retry.wait("waiting to try again", &fault).await;
                    continue;
                }
                Err(fault) => return Err(fault.into()),
            };
            is_started = true;
            retry = ErrorSeries::new();
            let Some(known) = known else {
                last = None;
                continue;
            };
            let received = Some((known.segment, known.received));
            if known.received.is_none() || received == last {
                continue;
            }
            last = received;
            if !self.output.print_item(&views::Followed::new(self.name, &known, &host.node, self.path))? {
                return Ok(0);
            }
        }
    }

    /// Waits before the next attempt to reach a node.
    async fn wait_for_reply(&self, retry: &mut ErrorSeries, why: &dyn Display) {
        // With JSON output, the error of a time-out must be the only text on stderr.
        retry.is_reported |= self.globals.output != Format::Table && self.globals.timeout.is_some();
        retry.wait("waiting for a reply", why).await;
    }

    /// Returns a standby that uses only `host`, so that all versions are loaded to one node.
    fn standby_on(&self, client: &Client, host: &Host) -> Standby {
        let target = self.path.map(|path| Target::File { path: path.into(), force: true, link: false });
        let client = client.with_endpoints(vec![host.endpoint.clone()], REQUEST_TIMEOUT).loading_as(self.owner);
        Standby::new(client, self.name.clone(), target)
    }

    /// Waits for the first node that replies, and returns it with its endpoint.
    async fn first_node(&self) -> Result<(Hello, String), Report> {
        let timeout = self.globals.timeout().min(REQUEST_TIMEOUT);
        let mut retry = ErrorSeries::new();
        loop {
            let mut last = None;
            for endpoint in self.globals.endpoints() {
                match self.waiting.on(Client::new(vec![endpoint.clone()], timeout)).hello().await {
                    Ok(hello) => return Ok((hello, endpoint)),
                    Err(error) => last = Some(error),
                }
            }
            match last {
                Some(error) if error.retryable => self.wait_for_reply(&mut retry, &error).await,
                Some(error) => return Err(error.into()),
                None => {
                    return Err(Report::invalid("no endpoint is configured", "set --endpoint or CAIRN_ENDPOINTS"));
                }
            }
        }
    }

    /// Returns another node that can keep the copy, if there is one.
    async fn replacement_of(&self, client: &Client, host: &Host) -> Option<Host> {
        for endpoint in self.globals.endpoints().into_iter().filter(|endpoint| *endpoint != host.endpoint) {
            if let Some(hello) = serving(client, &endpoint).await.filter(|hello| hello.role != Role::Storage) {
                return Some(Host { node: hello.node, endpoint });
            }
        }
        None
    }
}

/// Returns the node at `endpoint` if it replies and reaches a quorum.
async fn serving(client: &Client, endpoint: &str) -> Option<Hello> {
    let client = client.with_endpoints(vec![endpoint.into()], PROBE_TIMEOUT);
    outage::probe(&client).await.ok()?;
    client.hello().await.ok()
}

/// The state of a series of consecutive errors. Only the first error is reported.
struct ErrorSeries {
    backoff: Backoff,
    is_reported: bool,
    /// Start of the time in which no node could keep the copy.
    unusable_since: Option<Instant>,
}

impl ErrorSeries {
    fn new() -> Self {
        Self { backoff: RETRY, is_reported: false, unusable_since: None }
    }

    async fn wait(&mut self, doing: &str, why: &dyn Display) {
        if !std::mem::replace(&mut self.is_reported, true) {
            // A failed write to stderr cannot be reported.
            let _ = writeln!(streams::stderr(), "{doing}: {why}");
        }
        sleep(self.backoff.next_delay()).await;
    }
}
