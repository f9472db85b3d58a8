//! The mark: a small object that identifies global storage independently of its address.

use bytes::Bytes;
use cairn_store::archive::key::{MARK, probes};
use cairn_store::id::TierId;
use serde::{Deserialize, Serialize};

use super::{GlobalError, GlobalStorage, call};
use crate::env::{ObjectError, Objects};

/// The format version that is written, and the newest that can be read.
const FORMAT: u16 = 1;
/// Maximum size of a mark, in bytes.
pub(crate) const MARK_BYTES_MAX: u64 = 4096;

#[derive(Serialize, Deserialize)]
struct StorageMark {
    format: u16,
    tier: TierId,
}

/// Returns the id of the global storage in `objects`.
///
/// Writes a new mark only if the cluster has no global storage and no objects yet. Otherwise a missing mark suggests
/// the wrong store or an unmounted directory.
///
/// # Errors
/// The store is unreachable, or its mark is invalid or unexpectedly missing.
pub async fn find(global: &GlobalStorage, objects: &dyn Objects) -> Result<TierId, GlobalError> {
    for _ in 0..2 {
        match call(&global.env, objects.size(MARK)).await {
            Ok(size) => {
                let bytes = call(&global.env, objects.read(MARK, 0..size.min(MARK_BYTES_MAX))).await?;
                return read(&bytes).map_err(|why| failed(&format!("{MARK} cannot be used: {why}")));
            }
            Err(GlobalError::Store(ObjectError::Missing)) => {}
            Err(error) => return Err(error),
        }
        let state = global
            .cluster
            .read(global.env.clock.now() + global.limits.idle)
            .await
            .map_err(GlobalError::Cluster)?
            .state;
        let elsewhere = state.tiers.values().any(|reach| reach.known().is_some());
        if elsewhere || state.cluster.is_none() || state.archives.values().any(|archive| !archive.objects.is_empty())
        {
            return Err(failed(&format!(
                "there is no {MARK}, but this cluster already uses global storage: check that the store is the right one and is mounted (see docs/global-storage.md to switch to a new one)"
            )));
        }
        let tier = TierId(global.env.uuid());
        let text = written(tier).map_err(|e| failed(&e.to_string()))?;
        // If another node was first, its mark wins.
        call(&global.env, objects.create(MARK, Bytes::from(text))).await?;
    }
    Err(failed(&format!("{MARK} is missing although it was just written")))
}

/// Checks that the store is writable by writing and deleting a small object.
///
/// # Errors
/// The write failed.
pub async fn probe(global: &GlobalStorage, objects: &dyn Objects) -> Result<(), GlobalError> {
    // The key cannot collide with a version or a backup, and nothing reads it.
    let key = format!("{}/{}", probes(global.cluster.id()), global.cluster.me().0);
    let text = Bytes::from(format!("{}\n", global.cluster.profile.name));
    let mut upload = call(&global.env, objects.upload(&key, text.len() as u64)).await?;
    call(&global.env, upload.part(text)).await?;
    call(&global.env, upload.finish()).await?;
    // If the delete fails, the sweep removes the probe.
    let _ = call(&global.env, objects.delete(&key)).await;
    Ok(())
}

/// Encodes a mark.
fn written(tier: TierId) -> Result<String, serde_json::Error> {
    serde_json::to_string(&StorageMark { format: FORMAT, tier }).map(|text| text + "\n")
}

/// Decodes a mark and returns its id.
///
/// # Errors
/// The bytes are not a mark, or a newer release wrote them.
pub fn read(bytes: &[u8]) -> Result<TierId, String> {
    let StorageMark { format, tier } = serde_json::from_slice(bytes).map_err(|e| e.to_string())?;
    if format > FORMAT {
        return Err(format!(
            "a newer release wrote it in format {format}; this release reads formats up to {FORMAT}"
        ));
    }
    Ok(tier)
}

fn failed(why: &str) -> GlobalError {
    GlobalError::Store(ObjectError::Failed(why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_round_trips_in_the_documented_format() {
        let (text, tier) =
            ("{\"format\":1,\"tier\":\"00000000-0000-0000-0000-000000000007\"}\n", TierId(uuid::Uuid::from_u128(7)));
        assert_eq!(written(tier).unwrap(), text);
        assert_eq!(read(text.as_bytes()), Ok(tier));
        assert!(
            read(br#"{"format":2,"tier":"00000000-0000-0000-0000-000000000007"}"#).unwrap_err().contains("newer")
        );
        for wrong in [&b""[..], b"{}", b"tier", br#"{"format":1,"tier":"x"}"#] {
            assert!(read(wrong).is_err());
        }
    }
}
