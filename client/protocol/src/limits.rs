//! The limits of a save. A client checks them before it reads the content, and the node checks them again.

use std::fmt::Display;

use cairn_store::segment::{KEEP_MAX, LABEL_BYTES_MAX, LABELS_MAX, REPLICAS_MAX, SIZE_MAX};

use super::api::{Code, Error, SaveRequest};

/// Maximum length of a file name, in bytes.
const FILE_NAME_MAX: usize = 255;
/// Number of characters by which an error names a label's key that is too long.
const SHOWN_CHARS_MAX: usize = 32;

/// Checks the options of a save.
///
/// # Errors
/// The first value that is out of bounds, with its limit.
pub fn check_save(request: &SaveRequest) -> Result<(), Error> {
    let SaveRequest { replicas, keep, labels, file, .. } = request;
    let wrong = if *replicas > REPLICAS_MAX {
        format!("--replicas must be at most {REPLICAS_MAX}, not {replicas}")
    } else if !(1..=KEEP_MAX).contains(keep) {
        format!("--keep must be between 1 and {KEEP_MAX}, not {keep}")
    } else if labels.len() > LABELS_MAX {
        format!("at most {LABELS_MAX} labels are allowed, not {}", labels.len())
    } else if let Some(key) = labels.keys().find(|key| !(1..=LABEL_BYTES_MAX).contains(&key.len())) {
        format!(
            "the label key \"{key:.SHOWN_CHARS_MAX$}\" has {} bytes, but must have 1 to {LABEL_BYTES_MAX}",
            key.len()
        )
    } else if let Some((key, value)) = labels.iter().find(|(_, value)| value.len() > LABEL_BYTES_MAX) {
        format!("the value of the label {key} has {} bytes, but can have at most {LABEL_BYTES_MAX}", value.len())
    } else if file.len() > FILE_NAME_MAX {
        // Bounded because the name stays in memory while the save is queued.
        format!("the name of the spool file is longer than {FILE_NAME_MAX} bytes")
    } else {
        return Ok(());
    };
    Err(Error::new(Code::Invalid, wrong).hint("see `cairn save --help`"))
}

/// Checks that `content`, which has `size` bytes, fits into a version.
///
/// # Errors
/// The size exceeds [`SIZE_MAX`].
pub fn check_size(content: impl Display, size: u64) -> Result<(), Error> {
    if size <= SIZE_MAX {
        return Ok(());
    }
    let message = format!(
        "{content} has {size} bytes, but a version can have at most {SIZE_MAX} bytes ({} TiB)",
        SIZE_MAX >> 40
    );
    Err(Error::new(Code::Invalid, message).hint("save it in parts, under several names"))
}
