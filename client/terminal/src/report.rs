//! Errors as the command line reports them.

use std::fmt::Display;
use std::io;

use cairn_client_protocol::api::{self, Code, Outcome};
use cairn_client_protocol::fault::{Cause, Fault};
use cairn_store::name::InvalidName;
use clap::error::ErrorKind;
use serde::Serialize;

/// An error with its message, hint and exit code.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The stable name of the kind of error.
    pub code: String,
    /// A description of the failure.
    pub message: String,
    /// Advice for the user.
    pub hint: Option<String>,
    /// Whether the same command may succeed later.
    pub retryable: bool,
    /// Whether the command may have taken effect.
    pub outcome: Outcome,
    /// The exit code.
    #[serde(skip)]
    pub exit: u8,
}

/// Hint for a command that was interrupted before the reply arrived.
const INTERRUPTED: &str = "run `cairn show NAME` or `cairn node ls` to check whether the request took effect";

impl Report {
    /// Returns an error for an invalid request.
    pub fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Self {
        api::Error::new(Code::Invalid, message).hint(hint).into()
    }

    /// Returns the error for a prefix that no valid name can start with.
    pub fn no_such_prefix(prefix: &str, error: &InvalidName) -> Self {
        Self::invalid(format!("invalid prefix {prefix:?}: {error}"), "pass the beginning of a name, such as db/")
    }

    /// Returns an error that fits no other code.
    pub fn internal(message: impl Into<String>) -> Self {
        api::Error::new(Code::Internal, message).into()
    }

    /// Returns a function that reports a local IO error, with `what` as its context.
    pub fn io(what: impl Display) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::internal(format!("{what}: {}", Cause(&error)))
    }

    /// Returns the error for a signal that arrived before the reply. The outcome of the request is unknown.
    pub fn interrupted(exit: u8) -> Self {
        Self {
            exit,
            code: "interrupted".into(),
            ..api::Error::new(Code::Internal, "interrupted").hint(INTERRUPTED).unknown().into()
        }
    }

    /// Marks an interrupted command as having had no effect.
    pub fn without_effect(self) -> Self {
        Self { hint: None, outcome: Outcome::None, ..self }
    }

    /// Returns whether waiting can be enough for the same command to succeed. Denied access is retryable, because a
    /// new socket gets its permissions a moment later, but it needs an operator once it has outlasted the time-out.
    pub(crate) fn is_transient(&self) -> bool {
        self.retryable && self.exit == Code::Unavailable.exit()
    }

    /// Converts a usage error from clap.
    pub fn usage(error: &clap::Error) -> Self {
        if error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand {
            return Self::invalid("a subcommand is missing", "see --help");
        }
        let text = error.render().to_string();
        let mut parts = text.split("\n\n").map(|part| part.split_whitespace().collect::<Vec<_>>().join(" "));
        let message = parts.next().unwrap_or_default();
        let message = message.strip_prefix("error: ").unwrap_or(&message);
        // Drop clap's list of subcommands, which includes the hidden ones.
        let message = message.split(" [subcommands:").next().unwrap_or(message);
        let hint = parts.find(|part| part.starts_with("tip:")).map(|tip| tip.replacen("tip: ", "", 1));
        Self::invalid(message, hint.unwrap_or_else(|| "see `cairn --help`".into()))
    }
}

impl From<Fault> for Report {
    fn from(fault: Fault) -> Self {
        Self {
            code: fault.code(),
            message: fault.to_string(),
            hint: Some(fault.hint().unwrap_or_else(|| hint_of(fault.exit())).to_owned()),
            retryable: fault.retryable(),
            outcome: fault.outcome(),
            exit: fault.exit(),
        }
    }
}

/// Returns the default hint for an exit code.
fn hint_of(exit: u8) -> &'static str {
    match exit {
        2 => "see `cairn --help`",
        3 => "see `cairn ls`, and `cairn node ls`",
        4 => "see `cairn show NAME`",
        5 => "see `cairn cluster health`, and try again",
        6 => "see `cairn cluster repairs`, and `cairn history NAME`",
        7 => "see `cairn node ls`",
        8 => "check the key's rights with `cairn key ls`, and the permissions of the node's socket and spool",
        _ => "check the node's log, or set CAIRN_LOG=debug for details from this command",
    }
}

impl From<api::Error> for Report {
    fn from(error: api::Error) -> Self {
        Fault::from(error).into()
    }
}
