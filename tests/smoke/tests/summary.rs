//! Ends a run of `cargo test` with the list of what it has skipped.

fn main() -> std::io::Result<()> {
    // Other tools parse the reply to `--list`.
    if !std::env::args().any(|word| word == "--list") {
        let reports = cairn_skip::take_reports()?;
        println!("\n{}", if reports.is_empty() { "No test reported a skip." } else { reports.trim_end() });
        println!("Not run: the further checks of .ci/run and .ci/long. See docs/testing.md.");
    }
    Ok(())
}
