//! The limits of sizes and rates on the command line.

use cairn_client_protocol::input::size;
use cairn_store::segment::SIZE_MAX;

/// Lowest link rate, in bytes per second. On a slower link, heartbeats would not arrive in time.
const RATE_MIN: u64 = 1 << 20;

/// Parses the size of a version.
pub(super) fn size_of(text: &str) -> Result<u64, String> {
    at_least(1, size::parse(text)?)
}

/// Parses the rate of a link.
pub(super) fn rate_of(text: &str) -> Result<u64, String> {
    at_least(RATE_MIN, size::rate(text)?)
}

/// Parses the rate of repairs.
pub(super) fn repair_rate_of(text: &str) -> Result<u64, String> {
    at_least(1, size::rate(text)?)
}

fn at_least(least: u64, bytes: u64) -> Result<u64, String> {
    if (least..=SIZE_MAX).contains(&bytes) { Ok(bytes) } else { Err(format!("expected {least} to {SIZE_MAX} bytes")) }
}
