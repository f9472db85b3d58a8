//! One writer's hold on the head.

use crate::error::Error;
use crate::format::head::{Head, Terms};
use crate::format::step::{Step, end_of};
use crate::history::{Found, History};
use crate::host::Tag;

/// Maximum number of requests for one write of the head.
const ATTEMPTS_MAX: u32 = 4;

pub(super) struct Tenure {
    /// The head that the next write stores.
    pub(super) head: Head,
    /// The tag that it replaces. `None` creates the head.
    tag: Option<Tag>,
}

impl Tenure {
    /// Ends the former writer at the end of `path`.
    pub(super) async fn begin(
        history: &History,
        found: Option<Found>,
        path: Vec<Step>,
        terms: Terms,
        token: String,
    ) -> Result<Self, Error> {
        let mut tenure = Self {
            head: Head { writer: 1, token, ends: [].into(), path, pins: [].into(), kept: [].into(), terms },
            tag: None,
        };
        if let Some(Found { head: former, tag }) = found {
            let head = &mut tenure.head;
            head.writer = former.writer.checked_add(1).ok_or(Error::Taken)?;
            head.ends = former.ends;
            head.pins = former.pins;
            head.kept = former.kept;
            // A writer that has added nothing needs no entry, so repeated starts do not enlarge the head.
            if head.path.iter().any(|step| step.writer == former.writer) {
                head.ends.insert(former.writer, end_of(&head.path));
            }
            tenure.tag = Some(tag);
        }
        tenure.write(history).await?;
        Ok(tenure)
    }

    /// Makes the path's objects live. An earlier writer of this machine may have begun one that was completed since.
    pub(super) fn adopt_path(&mut self) {
        let Head { writer, path, ends, .. } = &mut self.head;
        for step in path.iter().filter(|step| step.writer < *writer) {
            let end = ends.entry(step.writer).or_insert(step.to);
            *end = step.to.max(*end);
        }
    }

    /// Stores the head, unless another writer has replaced it. The pins of an [edit](crate::pins) replace its own.
    ///
    /// A failed condition does not prove that: the request may have collided with its own retry, or with an earlier request
    /// whose reply was lost. Only the stored head shows whose it is.
    pub(super) async fn write(&mut self, history: &History) -> Result<(), Error> {
        let mut failure = Error::Store("the store keeps refusing to replace the head".into());
        for _ in 0..ATTEMPTS_MAX {
            match history.replace_head(&self.head, self.tag.as_ref()).await {
                Ok(Some(tag)) => {
                    self.tag = Some(tag);
                    return Ok(());
                }
                Ok(None) => {}
                Err(error) => failure = error,
            }
            match history.read_head().await? {
                found if found.as_ref().map(|found| &found.tag) == self.tag.as_ref() => {}
                // A machine that was resumed from a snapshot of its memory has the token of its original.
                Some(found) if found.head.confirmed() > self.head.confirmed() => return Err(Error::Taken),
                Some(found) if found.head.token == self.head.token => self.tag = Some(found.tag),
                Some(Found { head, tag }) if head.is_edit_of(&self.head) => {
                    self.head.pins = head.pins;
                    self.head.kept = head.kept;
                    self.tag = Some(tag);
                }
                Some(_) => return Err(Error::Taken),
                None => return Err(history.lost_head()),
            }
        }
        Err(failure)
    }
}
