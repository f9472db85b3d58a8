//! Measures a volume for the kubelet's statistics, and warns while there is still room to save it.

use std::time::Duration;

use cairn_client_files::tree::Usage;
use cairn_client_protocol::api::Error;
use cairn_client_requests::connection::Client;
use cairn_store::name::Name;
use rustix::fs::statvfs;
use tokio::time::{Instant, sleep};

use super::blocking;
use super::supervisor::Supervisor;
use crate::REQUEST_TIMEOUT;
use crate::room::Room;

/// Shortest pause between two measurements.
const PAUSE_MIN: Duration = Duration::from_secs(20);
/// The pause as a multiple of a measurement's duration, up to [`PAUSE_MAX`].
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MAX: Duration = Duration::from_secs(600);

pub(super) async fn keep_measuring(Supervisor { shared, spec, pods, condition }: &Supervisor) -> ! {
    let client = Client::new(shared.endpoints.clone(), REQUEST_TIMEOUT);
    let mut changes = condition.subscribe();
    loop {
        // The sender outlives this task.
        let _ = changes.wait_for(|condition| condition.is_ready).await;
        let start = Instant::now();
        let dir = pods.dir.clone();
        let measured = blocking(move || {
            let disk = statvfs(dir.path())?;
            Ok(Room { usage: Usage::of(&dir.data())?, free: disk.f_bavail.saturating_mul(disk.f_frsize) })
        });
        let room =
            measured.await.inspect_err(|error| tracing::warn!(%error, name = %spec.name, "cannot measure")).ok();
        let pause = (start.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
        condition.send_modify(|condition| condition.room = room);
        if let Some(room) = room {
            // A lost quorum has its own event.
            let full_nodes = full_holders(&client, &spec.name, room.usage.bytes).await.unwrap_or_default();
            let size = condition.borrow().size;
            for event in room.judge(size, shared.kube.events().host(), &full_nodes) {
                shared.kube.on_volume(spec.name.as_str(), event);
            }
        }
        sleep(pause).await;
    }
}

/// Returns the holders of the newest version that have less than `bytes` of their capacity left.
async fn full_holders(client: &Client, name: &Name, bytes: u64) -> Result<Vec<String>, Error> {
    let holders = client.show_lagging(name).await?.versions.pop().map(|newest| newest.holders).unwrap_or_default();
    let full = client.nodes().await?.into_iter().filter(|node| node.capacity.saturating_sub(node.bytes) < bytes);
    Ok(full.filter(|node| holders.iter().any(|it| it.node == node.name)).map(|node| node.name.to_string()).collect())
}
