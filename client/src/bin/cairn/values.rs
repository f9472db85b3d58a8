//! Parsers of values that several commands accept.

use std::time::Duration;

use cairn_store::lease::{LEASE_MAX, LEASE_MIN};
use cairn_store::segment::{Epoch, Version};

pub(crate) fn version(text: &str) -> Result<Version, std::num::ParseIntError> {
    text.parse().map(Version)
}

pub(crate) fn epoch(text: &str) -> Result<Epoch, std::num::ParseIntError> {
    text.parse().map(Epoch)
}

/// Parses a lease duration.
pub(crate) fn lease(text: &str) -> Result<Duration, String> {
    let span = humantime::parse_duration(text).map_err(|e| e.to_string())?;
    if (LEASE_MIN..=LEASE_MAX).contains(&span) {
        return Ok(span);
    }
    let [least, most] = [LEASE_MIN, LEASE_MAX].map(humantime::format_duration);
    Err(format!("the lease duration must be between {least} and {most}"))
}
