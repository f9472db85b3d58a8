//! The simulator, and the number of seeds that a test plays.

use std::process::Command;

/// Returns a command for `cairn-sim`, which is beside the directory of the test's own executable.
pub(crate) fn simulator() -> Command {
    // `CARGO_BIN_EXE_cairn-sim` is no valid name in a shell, so it does not pass .cargo/rustc-wrapper.
    Command::new(std::env::current_exe().unwrap().with_file_name("../cairn-sim"))
}

/// Returns `CAIRN_TEST_SEEDS`, which `.ci/long scenarios` sets, or else 1.
pub(crate) fn seeds() -> u64 {
    std::env::var("CAIRN_TEST_SEEDS").map_or(1, |count| count.parse().unwrap())
}
