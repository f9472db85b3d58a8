//! The supervisor's requests to one agent.

use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::watch;
use tokio::time::Instant;

use super::demand::Condition;
use crate::agent::plugin::Request;

/// Time after which a request for a save is repeated. The agent may have dropped its cut.
const SAVE_REPEAT_AFTER: Duration = Duration::from_secs(15);

pub(super) struct Requests {
    socket: OwnedWriteHalf,
    /// The last [`Condition::save_requested_at`] that was sent, and the time of that.
    save: Option<(Duration, Instant)>,
    size: Option<u64>,
}

impl Requests {
    pub(super) fn new(socket: OwnedWriteHalf) -> Self {
        Self { socket, save: None, size: None }
    }

    /// Sends the requests that the volume's condition calls for.
    pub(super) async fn follow(&mut self, condition: &watch::Sender<Condition>) {
        let condition = condition.borrow().clone();
        if let Some(size) = condition.size.filter(|size| self.size.replace(*size) != Some(*size)) {
            self.send(Request::Resize(size)).await;
        }
        self.save.take_if(|(at, sent)| *at != condition.save_requested_at || sent.elapsed() >= SAVE_REPEAT_AFTER);
        if condition.owes_save() && self.save.is_none() {
            self.save = Some((condition.save_requested_at, Instant::now()));
            self.send(Request::Save).await;
        }
    }

    pub(super) async fn send(&mut self, request: Request) {
        let Ok(line) = serde_json::to_string(&request) else { return };
        // If the agent has exited, its notices end.
        let _ = self.socket.write_all((line + "\n").as_bytes()).await;
    }
}
