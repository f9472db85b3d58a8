//! The histories in global storage.

use cairn_client_protocol::api::steer::ShownSafetyPin;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::time::WallTime;
use serde::Serialize;

use crate::safety::SafetyPin;
use crate::text::{View, lines_of, table};
use crate::time;

#[derive(Serialize)]
pub struct StoredHistory<'a> {
    name: &'a Name,
    versions: Vec<StoredVersion>,
}

#[derive(Serialize)]
struct StoredVersion {
    version: Version,
    created: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    safety_pin: Option<SafetyPin>,
}

impl<'a> StoredHistory<'a> {
    pub fn new(name: &'a Name, versions: impl Iterator<Item = (Version, WallTime)>) -> Self {
        Self {
            name,
            versions: versions
                .map(|(version, at)| StoredVersion { version, created: time(at), safety_pin: None })
                .collect(),
        }
    }

    /// Adds the safety pin of a version.
    pub fn pin(&mut self, version: Version, pin: &ShownSafetyPin) {
        if let Some(stored) = self.versions.iter_mut().find(|stored| stored.version == version) {
            stored.safety_pin = Some(SafetyPin::new(pin));
        }
    }
}

impl View for StoredHistory<'_> {
    fn table(&self) -> String {
        let row = |it: &StoredVersion| {
            let pin = it.safety_pin.as_ref().map(|pin| format!("  {}", pin.text())).unwrap_or_default();
            [it.version.to_string(), it.created.clone().unwrap_or_default() + &pin]
        };
        table(["VERSION", "CREATED"], self.versions.iter().map(row))
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.versions)
    }
}

#[derive(Serialize)]
pub struct VerifiedHistories {
    pub histories: Vec<VerifiedHistory>,
}

#[derive(Serialize)]
pub struct VerifiedHistory {
    pub name: Name,
    pub objects: usize,
    pub keys: Vec<String>,
    pub problems: Vec<String>,
    pub lost: Vec<Version>,
}

impl VerifiedHistory {
    pub fn is_intact(&self) -> bool {
        self.problems.is_empty() && self.lost.is_empty()
    }

    fn row(&self) -> [String; 4] {
        let result = match self.lost.first().zip(self.lost.last()) {
            Some((first, last)) => format!("{} lost, from version {first} to {last}", self.lost.len()),
            None if self.is_intact() => "intact".into(),
            None => "has unreadable objects".into(),
        };
        let keys = if self.keys.is_empty() { "-".into() } else { self.keys.join(",") };
        [self.name.to_string(), self.objects.to_string(), keys, result]
    }
}

impl View for VerifiedHistories {
    fn table(&self) -> String {
        let summary = table(["NAME", "OBJECTS", "KEYS", "RESULT"], self.histories.iter().map(VerifiedHistory::row));
        self.histories
            .iter()
            .flat_map(|history| &history.problems)
            .fold(summary, |text, problem| text + "\n" + problem)
    }

    fn lines(&self) -> serde_json::Result<Vec<String>> {
        lines_of(&self.histories)
    }
}

#[derive(Serialize)]
pub struct Adopted<'a> {
    pub name: &'a Name,
    pub head: Version,
    pub epoch: Epoch,
}

impl View for Adopted<'_> {
    fn table(&self) -> String {
        format!("this cluster continues the history of {} at version {}", self.name, self.head)
    }
}
