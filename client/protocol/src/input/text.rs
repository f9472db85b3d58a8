//! The quotes, byte order marks and encodings that editors and shells add to a text.

const BOM: char = '\u{feff}';
const QUOTES: [(char, char); 5] = [('"', '"'), ('\'', '\''), ('`', '`'), ('“', '”'), ('‘', '’')];

/// Returns `text` without a byte order mark, and without the white space and one pair of quotes around it. Docker's
/// `--env-file`, for one, passes quotes on.
pub fn bare(text: &str) -> &str {
    let text = text.trim_start_matches(BOM).trim();
    let quoted = QUOTES.iter().find_map(|(open, close)| text.strip_prefix(*open)?.strip_suffix(*close));
    quoted.map_or(text, str::trim)
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, which PowerShell writes. Returns `None` for any other bytes.
pub fn decode(bytes: &[u8]) -> Option<String> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, []) = rest.as_chunks::<2>() else { return None };
        char::decode_utf16(pairs.iter().copied().map(unit)).collect::<Result<String, _>>().ok()
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        _ => Some(str::from_utf8(bytes).ok()?.trim_start_matches(BOM).to_owned()),
    }
}
