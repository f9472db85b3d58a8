//! The agent's end of a [commit log](cairn_client_protocol::wire::commit_log).

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::introduction::{First, Introduction};
use cairn_client_protocol::wire;
use cairn_client_protocol::wire::WireError;
use cairn_client_protocol::wire::commit_log::{LogRecord, LogReply, OpenLog};
use cairn_store::disk::{decode_patch_file, encode_patch_file};
use cairn_store::segment::Version;
use tokio::io::BufReader;
use tokio::time::timeout;

use crate::connection::Client;
use crate::connection::dial::{CONNECT_MAX, Stream, dial_as, unreached};

/// Size of the largest patch file with which the next one is compared, in bytes.
const PREVIOUS_BYTES_MAX: usize = 1 << 20;

/// The connection of an open log. Dropping it seals the log.
pub struct Appender {
    stream: BufReader<Box<dyn Stream>>,
    timeout: Duration,
    /// The patch file of the last record, unless it is large.
    previous: Option<Arc<[u8]>>,
}

impl Appender {
    /// Opens a log on the node of `client`. After an error, the log may be open, and the next save closes it.
    pub async fn open(client: &Client, request: &OpenLog) -> Result<Self, Error> {
        let first = First::Introduction(Introduction::appender());
        let mut failures = Vec::new();
        for endpoint in client.endpoints() {
            match dial_as(client.connector(), endpoint, CONNECT_MAX, &first).await {
                Ok(mut stream) => {
                    let exchange = async {
                        wire::send(&mut stream, request).await?;
                        wire::receive(&mut stream).await
                    };
                    reply_within(client.timeout(), exchange).await?;
                    return Ok(Self { stream: BufReader::new(stream), timeout: client.timeout(), previous: None });
                }
                Err(error) => failures.push((endpoint.as_str(), error)),
            }
        }
        Err(unreached(&failures))
    }

    /// Waits until every keeper has the patch durably. Also returns a recent version, which need not contain it. After an
    /// error, the close of the log may or may not include the patch.
    pub async fn append(mut self, patch_file: Arc<[u8]>) -> Result<(Self, Version), Error> {
        let limit = self.timeout;
        let exchange = async {
            let record = LogRecord::new(&self.trim(&patch_file)?)?;
            self.previous = Some(patch_file).filter(|file| file.len() <= PREVIOUS_BYTES_MAX);
            record.exchange(&mut self.stream).await
        };
        reply_within(limit, exchange).await.map(|version| (self, version))
    }

    fn trim(&self, patch_file: &[u8]) -> io::Result<Vec<u8>> {
        let previous = self.previous.as_deref().map(decode_patch_file).transpose()?;
        encode_patch_file(&decode_patch_file(patch_file)?.trimmed(previous.as_ref()).map_err(io::Error::other)?)
    }
}

async fn reply_within(
    limit: Duration,
    exchange: impl Future<Output = Result<LogReply, WireError>>,
) -> Result<Version, Error> {
    let reply = timeout(limit, exchange).await.unwrap_or_else(|_| Err(WireError::Io(ErrorKind::TimedOut.into())));
    reply.map_err(|error| Error::unavailable(error.to_string()))?.0
}
