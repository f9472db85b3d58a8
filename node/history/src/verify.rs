//! Checks a whole history: each object, the path of each kept version, and the bytes of the newest.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::segment::Version;
use futures::{StreamExt, stream};

use crate::download::{CONCURRENT_OBJECTS, Download, READ_AHEAD_BYTES};
use crate::error::Error;
use crate::format::flaw::Flaw;
use crate::format::secrets::SecretId;
use crate::format::step::Step;
use crate::history::History;
use crate::plan::{self, Choice, Routes};
use crate::restore::Restore;
use crate::rules::{RULES, StoredRules};

/// The result of [`verify`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verified {
    /// Number of intact objects.
    pub objects: usize,
    /// The secrets that they need.
    pub secrets: BTreeSet<SecretId>,
    /// The unusable objects, by key.
    pub flaws: BTreeMap<String, Flaw>,
    /// The kept versions that cannot be restored.
    pub lost: BTreeSet<Version>,
    /// Whether the credentials do not reach the aliases, so that `secrets` may lack theirs.
    pub are_aliases_denied: bool,
}

/// Reads every object of a history. It writes nothing, and the writer may continue meanwhile.
pub async fn verify(history: &History) -> Result<Verified, Error> {
    let (found, listing) = history.survey().await?.ok_or(Error::NoVersion)?;
    let mut verified = Verified::default();
    verified.read_objects(history, plan::live(&found.head, &listing)).await?;
    verified.check_paths(history).await?;
    match history.read_rules().await? {
        Some(StoredRules { content: Err(flaw), .. }) => verified.flaws.extend([(history.key(RULES), flaw)]),
        stored => verified.secrets.extend(stored.and_then(|stored| stored.secret)),
    }
    match history.alias_secrets().await {
        Err(Error::Unreadable { key, flaw }) => verified.flaws.extend([(key, flaw)]),
        // Credentials may be limited to one history, and only Kubernetes volumes have aliases.
        Err(Error::Denied(_)) => verified.are_aliases_denied = true,
        secrets => verified.secrets.extend(secrets?),
    }
    match rebuild_newest(history).await {
        Err(Error::Broken { version, .. }) => verified.lost.extend([version]),
        rebuilt => rebuilt?,
    }
    Ok(verified)
}

impl Verified {
    async fn read_objects(&mut self, history: &History, steps: Vec<Step>) -> Result<(), Error> {
        let read = |step| async move {
            let (preface, mut data) = Download::open(history, step, READ_AHEAD_BYTES / 4).await?;
            data.skip(preface.patch.data_bytes()).await.map(|()| data.secret)
        };
        let mut results = stream::iter(steps).map(read).buffer_unordered(CONCURRENT_OBJECTS);
        while let Some(result) = results.next().await {
            match result {
                Err(Error::Unreadable { key, flaw }) => self.flaws.extend([(key, flaw)]),
                secret => {
                    self.secrets.extend(secret?);
                    self.objects += 1;
                }
            }
        }
        Ok(())
    }

    /// Lists again, because an object that a sweep has deleted meanwhile is no fault.
    async fn check_paths(&mut self, history: &History) -> Result<(), Error> {
        let (found, listing) = history.survey().await?.ok_or_else(|| history.lost_head())?;
        let head = found.head;
        // These objects are either missing, or newer than the listing.
        self.read_objects(history, head.path.iter().filter(|step| !listing.contains_key(step)).copied().collect())
            .await?;
        let steps = [plan::live(&head, &listing), head.path.clone()].concat();
        let (flawed, intact): (Vec<Step>, _) =
            steps.iter().partition(|step| self.flaws.contains_key(&history.key(step)));
        self.flaws = flawed.iter().filter_map(|step| self.flaws.remove_entry(&history.key(step))).collect();
        let routes = Routes::new(&intact);
        self.lost = plan::kept(&head, &listing, &routes);
        self.lost.retain(|version| routes.last_step(*version).is_none());
        Ok(())
    }
}

async fn rebuild_newest(history: &History) -> Result<(), Error> {
    let mut restore = Restore::open(history, Choice::Newest).await?;
    while restore.next_block().await?.is_some() {}
    Ok(())
}
