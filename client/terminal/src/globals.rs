//! The options that every command accepts.

use std::time::Duration;

use cairn_client_protocol::input::address::{self, ENDPOINT_DEFAULT};
use cairn_client_protocol::input::duration;
use cairn_client_protocol::key;
use cairn_client_requests::connection::Client;

use crate::output::Format;

/// Default of `--timeout`.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

#[derive(Clone, Debug, clap::Args)]
#[command(next_help_heading = "Global options")]
#[expect(missing_docs, reason = "clap would add them to the help")]
pub struct Globals {
    /// Output format: a table, one JSON document, or one line of JSON for each item of a list. Data goes to standard
    /// output, and everything else to standard error.
    #[arg(short, long, global = true, value_enum, value_name = "FORMAT", default_value = "table")]
    pub output: Format,
    /// Nodes to send requests to, tried in order: HOST, HOST:PORT or unix:PATH, separated by commas. Without this
    /// flag and its variable, the key in CAIRN_KEY supplies them. [env:
    /// CAIRN_ENDPOINTS=] [default: 127.0.0.1:7420]
    #[arg(long, global = true, value_delimiter = ',', value_name = "ADDR", value_parser = endpoint)]
    endpoint: Vec<String>,
    /// How long to keep retrying. For save and load, the longest time without progress. For watch, follow and run,
    /// the longest time that the cluster may be unreachable, not how long they run.
    /// [default: 30s; none for watch, follow, node drain, and run before its last save]
    #[arg(long, global = true, value_name = "TIME", value_parser = parse_timeout)]
    pub timeout: Option<Duration>,
    /// Run the command as a call of the Python package.
    #[arg(long, hide = true)]
    pub call: bool,
}

impl Globals {
    /// Returns a client that uses [`Self::timeout`].
    pub fn client(&self) -> Client {
        Client::new(self.endpoints(), self.timeout())
    }

    /// Returns `--timeout`, or the default that most commands use.
    pub fn timeout(&self) -> Duration {
        self.timeout.unwrap_or(TIMEOUT_DEFAULT)
    }

    /// Returns the endpoints to use.
    pub fn endpoints(&self) -> Vec<String> {
        self.named_endpoints().unwrap_or_else(|| vec![ENDPOINT_DEFAULT.into()])
    }

    /// Returns the endpoints given with `--endpoint`.
    pub fn flagged_endpoints(&self) -> Option<Vec<String>> {
        Some(self.endpoint.clone()).filter(|flagged| !flagged.is_empty())
    }

    /// Returns the endpoints from `--endpoint`, or else from `CAIRN_ENDPOINTS`, or else from the file that
    /// `CAIRN_KEY` names. An empty variable counts as unset.
    pub(crate) fn named_endpoints(&self) -> Option<Vec<String>> {
        self.flagged_endpoints().or_else(address::from_env).or_else(key::named_endpoints)
    }
}

/// Parses a time-out, which must not be zero.
fn parse_timeout(text: &str) -> Result<Duration, String> {
    match duration::parse(text) {
        Ok(Duration::ZERO) => Err("the time-out must be longer than 0s".into()),
        parsed => parsed,
    }
}

fn endpoint(text: &str) -> Result<String, String> {
    address::endpoint(text).map_err(|why| format!("{why}; omit --endpoint to use CAIRN_ENDPOINTS or the default"))
}
