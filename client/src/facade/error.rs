//! The error type of all operations.

use std::fmt;

use cairn_client_protocol::api::{Code, Outcome};
use cairn_client_protocol::fault::Fault;

/// The reason why an operation failed.
///
/// `Display` says what failed, and [`Error::hint`] what to do about it. Programs decide by [`Error::kind`].
#[derive(Clone, PartialEq, Eq)]
pub struct Error(Fault);

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A name, an endpoint or an option is invalid, or the destination of a load already exists.
    Invalid,
    /// The name or the version does not exist.
    NotFound,
    /// Another node owns the name or holds its lease, or the expected epoch or version is not the current one.
    Conflict,
    /// No node replied within the time-out, or the cluster has no quorum.
    Unavailable,
    /// No copy passes verification.
    Corrupt,
    /// Too few nodes could store a copy. Nothing was committed.
    Durability,
    /// This user has no access to the node's socket or spool.
    Denied,
    /// A local file could not be read or written.
    Io,
    /// An error that fits no other category.
    Internal,
}

impl Error {
    pub(super) fn wrap(fault: impl Into<Fault>) -> Self {
        Self(fault.into())
    }

    pub(super) fn invalid(message: String, hint: &str) -> Self {
        Self(Fault::invalid(message, hint))
    }

    /// Returns the category of the error.
    pub fn kind(&self) -> ErrorKind {
        let Fault::Request(error) = &self.0 else { return ErrorKind::Io };
        match error.code {
            Code::Internal => ErrorKind::Internal,
            Code::Invalid => ErrorKind::Invalid,
            Code::NotFound => ErrorKind::NotFound,
            Code::Conflict => ErrorKind::Conflict,
            Code::Unavailable => ErrorKind::Unavailable,
            Code::Corrupt => ErrorKind::Corrupt,
            Code::Durability => ErrorKind::Durability,
            Code::Denied => ErrorKind::Denied,
        }
    }

    /// Returns the suggested next step for a person, if there is one. It may name options of the `cairn` command.
    pub fn hint(&self) -> Option<&str> {
        self.0.hint()
    }

    /// Returns whether the same operation may succeed later. The client has already retried it until its time-out.
    pub fn is_retryable(&self) -> bool {
        // A denied socket is retried because it may be new. After the time-out, only an operator can help.
        self.0.retryable() && self.kind() != ErrorKind::Denied
    }

    /// Returns whether the operation may have changed the cluster despite the error, for example because its reply
    /// was lost.
    pub fn may_have_taken_effect(&self) -> bool {
        self.0.outcome() == Outcome::Unknown
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

/// Shows the hint too, because a `main` that returns an error prints this form.
impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Error")
            .field("kind", &self.kind())
            .field("message", &self.to_string())
            .field("hint", &self.hint())
            .field("may_have_taken_effect", &self.may_have_taken_effect())
            .finish()
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_client_protocol::api;

    #[test]
    fn denied_socket_is_not_retryable_after_the_timeout() {
        let timed_out = api::Error::unavailable("no reply");
        assert!(Error::wrap(timed_out.clone()).is_retryable());
        assert!(!Error::wrap(api::Error { code: Code::Denied, ..timed_out }).is_retryable());
    }
}
