//! The forms in which a result is printed: a JSON document, lines of JSON, or a table.

use comfy_table::{Table, presets};
use serde::Serialize;

use super::printable::is_control;

/// The version of all JSON documents. It rises only if a key is removed or changes its meaning.
pub const SCHEMA_VERSION: u32 = 1;

/// A whole JSON document: the keys of a result, and the version of their meaning.
#[derive(Debug, Serialize)]
pub struct Document<'a, T: ?Sized> {
    #[serde(flatten)]
    result: &'a T,
    schema_version: u32,
}

impl<'a, T: ?Sized> Document<'a, T> {
    /// Wraps a result, which must serialise as an object.
    pub fn new(result: &'a T) -> Self {
        Self { result, schema_version: SCHEMA_VERSION }
    }
}

/// The printable result of a command.
pub trait View: Serialize {
    /// Renders the result for `-o table`.
    fn table(&self) -> String;

    /// Works like [`View::table`] for a user without a cluster, who has no use for nodes and epochs.
    fn standalone_table(&self) -> String {
        self.table()
    }

    /// Renders the result for `-o jsonl`: one line per item of a list, otherwise a single line.
    fn lines(&self) -> serde_json::Result<Vec<String>> {
        Ok(vec![serde_json::to_string(&Document::new(self))?])
    }
}

/// Serialises each item of `list` as one line of JSON.
pub(super) fn lines_of<T: Serialize>(list: &[T]) -> serde_json::Result<Vec<String>> {
    list.iter().map(serde_json::to_string).collect()
}

/// Renders a table with a header and no borders.
pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header);
    for row in rows {
        table.add_row(row);
    }
    trimmed(&table)
}

/// Renders one key and its value per row.
pub(super) fn facts(rows: impl IntoIterator<Item = (&'static str, String)>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    for (key, value) in rows {
        table.add_row([key.to_owned(), value]);
    }
    trimmed(&table)
}

/// Escapes the control characters in a text that another user may have chosen, such as a label or a file name. They
/// could forge a line, or affect a terminal.
pub fn escaped(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) { shown.extend(character.escape_default()) } else { shown.push(character) }
    }
    shown
}

/// Works like [`escaped`], but keeps the line breaks.
pub fn escaped_lines(text: &str) -> String {
    text.split('\n').map(escaped).collect::<Vec<_>>().join("\n")
}

/// Breaks `text` at spaces into lines of at most `width` characters. A longer word stays whole.
pub(super) fn wrapped(text: &str, width: usize) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ') {
        match lines.last_mut() {
            Some(line) if line.chars().count() + word.chars().count() < width => line.extend([" ", word]),
            _ => lines.push(word.into()),
        }
    }
    lines.join("\n")
}

/// Renders `table` without the padding at both ends of each line.
fn trimmed(table: &Table) -> String {
    let lines: Vec<String> =
        table.lines().map(|line| line.strip_prefix(' ').unwrap_or(&line).trim_end().into()).collect();
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_control_characters_are_escaped() {
        assert_eq!(escaped("größe=\"1\"\n\x1b[2J"), r#"größe="1"\n\u{1b}[2J"#);
        assert_eq!(escaped_lines("a\r\n\u{9b}\u{202e}"), "a\\r\n\\u{9b}\\u{202e}");
    }
}
