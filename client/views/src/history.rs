//! The histories in global storage.

use cairn_client_protocol::api::steer::ShownSafetyPin;
use cairn_store::branch::BRANCH_LABEL;
use cairn_store::name::Name;
use cairn_store::segment::{Epoch, Version};
use cairn_store::steering::Labels;
use cairn_store::time::WallTime;
use serde::Serialize;

use crate::safety::SafetyPin;
use crate::text::{View, escaped, lines_of, table};
use crate::time;

#[derive(Serialize)]
pub struct StoredHistory<'a> {
    pub name: &'a Name,
    pub versions: Vec<StoredVersion>,
}

#[derive(Serialize)]
pub struct StoredVersion {
    version: Version,
    created: Option<String>,
    /// Whether it has a pin of any kind, as in a cluster.
    pinned: bool,
    /// Whether that is only a safety pin.
    pinned_by_agent: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    safety_pin: Option<SafetyPin>,
    /// `None` if they were not read.
    labels: Option<Labels>,
}

impl StoredVersion {
    pub fn new(
        version: Version,
        created: WallTime,
        has_user_pin: bool,
        safety_pin: Option<&ShownSafetyPin>,
        labels: Option<Labels>,
    ) -> Self {
        Self {
            version,
            created: time(created),
            pinned: has_user_pin || safety_pin.is_some(),
            pinned_by_agent: !has_user_pin && safety_pin.is_some(),
            safety_pin: safety_pin.map(SafetyPin::new),
            labels,
        }
    }

    fn row(&self) -> [String; 2] {
        let pin = (self.pinned && !self.pinned_by_agent).then(|| "pinned".to_owned());
        let labels = self.labels.as_ref().map_or_else(|| Some("?".into()), labels_text);
        let words = [self.created.clone(), pin, self.safety_pin.as_ref().map(SafetyPin::text), labels];
        [self.version.to_string(), Vec::from_iter(words.into_iter().flatten()).join("  ")]
    }
}

/// Returns `None` if there is no label but the one that only agents read.
fn labels_text(labels: &Labels) -> Option<String> {
    let shown = labels.iter().filter(|(key, _)| *key != BRANCH_LABEL);
    let shown = Vec::from_iter(shown.map(|(key, value)| escaped(&format!("{key}={value}"))));
    (!shown.is_empty()).then(|| format!("labels {}", shown.join(", ")))
}

impl View for StoredHistory<'_> {
    fn table(&self) -> String {
        table(["VERSION", "CREATED"], self.versions.iter().map(StoredVersion::row))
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
