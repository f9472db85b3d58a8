//! Holds: the objects that a restored cluster still needs from a former one.
//!
//! The former cluster may be running, as in a drill, and would sweep those objects once it has newer versions. The key
//! `holds/<former>/<heir>` lists their ids, one on each line. The list only shrinks.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_store::id::{ClusterId, CopyId};
use cairn_store::meta::State;
use cairn_store::meta::state::Phase;
use futures::TryStreamExt;

use super::{GlobalError, GlobalStorage, call};
use crate::env::{Listed, ObjectError};

pub(crate) const FOLDER: &str = "holds";
/// Maximum size of a hold, in bytes: seven million objects.
const HOLD_BYTES_MAX: u64 = 256 << 20;

/// Writes, shortens or deletes this cluster's holds, once its restore is complete.
pub(crate) async fn update(global: &GlobalStorage) -> Result<(), GlobalError> {
    let state = global.cluster.now().state;
    let Some(origin) = state.origin.as_ref().filter(|origin| origin.phase != Phase::Loading) else { return Ok(()) };
    for former in origin.ancestors.iter().copied() {
        let state = state.clone();
        let ids = global.env.blocking(move || inherited(&state, former)).await;
        let ids = ids.map_err(|error| ObjectError::Failed(error.to_string()))?;
        write(global, &format!("{FOLDER}/{former}/{}", global.cluster.id()), ids.into()).await?;
    }
    Ok(())
}

fn inherited(state: &State, former: ClusterId) -> String {
    let objects = state.archives.values().flat_map(|archive| archive.objects.values());
    objects.filter(|object| object.cluster == former).map(|object| object.id.to_string() + "\n").collect()
}

async fn write(global: &GlobalStorage, key: &str, mut ids: Bytes) -> Result<(), GlobalError> {
    let (objects, _) = global.readable()?;
    let stored = match call(&global.env, objects.size(key)).await {
        Err(GlobalError::Store(ObjectError::Missing)) => 0,
        size => size?,
    };
    if stored == ids.len() as u64 {
        return Ok(());
    }
    if ids.is_empty() {
        return call(&global.env, objects.delete(key)).await;
    }
    let mut upload = call(&global.env, objects.upload(key, ids.len() as u64)).await?;
    upload.abort_on_drop();
    while !ids.is_empty() {
        let part = ids.split_to(upload.part_bytes().min(ids.len()));
        call(&global.env, upload.part(part)).await?;
    }
    call(&global.env, upload.finish()).await
}

/// The objects of this cluster that other clusters hold.
#[derive(Default)]
pub(crate) struct Holds {
    /// The keys that have been read.
    keys: BTreeSet<String>,
    pub(crate) objects: BTreeSet<CopyId>,
}

impl Holds {
    /// Adds the holds that have appeared since the last call.
    pub(crate) async fn refresh(&mut self, global: &GlobalStorage) -> Result<(), GlobalError> {
        let (objects, _) = global.readable()?;
        let mut listed = objects.list(&format!("{FOLDER}/{}", global.cluster.id()));
        while let Some(Listed { key, .. }) = call(&global.env, listed.try_next()).await? {
            if !self.keys.contains(&key) {
                tracing::warn!(%key, "keeping objects for another cluster; delete this key if that was only a drill");
                let (ids, _) = call(&global.env, objects.read_tagged(&key, HOLD_BYTES_MAX)).await?;
                self.objects.extend(String::from_utf8_lossy(&ids).lines().filter_map(|id| id.parse::<CopyId>().ok()));
                self.keys.insert(key);
            }
        }
        Ok(())
    }
}
