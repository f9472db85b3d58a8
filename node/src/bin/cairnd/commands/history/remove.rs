//! Executes `cairn rm --to`. It takes the head like any writer, and marks it as removed.

use std::time::Duration;

use cairn_client_protocol::api::{Code, Error};
use cairn_node::history::explain;
use cairn_node_history::format::head::{Head, Hold, Terms};
use cairn_node_history::{Found, Writer};
use cairn_store::lease::LEASE_MAX;
use cairn_store::segment::Version;
use tokio::time::{Instant, sleep_until};

use super::existing::Existing;
use crate::args::RemovalArgs;

/// Longest interval between two checks of another machine's lease.
const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Checks a removal, and writes nothing. Returns the pinned versions, and the lease that a machine may still have.
pub(super) async fn check(existing: &Existing, args: RemovalArgs) -> Result<(Vec<Version>, Option<Duration>), Error> {
    let head = existing.head().await?.head;
    if head.terms.hold == Hold::Removed && !args.purge {
        return Err(existing.removed());
    }
    Ok((head.pins.iter().copied().collect(), lease_of(existing, &head, args)?))
}

/// Removes a name. It can be repeated.
pub(super) async fn remove(existing: &Existing, args: RemovalArgs) -> Result<(), Error> {
    let Existing { history, name, .. } = existing;
    let failed = |error| explain(name, error);
    let found = existing.head().await?;
    // A further take would drop the versions.
    if found.head.terms.hold == Hold::Removed && !args.purge {
        return history.delete_rules().await.map_err(failed);
    }
    let lease = lease_of(existing, &found.head, args)?;
    history.probe().await.map_err(failed)?;
    if let Some(lease) = lease {
        outlast(existing, &found, lease).await?;
    }
    let terms = Terms { hold: Hold::Removed, ..found.head.terms.clone() };
    let remove = async {
        let writer = Writer::take(history, Some(found), terms).await?;
        // A machine that uses the name again begins a new history, which has received none of its pins.
        if args.purge { writer.purge().await } else { history.delete_rules().await }
    };
    remove.await.map_err(|error| failed(error).unknown())
}

/// Returns the lease on a head. Refuses the hold of a cluster.
fn lease_of(existing: &Existing, head: &Head, args: RemovalArgs) -> Result<Option<Duration>, Error> {
    let name = &existing.name;
    match head.terms.hold {
        Hold::Permanent if !args.take_over => {
            Err(Error::new(Code::Conflict, format!("cluster {} writes the history of {name}", head.terms.cluster))
                .hint(format!("run `cairn rm {name}` in that cluster; if it is gone, pass --take-over")))
        }
        Hold::LeaseMs(lease) => Ok(Some(Duration::from_millis(lease).min(LEASE_MAX))),
        Hold::Permanent | Hold::Released | Hold::Removed => Ok(None),
    }
}

/// Waits until a head has been unchanged for its lease. The store must just have been probed.
async fn outlast(existing: &Existing, found: &Found, lease: Duration) -> Result<(), Error> {
    let Existing { history, name, .. } = existing;
    let age = history.age_at_probe().await.map_err(|error| explain(name, error))?;
    let end = Instant::now() + lease.saturating_sub(age);
    while Instant::now() < end {
        sleep_until(end.min(Instant::now() + LEASE_CHECK_INTERVAL)).await;
        if existing.head().await?.tag != found.tag {
            let message = format!("another machine or process is running {name}, and writes its history");
            return Err(Error::new(Code::Conflict, message).hint("stop it there first"));
        }
    }
    Ok(())
}
