//! Reads the small files that people edit: the configuration, key files and profiles.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use cairn_client_protocol::input::text;

/// Maximum size of such a file, in bytes.
const FILE_BYTES_MAX: u64 = 256 << 10;

/// Reads the text of such a file.
///
/// # Errors
/// The file cannot be read, is too large, or is not a text.
pub fn read_text(file: &Path) -> io::Result<String> {
    let opened = File::open(file)?;
    let mut bytes = Vec::new();
    (&opened).take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        // A pipe or a device has no size.
        let size = Some(opened.metadata()?.len()).filter(|size| *size > FILE_BYTES_MAX);
        let size = size.map(|size| format!("{size} bytes, ")).unwrap_or_default();
        return Err(io::Error::other(format!("it has {size}more than the limit of {FILE_BYTES_MAX} bytes")));
    }
    text::decode(&bytes).ok_or_else(|| io::Error::other("it is not a text in UTF-8"))
}
