//! Errors of the daemon's commands, and the exit codes.

use std::{fmt, io};

use cairn_client_protocol::api::{self, Outcome};
use cairn_client_protocol::fault::{Cause, Fault};
use cairn_node::config::ConfigError;

/// Any error without a more specific code.
pub(crate) const OTHER: u8 = 1;
/// Invalid command line.
pub(crate) const USAGE: u8 = 2;
/// No such name, version or node.
pub(crate) const NOT_FOUND: u8 = 3;
/// The request conflicts with the current state.
pub(crate) const CONFLICT: u8 = 4;
/// No node replied in time.
pub(crate) const UNAVAILABLE: u8 = 5;
/// Data failed verification.
pub(crate) const CORRUPT: u8 = 6;
/// Too few durable copies.
const DURABILITY: u8 = 7;
/// Permission denied.
pub(crate) const DENIED: u8 = 8;
/// Invalid configuration.
pub(crate) const CONFIG: u8 = 78;

/// Why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: u8,
    /// The failed operation and its cause.
    pub(crate) message: String,
    /// Suggested next step.
    pub(crate) hint: Option<String>,
    /// Whether the operation may have taken effect despite the error.
    pub(crate) outcome: Outcome,
    /// Kind of the error, if its cause is a local file, directory or port.
    pub(crate) local: Option<io::ErrorKind>,
}

impl Failure {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self { exit: OTHER, message: message.into(), hint: None, outcome: Outcome::None, local: None }
    }

    /// Creates an error about a local file, directory or port.
    pub(crate) fn local(kind: io::ErrorKind, message: impl Into<String>) -> Self {
        Self { local: Some(kind), ..Self::new(message) }
    }

    pub(crate) fn hint(self, hint: impl Into<String>) -> Self {
        Self { hint: Some(hint.into()), ..self }
    }

    pub(crate) fn exit(self, exit: u8) -> Self {
        Self { exit, ..self }
    }

    /// Returns the error code for JSON output.
    pub(crate) fn code(&self) -> &'static str {
        match self.exit {
            USAGE => "invalid",
            CONFLICT => "conflict",
            NOT_FOUND => "not_found",
            UNAVAILABLE => "unavailable",
            CORRUPT => "corrupt",
            DURABILITY => "durability",
            DENIED => "denied",
            CONFIG => "configuration",
            _ if self.local.is_some() => "io",
            _ => "internal",
        }
    }

    /// Returns a function that converts an IO error and prefixes its message with `doing`.
    pub(crate) fn io(doing: impl fmt::Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::from(io::Error::new(error.kind(), format!("{doing}: {error}")))
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::local(error.kind(), Cause(&error).to_string())
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(error.message).exit(CONFIG).hint(error.hint)
    }
}

impl From<api::Error> for Failure {
    fn from(error: api::Error) -> Self {
        Self {
            exit: error.code.exit(),
            message: error.message,
            hint: error.hint,
            outcome: error.outcome,
            local: None,
        }
    }
}

impl From<Fault> for Failure {
    fn from(fault: Fault) -> Self {
        Self {
            exit: fault.exit(),
            message: fault.to_string(),
            hint: fault.hint().map(str::to_owned),
            outcome: fault.outcome(),
            local: matches!(fault, Fault::File(_)).then_some(io::ErrorKind::Other),
        }
    }
}
