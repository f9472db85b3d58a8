//! The final report of a soak.

use std::time::Instant;

use comfy_table::{Table, presets};
use serde::Serialize;

use crate::args::Format;

/// Parameters, counters and violations of a soak.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// Kind of fault.
    pub(crate) soak: &'static str,
    /// Random seed.
    pub(crate) seed: u64,
    /// Duration in seconds.
    pub(crate) seconds: u64,
    /// Reason why the soak was skipped. `None` if it ran.
    pub(crate) skipped: Option<String>,
    /// Counters, in order of first use.
    pub(crate) counts: Vec<Count>,
    /// Violations that were found.
    pub(crate) wrong: Vec<String>,
    /// Path of the soak's directory. `None` if it was deleted.
    pub(crate) kept: Option<std::path::PathBuf>,
    #[serde(skip)]
    pub(crate) begun: Instant,
}

/// A counter in the report.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Count {
    /// Label.
    pub(crate) what: String,
    /// Value.
    pub(crate) count: u64,
}

impl Report {
    pub(crate) fn new(soak: &'static str, seed: u64) -> Self {
        let (counts, wrong) = (Vec::new(), Vec::new());
        Self { soak, seed, seconds: 0, skipped: None, counts, wrong, kept: None, begun: Instant::now() }
    }

    /// Adds `count` to the counter `what`. A new counter is appended.
    pub(crate) fn add(&mut self, what: &str, count: u64) {
        match self.counts.iter_mut().find(|known| known.what == what) {
            Some(known) => known.count += count,
            None => self.counts.push(Count { what: what.into(), count }),
        }
    }

    pub(crate) fn end(&mut self) {
        self.seconds = self.begun.elapsed().as_secs();
    }

    #[allow(clippy::print_stdout, reason = "the report is the program's output")]
    pub(crate) fn print(&self, format: Format) {
        if format == Format::Json {
            println!("{}", serde_json::to_string_pretty(self).unwrap_or_else(|error| error.to_string()));
            return;
        }
        if let Some(why) = &self.skipped {
            println!("soak {} was SKIPPED: {why}", self.soak);
            return;
        }
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        for Count { what, count } in &self.counts {
            table.add_row([what.clone(), count.to_string()]);
        }
        println!("soak {}, seed {}, {} s\n{table}", self.soak, self.seed, self.seconds);
        for wrong in &self.wrong {
            println!("VIOLATION: {wrong}");
        }
        if let Some(kept) = &self.kept {
            println!("the data directories are kept in {}", kept.display());
        }
        println!("{}", if self.wrong.is_empty() { "all checks passed" } else { "FAILED" });
    }
}

/// Prints a progress message to stderr.
#[allow(clippy::print_stderr, reason = "progress messages go to stderr")]
pub(crate) fn note(text: &str) {
    eprintln!("{text}");
}
