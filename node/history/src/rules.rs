//! Reads and writes the [copy](crate::format::rules) of a head's pins and retention.

use bytes::Bytes;

use crate::error::Error;
use crate::format::envelope::{FRAME_BYTES, open_small, seal_small, secret_of, size_max};
use crate::format::flaw::Flaw;
use crate::format::rules::{Delivered, Rules};
use crate::format::secrets::SecretId;
use crate::history::History;
use crate::host::Tag;

pub(crate) const RULES: &str = "rules";
/// Maximum number of attempts to replace the object.
const ATTEMPTS_MAX: u32 = 8;

/// The object as it was read.
pub(crate) struct StoredRules {
    pub(crate) content: Result<Rules, Flaw>,
    /// `None` if the object is unencrypted or unreadable.
    pub(crate) secret: Option<SecretId>,
    tag: Tag,
}

impl History {
    /// Returns `None` if the object is missing.
    pub(crate) async fn read_rules(&self) -> Result<Option<StoredRules>, Error> {
        let key = self.key(RULES);
        let Some((object, tag)) = self.host.read_tagged(&key, size_max(FRAME_BYTES as u64)).await? else {
            return Ok(None);
        };
        let decode =
            |content: Vec<u8>| serde_json::from_slice(&content).or(Err(Flaw::Damaged("its JSON is invalid")));
        let content = open_small(&self.secrets, &key, &object).and_then(decode);
        Ok(Some(StoredRules { content, secret: secret_of(&self.secrets, &key, &object).ok().flatten(), tag }))
    }

    /// Returns the rules, unless their object is missing or unreadable.
    pub(crate) async fn usable_rules(&self) -> Result<Option<Rules>, Error> {
        Ok(self.read_rules().await?.and_then(|stored| stored.content.ok()))
    }

    /// Copies the stored head, and returns the copy. A writer passes its number and the pins that it has delivered.
    ///
    /// The head is read after the tag of the former copy, so a slow caller cannot replace the copy of a later head.
    pub(crate) async fn save_rules(&self, writer: Option<(u32, &Option<Delivered>)>) -> Result<Rules, Error> {
        let key = self.key(RULES);
        for _ in 0..ATTEMPTS_MAX {
            let (tag, former) = self.read_rules().await?.map(|stored| (stored.tag, stored.content.ok())).unzip();
            let head = self.read_head().await?.ok_or_else(|| self.lost_head())?.head;
            let delivered = match writer {
                Some((number, _)) if number != head.writer => return Err(Error::Taken),
                Some((_, delivered)) => delivered.clone(),
                None => former.flatten().and_then(|rules| rules.delivered),
            };
            let rules = Rules::of(&head, delivered);
            let content = serde_json::to_vec(&rules).map_err(std::io::Error::other)?;
            let sealed = Bytes::from(seal_small(&self.secrets, &key, self.host.random(), &content)?);
            if self.host.replace(&key, tag.as_ref(), sealed).await?.is_some() {
                return Ok(rules);
            }
        }
        Err(Error::Store(format!("the store has refused {ATTEMPTS_MAX} times to replace {key}")))
    }

    /// Deletes the copy of the pins and the retention. The next writer saves a new one.
    pub async fn delete_rules(&self) -> Result<(), Error> {
        self.host.delete(&self.key(RULES)).await
    }
}
