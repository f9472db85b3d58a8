//! The error type of all requests.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The category of an error. It determines the exit code of the CLI.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Code {
    /// An error that fits no other category.
    Internal,
    /// The request is invalid.
    Invalid,
    /// The name, version or node does not exist.
    NotFound,
    /// The request conflicts with the current state: the name is taken, the node is not the owner, the epoch is
    /// stale, the version differs, or a storage-only node was asked to own or load a segment.
    Conflict,
    /// There is no leader or no quorum, the request timed out, or the node is overloaded.
    Unavailable,
    /// No copy passes verification.
    Corrupt,
    /// There were too few durable copies. Nothing was committed.
    Durability,
    /// Access was denied.
    Denied,
}

impl Code {
    /// Returns the exit code of the CLI for this category. `docs/cli.md` lists all exit codes.
    pub fn exit(self) -> u8 {
        match self {
            Self::Internal => 1,
            Self::Invalid => 2,
            Self::NotFound => 3,
            Self::Conflict => 4,
            Self::Unavailable => 5,
            Self::Corrupt => 6,
            Self::Durability => 7,
            Self::Denied => 8,
        }
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Internal => "internal",
            Self::Invalid => "invalid",
            Self::NotFound => "not_found",
            Self::Conflict => "conflict",
            Self::Unavailable => "unavailable",
            Self::Corrupt => "corrupt",
            Self::Durability => "durability",
            Self::Denied => "denied",
        })
    }
}

/// Whether a failed request may still have taken effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// The request had no effect.
    #[default]
    None,
    /// The request may have taken effect.
    Unknown,
}

/// The reason why a request failed, with advice for the caller.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    /// The category of the error.
    pub code: Code,
    /// Human-readable description of the failure and its cause.
    pub message: String,
    /// Suggested next step, if there is one.
    pub hint: Option<String>,
    /// Whether the same request may succeed later.
    pub retryable: bool,
    /// Whether the request may have taken effect.
    pub outcome: Outcome,
}

impl Error {
    /// Creates a non-retryable error for a request that had no effect.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), hint: None, retryable: false, outcome: Outcome::None }
    }

    /// Creates a retryable error with [`Code::Unavailable`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self { retryable: true, ..Self::new(Code::Unavailable, message) }
    }

    /// Sets the suggested next step.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Marks the outcome as unknown: the request may have taken effect.
    #[must_use]
    pub fn unknown(self) -> Self {
        Self { outcome: Outcome::Unknown, ..self }
    }
}
