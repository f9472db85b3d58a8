//! The safety pin of a version, in a cluster or in a history.

use cairn_client_protocol::api::steer::ShownSafetyPin;
use cairn_store::safety::Cause;
use serde::Serialize;

use crate::time;

#[derive(Debug, Serialize)]
pub(crate) struct SafetyPin {
    cause: String,
    since: Option<String>,
}

impl SafetyPin {
    pub(crate) fn new(pin: &ShownSafetyPin) -> Self {
        Self { cause: pin.cause.clone(), since: time(pin.since) }
    }

    pub(crate) fn text(&self) -> String {
        let why = match Cause::ALL.into_iter().find(|cause| cause.as_str() == self.cause) {
            Some(Cause::Crashed) => "the last save before a crash",
            Some(Cause::Shrunk) => "the state shrank",
            Some(Cause::UnknownDescent) => "unknown descent",
            Some(Cause::Changed) => "files were changed",
            Some(Cause::RolledBack) => "rolled back",
            Some(Cause::GivenFiles) => "replaced by given files",
            None => &self.cause,
        };
        format!("safety pin: {why}")
    }
}
