//! The content of `cluster.secret_file`, which may be a text or random bytes.

use super::text::{bare, decode};

/// Minimum size of the file, in bytes.
pub const FILE_BYTES_MIN: usize = 32;
/// Minimum number of bytes other than white space and zeros. It is lower, because random bytes include some of those.
const SIGNIFICANT_BYTES_MIN: usize = 24;

/// Returns the bytes from which a new cluster derives its keys. They must stay those of 0.2.0.
pub fn material(file: &[u8]) -> &[u8] {
    // Tools and editors differ in whether they end a text with a newline.
    file.trim_ascii_end()
}

/// Returns the [`material`], and then the texts from which an editor or a terminal may have made it.
pub fn spellings(file: &[u8]) -> Vec<Vec<u8>> {
    let mut spellings = vec![material(file).to_vec()];
    if let Some(text) = decode(file) {
        let lines: Vec<&str> = bare(&text).lines().map(str::trim).collect();
        spellings.extend([lines.join("\n"), lines.concat()].map(String::into_bytes));
    }
    spellings.dedup();
    spellings
}

/// Returns whether the material includes quotes, a byte order mark, leading blanks or carriage returns.
pub fn is_decorated(file: &[u8]) -> bool {
    decode(file).is_some_and(|text| bare(&text).replace('\r', "").as_bytes() != material(file))
}

/// Checks that the secret is not blank, or a short word with padding.
///
/// # Errors
/// The end of a sentence about the file.
pub fn check_strength(file: &[u8]) -> Result<(), String> {
    let count = significant_bytes(file, false);
    if count < SIGNIFICANT_BYTES_MIN {
        return Err(format!("has {count} bytes besides white space and zeros, but needs {SIGNIFICANT_BYTES_MIN}"));
    }
    Ok(())
}

/// Returns whether the secret is too weak even if its zeros count.
pub fn is_blank(file: &[u8]) -> bool {
    significant_bytes(file, true) < SIGNIFICANT_BYTES_MIN
}

fn significant_bytes(file: &[u8], counts_zeros: bool) -> usize {
    match decode(file) {
        Some(text) => {
            bare(&text).split(|c: char| c.is_whitespace() || (c == '\0' && !counts_zeros)).map(str::len).sum()
        }
        None => file.iter().filter(|byte| !byte.is_ascii_whitespace() && (**byte != 0 || counts_zeros)).count(),
    }
}
