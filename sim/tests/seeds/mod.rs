//! The number of seeds that a test plays.

/// Returns `CAIRN_TEST_SEEDS`, which `.ci/run` sets, or else 1.
pub(crate) fn count() -> u64 {
    std::env::var("CAIRN_TEST_SEEDS").map_or(1, |count| count.parse().unwrap())
}
