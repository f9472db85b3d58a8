//! Ends a run of `cargo test` with the list of what it has skipped.

#[expect(clippy::print_stdout, reason = "the list is the result")]
fn main() -> std::io::Result<()> {
    // Other tools parse the reply to `--list`.
    if !std::env::args().any(|word| word == "--list") {
        let reports = cairn_skip::take_reports()?;
        println!("\n{}", if reports.is_empty() { "No test reported a skip." } else { reports.trim_end() });
        println!("Not run: the further checks of .ci/run and .ci/long. See docs/testing.md.");
    }
    Ok(())
}
