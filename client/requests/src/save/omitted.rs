//! The parts of a save that a cluster omits until its upgrade is finished.
//!
//! Such a save must still succeed, because applications keep working during an upgrade. It returns a warning instead.

use cairn_client_protocol::fault::Fault;
use cairn_store::level::Level;

use super::{SaveOptions, SaveOutcome};
use crate::connection::Client;

/// The level that each part of a save needs, and the result at a lower level.
pub(super) struct Omissions(Vec<(Level, &'static str)>);

impl Omissions {
    /// Lists the parts of a save. With `is_file`, the source has attributes of its own.
    pub(super) fn of<S>(options: &SaveOptions<S>, is_file: bool) -> Self {
        let has_labels = options.labels.values().any(|value| !value.is_empty());
        let has_attributes = is_file || options.attributes.is_some();
        let parts = [
            has_labels.then_some((Level::STEERING, "the labels were set on the name, but not on this version")),
            has_attributes
                .then_some((Level::ATTRIBUTES, "the file's mode, owner and other attributes were not saved")),
            options.base.is_some().then_some((Level::PATCHES, "the base was not used")),
        ];
        Self(parts.into_iter().flatten().collect())
    }

    /// Adds a warning to a committed save for each part that the cluster has omitted.
    pub(super) async fn report(
        self,
        client: &Client,
        saved: Result<SaveOutcome, Fault>,
    ) -> Result<SaveOutcome, Fault> {
        let mut outcome = saved?;
        let Some(highest) = self.0.iter().map(|(needed, _)| *needed).max() else { return Ok(outcome) };
        if let Some(level) = client.level_below(highest).await {
            let release = level.release();
            outcome.warnings.extend(self.0.into_iter().filter(|(needed, _)| level < *needed).map(|(_, result)| {
                format!("{result}, because the upgrade from {release} is not finished; see `cairn cluster upgrade`")
            }));
        }
        Ok(outcome)
    }
}
