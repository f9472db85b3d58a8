//! A second name for a history, whose own name cannot change.
//!
//! ```text
//! aliases/shop=db/target ───► velero/temporary        the history to which the alias leads
//! aliases/velero=temporary/alias ───► shop/db         the history's only alias, with labels
//! ```
//!
//! A missing object stands for the name itself. An alias counts only if both objects agree, so a new alias ends the
//! former one, whichever cluster has written that.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_store::name::Name;
use cairn_store::steering::Labels;
use futures::TryStreamExt;
use serde::{Deserialize, Serialize};

use crate::error::Error;
use crate::format::envelope::{FRAME_BYTES, open_small, seal_small, secret_of, size_max};
use crate::format::flaw::Flaw;
use crate::format::secrets::{Secret, SecretId};
use crate::history::{History, escape, name_in};
use crate::host::Tag;

/// The directory of all aliases.
pub const ALIAS_FOLDER: &str = "aliases";
const TARGET: &str = "target";
const ALIAS: &str = "alias";

/// The content of both objects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Link {
    name: Name,
    #[serde(default, skip_serializing_if = "Labels::is_empty")]
    labels: Labels,
}

/// One object as it was read.
struct Stored {
    key: String,
    link: Link,
    /// `None` if the object is missing.
    tag: Option<Tag>,
    /// `None` if the object is missing or unencrypted.
    secret: Option<SecretId>,
}

/// The writes that give a history its alias.
pub struct AliasChange(Vec<(Stored, Link)>);

impl History {
    /// Returns the history to which this name leads, with its labels. `None` if that history has another alias now.
    pub async fn resolve(&self) -> Result<Option<(Name, Labels)>, Error> {
        let target = self.read_link(&self.name, TARGET).await?.link.name;
        let Link { name, labels } = self.read_link(&target, ALIAS).await?.link;
        Ok((name == self.name).then_some((target, labels)))
    }

    /// Returns the alias that this history has got last and its labels, even if it leads to another history now.
    pub async fn alias(&self) -> Result<(Name, Labels), Error> {
        let Link { name, labels } = self.read_link(&self.name, ALIAS).await?.link;
        Ok((name, labels))
    }

    /// Returns the writes after which `alias` leads to this history, or `None` if it does already.
    pub async fn plan_alias(&self, alias: &Name, labels: Labels) -> Result<Option<AliasChange>, Error> {
        // The former alias ends first, so that two names never lead to one history.
        let mut writes = vec![
            (self.read_link(&self.name, ALIAS).await?, Link { name: alias.clone(), labels }),
            (self.read_link(alias, TARGET).await?, Link { name: self.name.clone(), labels: Labels::new() }),
        ];
        let newest = self.secrets.writing().map(Secret::id);
        writes.retain(|(stored, wanted)| stored.link != *wanted || (stored.tag.is_some() && stored.secret != newest));
        Ok((!writes.is_empty()).then_some(AliasChange(writes)))
    }

    /// Executes a plan. Fails if one of its objects has changed since.
    pub async fn change_alias(&self, AliasChange(writes): AliasChange) -> Result<(), Error> {
        for (Stored { key, tag, .. }, link) in writes {
            let content = serde_json::to_vec(&link).map_err(std::io::Error::other)?;
            let sealed = Bytes::from(seal_small(&self.secrets, &key, self.host.random(), &content)?);
            if self.host.replace(&key, tag.as_ref(), sealed).await?.is_none() {
                return Err(Error::Store(format!("another machine has just changed {key}")));
            }
        }
        Ok(())
    }

    /// Returns the secrets of this name's two objects, and of every `target` that names this history.
    pub(crate) async fn alias_secrets(&self) -> Result<BTreeSet<SecretId>, Error> {
        let mut secrets = BTreeSet::new();
        let alias = self.read_link(&self.name, ALIAS).await?;
        secrets.extend(alias.secret);
        for name in [&self.name, &alias.link.name] {
            secrets.extend(self.read_link(name, TARGET).await?.secret);
        }
        // The object of a former alias stays, and is read whenever that name is used again.
        let mut entries = self.host.list(ALIAS_FOLDER, "");
        while let Some(entry) = entries.try_next().await? {
            let Some(name) = name_in(&entry.key).filter(|name| entry.key == key_of(name, TARGET)) else { continue };
            match self.read_link(&name, TARGET).await {
                Ok(stored) => secrets.extend(stored.secret.filter(|_| stored.link.name == self.name)),
                // It may belong to a history with another key file.
                Err(Error::Unreadable { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(secrets)
    }

    async fn read_link(&self, name: &Name, kind: &str) -> Result<Stored, Error> {
        let key = key_of(name, kind);
        let Some((object, tag)) = self.host.read_tagged(&key, size_max(FRAME_BYTES as u64)).await? else {
            let link = Link { name: name.clone(), labels: Labels::new() };
            return Ok(Stored { key, link, tag: None, secret: None });
        };
        let decode =
            |content: Vec<u8>| serde_json::from_slice(&content).or(Err(Flaw::Damaged("its JSON is invalid")));
        let link = open_small(&self.secrets, &key, &object).and_then(decode);
        match link.and_then(|link| Ok((link, secret_of(&self.secrets, &key, &object)?))) {
            Ok((link, secret)) => Ok(Stored { key, link, tag: Some(tag), secret }),
            Err(flaw) => Err(Error::Unreadable { key, flaw }),
        }
    }
}

fn key_of(name: &Name, kind: &str) -> String {
    format!("{ALIAS_FOLDER}/{}/{kind}", escape(name))
}
