//! The backups of a cluster's metadata in global storage, in their two forms.
//!
//! ```text
//! <cluster>/backups/<revision>              the plain file
//! <cluster>/backups/<revision>-<attempt>    the same file in the envelope of a history's objects
//! ```
//!
//! Releases before 0.5.0 cannot parse the second key, so they neither read nor delete such a backup.

use cairn_node_history::format::document::Content;
use cairn_node_history::format::flaw::Flaw;
use cairn_node_history::format::secrets::Secrets;
use cairn_store::archive::key::Key;
use cairn_store::id::ClusterId;
use cairn_store::meta::{Backup, BackupError};

use crate::env::Listed;

/// Number of hexadecimal digits of an attempt.
const ATTEMPT_DIGITS: usize = 16;

/// A listed backup. The newest sorts last.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredBackup {
    pub(crate) revision: u64,
    pub(crate) is_sealed: bool,
    pub(crate) key: String,
    /// Size in bytes.
    pub(crate) size: u64,
}

/// Reason why a stored backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    /// The reader has no `global.key`, or not the one that has sealed the backup.
    #[error("the backup {0}")]
    Key(Flaw),
    #[error("the backup {0}")]
    Envelope(Flaw),
    #[error("{0}")]
    Content(#[from] BackupError),
}

impl StoredBackup {
    /// Returns the backups in a listing, oldest first.
    pub(crate) fn among(listing: Vec<Listed>) -> Vec<Self> {
        let mut backups = Vec::from_iter(listing.into_iter().filter_map(Self::parse));
        backups.sort_unstable();
        backups
    }

    fn parse(Listed { key, size, .. }: Listed) -> Option<Self> {
        let is_attempt = |text: &str| text.len() == ATTEMPT_DIGITS && text.bytes().all(|it| it.is_ascii_hexdigit());
        let sealed = key.rsplit_once('-').filter(|(_, attempt)| is_attempt(attempt)).map(|(plain, _)| plain);
        let Ok(Key::Backup(_, revision)) = sealed.unwrap_or(&key).parse() else { return None };
        Some(Self { revision, is_sealed: sealed.is_some(), key, size })
    }

    /// Decodes the backup's bytes. This call blocks.
    pub(crate) fn decode(&self, mut bytes: &[u8], secrets: &Secrets) -> Result<Backup, Unusable> {
        if !self.is_sealed {
            return Ok(Backup::read(&mut bytes)?);
        }
        match Content::open(secrets, &self.key, bytes) {
            Ok(mut content) => Ok(Backup::read(&mut content)?),
            Err(flaw @ (Flaw::Locked(_) | Flaw::Unencrypted)) => Err(Unusable::Key(flaw)),
            Err(flaw) => Err(Unusable::Envelope(flaw)),
        }
    }
}

/// Returns a key for a sealed backup. Two nodes may back up the same revision, with different bytes.
pub(crate) fn sealed_key(cluster: ClusterId, revision: u64, attempt: u64) -> String {
    format!("{}-{attempt:0ATTEMPT_DIGITS$x}", Key::Backup(cluster, revision))
}

#[cfg(test)]
mod tests {
    use cairn_store::time::WallTime;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn both_forms_sort_by_revision_and_earlier_releases_see_only_the_plain_one() {
        let cluster = ClusterId(Uuid::nil());
        let plain = Key::Backup(cluster, 9).to_string();
        let keys = [sealed_key(cluster, 10, 0), format!("{plain}-copy"), plain, sealed_key(cluster, 8, u64::MAX)];
        assert_eq!(keys.each_ref().map(|key| key.parse::<Key>().is_ok()), [false, false, true, false]);
        let found = StoredBackup::among(keys.map(|key| Listed { key, size: 0, modified: WallTime(0) }).into());
        let found = Vec::from_iter(found.iter().map(|backup| (backup.revision, backup.is_sealed)));
        assert_eq!(found, [(8, true), (9, false), (10, true)]);
    }
}
