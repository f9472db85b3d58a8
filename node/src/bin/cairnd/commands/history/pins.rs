//! Executes `cairn pin --to` and `cairn unpin --to`.

use cairn_client_protocol::api::{Code, Error};
use cairn_node::history::explain;
use cairn_node_history::{Entry, Error as Failed, PinChange, PinRefusal};
use cairn_store::segment::Version;
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use futures::{StreamExt, TryStreamExt, stream};

use super::existing::Existing;

/// Maximum number of versions that are searched for labels. Each takes a request.
const SEARCHED_MAX: usize = 1000;
/// Number of versions whose labels are read concurrently.
const CONCURRENT_VERSIONS: usize = 8;

/// Returns the newest version that was saved by `time` and has all these labels.
pub(super) async fn find(existing: &Existing, time: WallTime, wanted: &Labels) -> Result<Version, Error> {
    let Existing { history, name, .. } = existing;
    let failed = |error| explain(name, error);
    existing.head().await?;
    let catalog = history.catalog().await.map_err(failed)?;
    let mut candidates = catalog.iter().rev().filter(|entry| entry.created <= time).copied();
    let lacks = |what: String| {
        Error::new(Code::NotFound, format!("{name} {what}")).hint(format!("see `cairn history {name} --from URL`"))
    };
    if wanted.is_empty() {
        let newest = candidates.next().map(|entry| entry.version);
        return newest.ok_or_else(|| lacks("keeps no version that was saved by then".into()));
    }
    let read = async |entry: Entry| history.labels(entry).await.map(|labels| (entry.version, labels));
    let mut versions = stream::iter(candidates.take(SEARCHED_MAX)).map(&read).buffered(CONCURRENT_VERSIONS);
    while let Some((version, labels)) = versions.try_next().await.map_err(failed)? {
        if wanted.iter().all(|(key, value)| labels.get(key) == Some(value)) {
            return Ok(version);
        }
    }
    let text = Vec::from_iter(wanted.iter().map(|(key, value)| format!("{key}={value}"))).join(", ");
    let among =
        if catalog.len() > SEARCHED_MAX { format!(" among its newest {SEARCHED_MAX}") } else { String::new() };
    Err(lacks(format!("has no version with the label {text}{among}")))
}

pub(super) async fn change(existing: &Existing, change: PinChange) -> Result<(), Error> {
    let Existing { history, name, .. } = existing;
    existing.head().await?;
    history.probe().await.map_err(|error| explain(name, error))?;
    let refusal = match history.change_pins(change).await {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(refusal)) => refusal,
        Err(error @ (Failed::Store(_) | Failed::Denied(_))) => return Err(explain(name, error).unknown()),
        Err(error) => return Err(explain(name, error)),
    };
    let hint = match refusal {
        PinRefusal::Removed => return Err(existing.removed()),
        PinRefusal::Mirrored => "use `cairnstore.pin` or `cairnstore.unpin` after that call".into(),
        PinRefusal::Expired => format!("copy it now with `cairn load {name} --from URL --version V --out PATH`"),
        PinRefusal::TooMany => format!("run `cairn unpin {name} --to URL --version V`"),
    };
    Err(Error::new(Code::Conflict, format!("cannot change the pins of {name}: {refusal}")).hint(hint))
}
