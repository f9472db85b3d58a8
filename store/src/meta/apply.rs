//! Applies log entries, with one function per command. Each does all its checks before it changes the state.

mod access;
mod application;
mod archive;
mod attributes;
mod commit_log;
mod copy;
mod history;
mod member;
mod owner;
mod pin;
pub(crate) mod request;
mod restore;
mod rollback;
mod safety;
mod steer;
mod upload;
mod version;

pub use self::pin::check_room_for_pin;
pub use self::rollback::RollbackSource;
use crate::access::Denial;
use crate::level::Level;
use crate::meta::apply::archive::Filing;
use crate::meta::apply::owner::Seen;
use crate::meta::apply::version::Details;
use crate::meta::command::{AccessCommand, Command, Entry, Rejection, Reply};
use crate::meta::state::State;
use crate::time::WallTime;

/// The position of an entry in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The term of the leader that appended the entry.
    pub term: u64,
    /// The log index.
    pub index: u64,
}

impl State {
    /// Applies one committed entry. It is deterministic, and reports failure only through the reply.
    pub fn apply(&mut self, at: Position, entry: &Entry) -> Reply {
        self.revision = at.index;
        // A stamp is valid only in its own term, so that a former leader's clock cannot advance log time (R4).
        if entry.stamp.term == at.term {
            self.time = self.time.max(entry.stamp.clock);
        }
        self.forget();
        if self.access.is_closed && matches!(entry.command, Command::WhileOpen(_)) {
            return Err(Denial::NoKey.into());
        }
        let (who, command) = entry.command.unwrapped();
        let request = request::of(command);
        // A retry changes nothing, so it gets the stored reply even if its key has been revoked since.
        if !request.is_some_and(|request| self.answers.contains_key(&request.id)) {
            self.authorize(who, command)?;
        }
        let reply = match request {
            None => self.execute(command, entry.at),
            Some(request) => {
                let (fingerprint, room) = (request::fingerprint(command), request::room_for(command));
                self.answer_once(request, fingerprint, room, |state| state.execute(command, entry.at))
            }
        };
        if let (Command::Admit { incarnation, .. }, Ok(_)) = (command, &reply) {
            self.use_invitation(who, *incarnation);
        }
        reply
    }

    /// Advances the revision past one of Raft's own entries: a blank or a membership change.
    pub fn skip(&mut self, at: Position) {
        self.revision = at.index;
    }

    fn execute(&mut self, command: &Command, now: WallTime) -> Reply {
        let is_early = matches!(
            command,
            Command::Found { .. }
                | Command::Tick
                | Command::Raise { .. }
                | Command::Access(AccessCommand::Begin { .. })
        );
        if self.cluster.is_none() && !is_early {
            return Err(Rejection::NotFounded);
        }
        match command {
            Command::Tick => Ok(crate::meta::Outcome::Done),
            Command::Found { cluster, incarnation, profile } => self.found(*cluster, *incarnation, profile),
            Command::Join { incarnation, profile } => self.admit(*incarnation, profile, Level::FIRST, None),
            Command::Admit { incarnation, profile, supports, keys } => {
                self.admit(*incarnation, profile, *supports, *keys)
            }
            Command::Describe { node, incarnation, profile } => self.describe(*node, *incarnation, profile),
            Command::Mark { node, up } => self.mark(*node, *up),
            Command::Drain { node, draining } => self.drain(*node, *draining),
            Command::Register { request, name, segment, owner, kind } => {
                self.register(request, name, *segment, *owner, *kind, now)
            }
            Command::Commit { request, commit } => {
                self.commit(request, commit, Filing::default(), Details::default(), now)
            }
            Command::Save { request, commit, policy, object } => {
                self.commit(request, commit, Filing { policy: *policy, object: *object }, Details::default(), now)
            }
            Command::SaveWith { request, commit, policy, object, attributes, pin } => {
                let details = Details { attributes: attributes.as_ref(), pin: *pin, is_first_tree: false };
                self.commit(request, commit, Filing { policy: *policy, object: *object }, details, now)
            }
            Command::FirstTree { request, commit, policy, object, pin } => {
                let details = Details { attributes: None, pin: *pin, is_first_tree: true };
                self.commit(request, commit, Filing { policy: *policy, object: *object }, details, now)
            }
            Command::Confirm { segment, version, digest, receipt } => {
                self.confirm(*segment, *version, *digest, receipt)
            }
            Command::Lose { segment, version, copy, finding } => self.lose(*segment, *version, *copy, *finding),
            Command::Claim { request, segment, epoch, head, node } => {
                self.claim(request, Seen { segment: *segment, epoch: *epoch, head: *head }, *node, None, now)
            }
            Command::Lease { request, segment, epoch, head, node, span } => {
                self.claim(request, Seen { segment: *segment, epoch: *epoch, head: *head }, *node, Some(*span), now)
            }
            Command::Renew { segment, epoch, .. } => self.renew(*segment, *epoch),
            Command::Revive { segment, epoch, span, .. } => self.revive(*segment, *epoch, *span),
            Command::Lapse { segment } => self.lapse(*segment),
            Command::Release { segment, epoch, .. } => self.release(*segment, *epoch, now),
            Command::Unregister { segment, scope, .. } => self.unregister(*segment, *scope),
            Command::Expire { segment } => self.expire(*segment),
            Command::Pin { segment, version, .. } => self.pin_for_person(*segment, *version),
            Command::Unpin { segment, version, .. } => self.unpin_for_person(*segment, *version),
            Command::Retire { segment, version, copy, stay } => self.retire(*segment, *version, *copy, stay),
            Command::Disown { segment, node } => self.disown(*segment, *node, now),
            Command::Abandon { segment, version, copy, force } => self.abandon(*segment, *version, *copy, *force),
            Command::Remove { node, incarnation } => self.remove(*node, *incarnation),
            Command::Restore { source, ancestors, floor } => self.restore(*source, ancestors, *floor),
            Command::Readmit { source, segments } => self.readmit(*source, segments),
            Command::Restored { source } => self.restored(*source),
            Command::Resume => self.resume(),
            Command::Reach { node, incarnation, reach } => self.reach(*node, *incarnation, *reach),
            Command::Deposited { segment, version, digest, receipt } => {
                self.deposited(*segment, *version, *digest, receipt)
            }
            Command::LoseObject { segment, version, object, finding } => {
                self.lose_object(*segment, *version, *object, *finding)
            }
            Command::Refile { source, archives } => self.refile(*source, archives),
            Command::Reattach { source, versions } => self.reattach(*source, versions),
            Command::Raise { level, members } => self.raise(*level, members),
            Command::As { .. } | Command::WhileOpen(_) => {
                Err(Rejection::OutOfBounds("the number of a command's wrappers".into()))
            }
            Command::Log(command) => self.change_log(command, now),
            Command::Safety(command) => self.change_safety_pin(*command, now),
            Command::Access(command) => self.change_access(command),
            Command::Steer(command) => self.steer(command, now),
            Command::Report { segment, node, report, .. } => self.report(*segment, *node, *report, now),
            Command::Import { segment, versions } => self.import(segment, versions),
            Command::MoveCursor { segment, from, to } => self.move_cursor(*segment, *from, *to),
            Command::Measured { node, bytes } => self.record_measured(*node, *bytes),
            Command::Uploading { segment, version, node, is_renewal } => {
                self.uploading(*segment, *version, *node, *is_renewal)
            }
            Command::EndUpload { segment } => self.forget_upload(*segment),
        }
    }
}
