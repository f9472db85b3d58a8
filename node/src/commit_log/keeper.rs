//! A keeper's end of the connection from the writer of a commit log.

use std::sync::Arc;
use std::time::Duration;

use cairn_client_protocol::api::Error;
use cairn_client_protocol::wire;
use cairn_client_protocol::wire::commit_log::{KeepLog, LOG_IDLE, LogRecord, LogReply};
use cairn_store::access::{Names, Right};
use tokio::io::BufReader;

use super::appending::Appending;
use super::{BUFFER_BYTES, Connection, Logs};
use crate::access::gate::caller::Caller;
use crate::env::Stream;

/// Time without a record after which a keeper seals a log. A live writer closes it earlier.
const WRITER_SILENCE_MAX: Duration = LOG_IDLE.saturating_mul(2);

/// Creates a log, and appends the writer's records until the first error.
pub async fn serve(logs: &Arc<Logs>, mut stream: Box<dyn Stream>, request: KeepLog, caller: &Arc<Caller>) {
    let Logs { env, .. } = &**logs;
    let (logs, caller) = (logs.clone(), caller.clone());
    let serve = async move {
        stream.move_here();
        let mut connection = BufReader::with_capacity(BUFFER_BYTES, stream);
        let Err(error) = keep(&logs, &mut connection, request, &caller).await;
        // The writer may be gone.
        let _ = logs.reply(&mut connection, Err(error)).await;
    };
    env.alone(serve).await;
}

async fn keep(logs: &Arc<Logs>, connection: &mut Connection, request: KeepLog, caller: &Caller) -> Result<!, Error> {
    let mut appending = Appending::create(logs, request).await?;
    loop {
        let exchange = async {
            wire::send(connection, &LogReply(Ok(request.base.version))).await?;
            let append = wire::receive(connection).await?;
            LogRecord::receive(connection, append).await
        };
        let record = logs.within(WRITER_SILENCE_MAX, exchange).await?;
        caller.check(Right::Save, Names::All)?;
        appending.append(Arc::new(record)).await?;
    }
}
