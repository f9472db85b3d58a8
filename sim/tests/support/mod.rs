//! The simulator, and the number of seeds that a test plays.

use std::process::Command;

/// Returns a command for `cairn-sim`, which is in a directory above the test's own executable.
pub(crate) fn simulator() -> Command {
    // `CARGO_BIN_EXE_cairn-sim` is no valid name in a shell, so it does not pass .cargo/rustc-wrapper.
    let own = std::env::current_exe().unwrap();
    Command::new(own.ancestors().map(|folder| folder.join("cairn-sim")).find(|path| path.is_file()).unwrap())
}

/// Returns `CAIRN_TEST_SEEDS`, which `.ci/long scenarios` sets, or else 1.
pub(crate) fn seeds() -> u64 {
    std::env::var("CAIRN_TEST_SEEDS").map_or(1, |count| count.parse().unwrap())
}
