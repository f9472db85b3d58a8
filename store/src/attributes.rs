//! The attributes of a version that is a single file: its mode, owner and extended attributes.

use serde::{Deserialize, Serialize};

/// Maximum size of a version's attributes, in bytes. They are part of the replicated state.
pub const ATTRIBUTES_BYTES_MAX: usize = 8 << 10;

/// A file's attributes, as the client encoded them. The cluster stores them with the version and never reads them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Attributes(String);

/// The error for attributes that exceed [`ATTRIBUTES_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the file's attributes have {0} bytes, more than the limit of {ATTRIBUTES_BYTES_MAX}")]
pub struct TooLarge(usize);

impl Attributes {
    /// Returns the encoded attributes.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Attributes {
    type Error = TooLarge;

    fn try_from(text: String) -> Result<Self, TooLarge> {
        if text.len() > ATTRIBUTES_BYTES_MAX { Err(TooLarge(text.len())) } else { Ok(Self(text)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_beyond_the_limit_do_not_decode() {
        let decode = |bytes| serde_json::from_value::<Attributes>("a".repeat(bytes).into());
        assert_eq!(decode(ATTRIBUTES_BYTES_MAX).unwrap().as_str().len(), ATTRIBUTES_BYTES_MAX);
        assert!(decode(ATTRIBUTES_BYTES_MAX + 1).unwrap_err().to_string().contains("8193 bytes"));
    }
}
