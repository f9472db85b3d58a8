//! The check around every request of a client: its rights, its fair share, and its line in the audit log (R19).

use std::fmt::Display;

use cairn_client_protocol::api::{Error, Outcome};
use cairn_store::access::{Denial, Names, Right};
use cairn_store::id::RequestId;
use cairn_store::name::Name;

use super::Service;
use crate::access::gate::caller::Share;
use crate::cluster::propose::denied;

/// Maximum length of an error's message in a reply, in characters.
const MESSAGE_CHARS_MAX: usize = 16 << 10;

/// A request, as far as rights are concerned.
#[derive(Clone)]
pub(super) struct Asked {
    /// The operation, for the audit log.
    what: &'static str,
    /// The caller needs at least one of these rights.
    any_of: &'static [Right],
    subject: Subject,
    request: Option<RequestId>,
    effect: Effect,
}

#[derive(Clone)]
enum Subject {
    /// The cluster as a whole. The text names a node or a key, for the audit log.
    Cluster(String),
    Prefix(String),
    Segment(Name),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Read,
    Change,
    /// A change that the client polls. The work itself writes its line to the audit log.
    Job,
}

impl Asked {
    /// Describes a read of the cluster's state.
    pub(super) fn new(what: &'static str, any_of: &'static [Right]) -> Self {
        Self { what, any_of, subject: Subject::Cluster(String::new()), request: None, effect: Effect::Read }
    }

    /// Describes a request that only operators may make.
    pub(super) fn operate(what: &'static str, subject: impl Display) -> Self {
        Self { subject: Subject::Cluster(subject.to_string()), ..Self::new(what, &[Right::Operate]) }
    }

    pub(super) fn on(self, name: &Name) -> Self {
        Self { subject: Subject::Segment(name.clone()), ..self }
    }

    pub(super) fn below(self, prefix: &str) -> Self {
        Self { subject: Subject::Prefix(prefix.chars().take(Name::MAX_BYTES + 1).collect()), ..self }
    }

    pub(super) fn changing(self, request: Option<RequestId>) -> Self {
        Self { request, effect: Effect::Change, ..self }
    }

    pub(super) fn polled(self) -> Self {
        Self { effect: Effect::Job, ..self }
    }

    pub(super) fn reading(self) -> Self {
        Self { effect: Effect::Read, ..self }
    }

    pub(super) fn needing(self, any_of: &'static [Right]) -> Self {
        Self { any_of, ..self }
    }

    fn names(&self) -> Names<'_> {
        match &self.subject {
            Subject::Cluster(_) => Names::All,
            Subject::Prefix(prefix) => Names::Some(prefix),
            Subject::Segment(name) => Names::One(name),
        }
    }
}

/// A change that is in progress. If its caller cancels it, it may still take effect, so it gets its audit line on drop.
struct Unfinished<'a>(Option<(&'a Service, &'a Asked)>);

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        if let Some((service, asked)) = self.0 {
            service.audit(asked, Err(&Error::unavailable("the caller left, and the outcome is unknown")));
        }
    }
}

/// Cuts the message of an error, which may quote the request, to [`MESSAGE_CHARS_MAX`].
pub(super) fn shortened(mut error: Error) -> Error {
    error.message = error.message.chars().take(MESSAGE_CHARS_MAX).collect();
    error
}

impl Service {
    /// Runs `work` if the caller may make the request.
    pub(super) fn guard<T>(
        &self,
        asked: Asked,
        work: impl Future<Output = Result<T, Error>>,
    ) -> impl Future<Output = Result<T, Error>> {
        // Boxed, so that the returned future does not store it twice.
        let work = Box::pin(work);
        async move {
            let _share = self.enter(&asked)?;
            let mut unfinished = Unfinished((asked.effect == Effect::Change).then_some((self, &asked)));
            let result = work.await.map_err(shortened);
            unfinished.0 = None;
            self.leave(&asked, result.as_ref().map(drop))?;
            result
        }
    }

    fn enter(&self, asked: &Asked) -> Result<Share, Error> {
        self.caller.note_request();
        self.check(asked)?;
        // An earlier poll may have started the job, which goes on.
        self.caller.request_share().map_err(|error| if asked.effect == Effect::Job { error.unknown() } else { error })
    }

    /// Checks the rights again, unless the request may have changed something. The work has brought this node up to
    /// date, and may have shown that the key was revoked before the request.
    fn leave(&self, asked: &Asked, result: Result<(), &Error>) -> Result<(), Error> {
        if asked.effect == Effect::Read || result.is_err_and(|error| error.outcome == Outcome::None) {
            self.check(asked)?;
        }
        if asked.effect == Effect::Change {
            self.audit(asked, result);
        }
        Ok(())
    }

    /// Checks the caller's rights, and writes a refusal to the audit log.
    pub(super) fn check(&self, asked: &Asked) -> Result<(), Error> {
        let mut checks = asked.any_of.iter().map(|right| self.caller.may(*right, asked.names()));
        let first = checks.next().unwrap_or(Err(Denial::Unknown));
        match first {
            Err(denial) if !checks.any(|checked| checked.is_ok()) => {
                let error = denied(&denial);
                self.audit(asked, Err(&error));
                Err(error)
            }
            _ => Ok(()),
        }
    }

    fn audit(&self, asked: &Asked, result: Result<(), &Error>) {
        let name = match &asked.subject {
            Subject::Cluster(text) | Subject::Prefix(text) => text,
            Subject::Segment(name) => name.as_str(),
        };
        self.caller.audit(asked.what, name, asked.request, result.err());
    }

    /// Whether the caller may see that a segment exists.
    pub(super) fn sees(&self, name: &Name) -> bool {
        self.caller.may(Right::Watch, Names::One(name)).is_ok()
    }

    /// Whether the caller may see the names of all segments.
    pub(super) fn sees_names(&self) -> bool {
        self.caller.may(Right::Watch, Names::All).is_ok()
    }
}
