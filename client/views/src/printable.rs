//! The last filter before a terminal. File names, labels, arguments and the replies of nodes can all contain escape codes.

use std::io::{self, Write};

/// Returns whether a character can control a terminal, or reorder the text around it.
pub(super) fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes all control characters but line feeds and tabs. It uses the notation of JSON, so a document keeps its value.
pub fn printable(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_control(character) && !matches!(character, '\n' | '\t') {
            shown.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            shown.push(character);
        }
    }
    shown
}

/// A writer that applies [`printable`] to each write, and replaces the bytes that are not UTF-8.
#[derive(Debug)]
pub struct Printable<W>(pub W);

impl<W: Write> Write for Printable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write_all(printable(&String::from_utf8_lossy(bytes)).as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_loses_its_control_characters_and_keeps_its_value() {
        let text = "größe\x1b[2J\\\u{9b}\x7f\u{202e}\r\n";
        let shown = printable(&serde_json::to_string(text).unwrap());
        assert!(!shown.contains(is_control), "{shown:?}");
        assert_eq!(serde_json::from_str::<String>(&shown).unwrap(), text);
    }
}
