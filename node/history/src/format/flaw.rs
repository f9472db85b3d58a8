//! The reasons to reject an object.

use super::secrets::SecretId;

/// The reason why an object is unusable. Its text follows the object's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// The store does not have all of it.
    #[error("is missing or truncated")]
    Missing,
    /// Its bytes are invalid.
    #[error("is damaged: {0}")]
    Damaged(&'static str),
    /// It is a head that has been put back to an earlier content.
    #[error("is stale: it names writer {head}, but there are objects of writer {listed}")]
    Stale {
        /// The writer that the head names.
        head: u32,
        /// The last writer that has an object.
        listed: u32,
    },
    /// The key file lacks its secret.
    #[error("needs the encryption key {0}")]
    Locked(SecretId),
    /// Anyone with access to the store could have written it.
    #[error("is not encrypted, although an encryption key was given")]
    Unencrypted,
    /// It has an unknown format.
    #[error("has format {0}, which needs a newer release")]
    Newer(u16),
}
