//! Printing: data goes to stdout, everything else to stderr.

use std::io::{self, Write};
use std::sync::OnceLock;

use cairn_client_views as views;
use cairn_node::cluster::identity::Identity;
use cairn_node::config::Config;
use clap::ValueEnum;
use comfy_table::{Table, presets};
use serde::Serialize;
use serde_json::json;

use crate::failure::{Failure, UNAVAILABLE};
use crate::logs::StderrWriter;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    Table,
    Json,
    Jsonl,
}

/// Prints `text` and a newline to stdout.
pub(crate) fn line(text: &str) {
    self::text(&format!("{text}\n"));
}

/// Prints `text` to stdout.
pub(crate) fn text(text: &str) {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(views::printable(text).as_bytes()).and_then(|()| stdout.flush()) {
        // A broken pipe is not an error: the reader has all it needs.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => drop(LOST.set(Failure::from(error).message)),
        _ => {}
    }
}

/// The first error in writing to stdout.
static LOST: OnceLock<String> = OnceLock::new();

/// Fails if any write to stdout has failed.
pub(crate) fn check() -> Result<(), Failure> {
    LOST.get().map_or(Ok(()), |why| Err(Failure::local(io::ErrorKind::Other, format!("cannot print: {why}"))))
}

/// Prints a line to stderr.
pub(crate) fn note(text: &str) {
    // If stderr fails, there is nowhere to report that.
    let _ = views::Printable(StderrWriter).write_all(format!("{text}\n").as_bytes());
}

/// Prints warnings in table format only. In the JSON formats, stderr carries only errors, one object each.
pub(crate) fn warn(warnings: &[String], format: Format) {
    if format == Format::Table {
        warnings.iter().for_each(|warning| note(&format!("warning: {warning}")));
    }
}

/// Prints the result of `init` or `join`, and the next step.
pub(crate) fn made(
    config: &Config,
    identity: &Identity,
    former: Option<&impl Serialize>,
    what: &str,
    format: Format,
) {
    let (dir, file) = (config.dir.display(), config.file.display());
    if format == Format::Table {
        return line(&format!("{what}\nstart it: cairnd start --config {file}"));
    }
    let Identity { cluster, node, .. } = identity;
    let made = json!({
        "node": config.name, "id": node, "cluster": cluster, "dir": dir.to_string(), "warnings": config.warnings,
        "former": former,
    });
    line(&json!(views::Document::new(&made)).to_string());
}

/// Prints an error and its hint to stderr.
pub(crate) fn error(failure: &Failure, format: Format) {
    if format != Format::Table {
        let Failure { message, hint, outcome, .. } = failure;
        let (code, retryable) = (failure.code(), failure.exit == UNAVAILABLE);
        let error =
            json!({"code": code, "message": message, "hint": hint, "retryable": retryable, "outcome": outcome});
        return note(&json!({ "error": error }).to_string());
    }
    note(&format!("error: {}", failure.message));
    if let Some(hint) = &failure.hint {
        note(&format!("hint: {hint}"));
    }
}

/// Formats a table with a header and no borders.
pub(crate) fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for row in rows {
        table.add_row(row);
    }
    // Remove the cell padding at both ends of each line.
    let trimmed = |line: String| line.strip_prefix(' ').unwrap_or(&line).trim_end().to_owned();
    table.lines().map(trimmed).collect::<Vec<_>>().join("\n")
}
