//! Errors of operations that involve both a request and local files.

use std::path::Path;
use std::{fmt, io};

use crate::api::{Code, Error, Outcome};

/// The hint for a full disk.
const FREE_DISK_SPACE: &str = "free some disk space, then try again";

/// The reason why a save or a load failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The request failed on a node or in transit.
    #[error(transparent)]
    Request(#[from] Error),
    /// A local file could not be read or written.
    #[error(transparent)]
    File(#[from] FileFault),
}

/// A failure to read or write a local file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct FileFault {
    /// Description of the failed operation, its path and the cause.
    pub message: String,
    /// Suggested next step, if there is one.
    pub hint: Option<String>,
    /// Whether the operation may still have changed the cluster.
    pub outcome: Outcome,
}

impl FileFault {
    /// Creates the error for a failed operation on `path`. `doing` is a verb such as "read" or "write to".
    pub fn new(doing: &str, path: &Path, error: &io::Error) -> Self {
        let hint = match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Some(FREE_DISK_SPACE),
            io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Some("check the path"),
            io::ErrorKind::PermissionDenied => {
                Some("check that this user has access to the path and to its directory")
            }
            _ => None,
        };
        let hint = hint.map(str::to_owned);
        let message = format!("cannot {doing} {}: {}", path.display(), Cause(error));
        Self { message, hint, outcome: Outcome::None }
    }

    /// Creates an error with a custom message.
    pub fn other(message: impl Into<String>) -> Self {
        Self { message: message.into(), hint: None, outcome: Outcome::None }
    }

    /// Sets the suggested next step.
    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    /// Returns whether the cause is a full disk.
    pub fn is_disk_full(&self) -> bool {
        self.hint.as_deref() == Some(FREE_DISK_SPACE)
    }

    /// Returns the message and the hint as one line.
    pub fn with_hint(&self) -> String {
        self.hint.as_ref().map_or_else(|| self.message.clone(), |hint| format!("{}; {hint}", self.message))
    }
}

/// Displays an IO error without the operating system's error number.
pub struct Cause<'a>(pub &'a io::Error);

impl fmt::Display for Cause<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0.to_string();
        f.write_str(text.split(" (os error").next().unwrap_or(&text))
    }
}

impl Fault {
    /// Creates the error for an invalid request that was rejected before it had any effect.
    pub fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Request(Error::new(Code::Invalid, message).hint(hint))
    }

    /// Returns the error code as it appears in the CLI's JSON output.
    pub fn code(&self) -> String {
        match self {
            Self::Request(error) => error.code.to_string(),
            Self::File(_) => "io".into(),
        }
    }

    /// Returns the exit code of the CLI.
    pub fn exit(&self) -> u8 {
        match self {
            Self::Request(error) => error.code.exit(),
            Self::File(_) => 1,
        }
    }

    /// Returns the suggested next step, if there is one.
    pub fn hint(&self) -> Option<&str> {
        match self {
            Self::Request(error) => error.hint.as_deref(),
            Self::File(fault) => fault.hint.as_deref(),
        }
    }

    /// Returns whether the same request may succeed later.
    pub fn retryable(&self) -> bool {
        matches!(self, Self::Request(error) if error.retryable)
    }

    /// Returns whether the operation may have taken effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Request(error) => error.outcome,
            Self::File(fault) => fault.outcome,
        }
    }

    /// Appends a note to the hint.
    #[must_use]
    pub fn and(self, more: &str) -> Self {
        let hint = self.hint().map_or_else(|| more.to_owned(), |hint| format!("{hint}; {more}"));
        match self {
            Self::Request(error) => Self::Request(error.hint(hint)),
            Self::File(fault) => Self::File(fault.hint(hint)),
        }
    }

    /// Marks the outcome as unknown: the operation may have taken effect, in whole or in part.
    #[must_use]
    pub fn unknown(self) -> Self {
        match self {
            Self::Request(error) => Self::Request(error.unknown()),
            Self::File(fault) => Self::File(FileFault { outcome: Outcome::Unknown, ..fault }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_its_exit_code() {
        let cases = [
            (Code::Internal, "internal", 1),
            (Code::Invalid, "invalid", 2),
            (Code::NotFound, "not_found", 3),
            (Code::Conflict, "conflict", 4),
            (Code::Unavailable, "unavailable", 5),
            (Code::Corrupt, "corrupt", 6),
            (Code::Durability, "durability", 7),
            (Code::Denied, "denied", 8),
        ];
        for (code, text, exit) in cases {
            let fault = Fault::from(Error::new(code, "why"));
            assert_eq!((fault.code().as_str(), fault.exit()), (text, exit));
        }
    }

    #[test]
    fn a_file_fault_names_the_path_and_the_cause() {
        let error = io::Error::from_raw_os_error(2);
        let fault = Fault::from(FileFault::new("read", Path::new("/no/such"), &error));
        assert_eq!(fault.to_string(), "cannot read /no/such: No such file or directory");
        assert_eq!((fault.code().as_str(), fault.exit(), fault.retryable()), ("io", 1, false));
        assert_eq!(fault.hint(), Some("check the path"));
    }
}
