//! Deduplication of client requests: each is applied once, and every retry gets the same reply (R6).

use crate::digest::Digest;
use crate::id::{NodeId, RequestId, SegmentId};
use crate::meta::command::{AccessCommand, Command, Outcome, Rejection, Reply, Request, SteerCommand};
use crate::meta::state::{Answer, KEYS_MAX, Phase, REQUEST_WINDOW_MAX, REQUESTS_MAX, REQUESTS_RESERVED, State};

/// Returns the request of a client's command, or `None` for a worker's command, which is idempotent anyway.
pub(crate) fn of(command: &Command) -> Option<Request> {
    match command {
        Command::Register { request, .. }
        | Command::Commit { request, .. }
        | Command::Save { request, .. }
        | Command::SaveWith { request, .. }
        | Command::FirstTree { request, .. }
        | Command::Claim { request, .. }
        | Command::Lease { request, .. }
        | Command::Renew { request, .. }
        | Command::Revive { request, .. }
        | Command::Release { request, .. }
        | Command::Unregister { request, .. }
        | Command::Pin { request, .. }
        | Command::Unpin { request, .. }
        | Command::Report { request, .. }
        | Command::Access(
            AccessCommand::Rotate { request, .. }
            | AccessCommand::Grant { request, .. }
            | AccessCommand::Renew { request, .. }
            | AccessCommand::Revoke { request, .. },
        )
        | Command::Steer(
            SteerCommand::Set { request, .. }
            | SteerCommand::Post { request, .. }
            | SteerCommand::RollBack { request, .. }
            | SteerCommand::TakeGiven { request, .. },
        ) => Some(*request),
        Command::Tick
        | Command::Found { .. }
        | Command::Join { .. }
        | Command::Describe { .. }
        | Command::Mark { .. }
        | Command::Drain { .. }
        | Command::Confirm { .. }
        | Command::Lose { .. }
        | Command::Expire { .. }
        | Command::Retire { .. }
        | Command::Disown { .. }
        | Command::Abandon { .. }
        | Command::Remove { .. }
        | Command::Restore { .. }
        | Command::Readmit { .. }
        | Command::Restored { .. }
        | Command::Resume
        | Command::Lapse { .. }
        | Command::Reach { .. }
        | Command::Measured { .. }
        | Command::Uploading { .. }
        | Command::EndUpload { .. }
        | Command::Import { .. }
        | Command::MoveCursor { .. }
        | Command::Deposited { .. }
        | Command::LoseObject { .. }
        | Command::Refile { .. }
        | Command::Reattach { .. }
        | Command::Admit { .. }
        | Command::Raise { .. }
        | Command::As { .. }
        | Command::WhileOpen(_)
        | Command::Steer(_)
        | Command::Log(_)
        | Command::Safety(_)
        | Command::Access(_) => None,
    }
}

/// Returns the size of the request table at which this command is rejected (R6).
pub(crate) fn room_for(command: &Command) -> usize {
    match command {
        Command::Claim { .. }
        | Command::Lease { .. }
        | Command::Renew { .. }
        | Command::Revive { .. }
        | Command::Release { .. } => REQUESTS_MAX,
        // An operator must be able to revoke the key that fills the table.
        Command::Access(_) => REQUESTS_MAX + KEYS_MAX,
        _ => REQUESTS_MAX - REQUESTS_RESERVED,
    }
}

/// Hashes what a command asks for. Leaves out the segment and copy ids that each attempt generates for itself.
pub(super) fn fingerprint(command: &Command) -> u64 {
    let text = match command {
        Command::Register { name, owner, kind, .. } => format!("register {name} {owner} {kind:?}"),
        // These hash alike: a save may be retried after its node has gained access to global storage, or after an
        // upgrade.
        Command::Commit { commit, .. }
        | Command::Save { commit, .. }
        | Command::SaveWith { commit, .. }
        | Command::FirstTree { commit, .. } => commit_text(commit.segment, commit.owner, commit.digest, commit.size),
        // The head and the epoch are left out, because a retry uses the values that it sees then.
        Command::Claim { segment, node, .. } => format!("claim {segment} {node}"),
        Command::Lease { segment, node, span, .. } => format!("lease {segment} {node} {span:?}"),
        Command::Renew { segment, epoch, .. } => format!("renew {segment} {epoch}"),
        Command::Revive { segment, epoch, span, .. } => format!("revive {segment} {epoch} {span:?}"),
        Command::Release { segment, epoch, .. } => format!("release {segment} {epoch}"),
        Command::Unregister { segment, scope, .. } => format!("unregister {segment} {scope:?}"),
        Command::Pin { segment, version, .. } => format!("pin {segment} {version}"),
        Command::Unpin { segment, version, .. } => format!("unpin {segment} {version:?}"),
        Command::Report { segment, .. } => format!("report {segment}"),
        Command::Access(AccessCommand::Grant { key, .. } | AccessCommand::Renew { key, .. }) => {
            format!("key {} {}", key.name, key.public)
        }
        Command::Access(AccessCommand::Revoke { name, .. }) => format!("revoke {name}"),
        Command::Steer(SteerCommand::Set { segment, .. }) => format!("set {segment}"),
        Command::Steer(SteerCommand::Post { segment, order, .. }) => format!("post {segment} {order}"),
        Command::Steer(SteerCommand::RollBack { rollback, .. } | SteerCommand::TakeGiven { rollback, .. }) => {
            format!("roll back {} {}", rollback.segment, rollback.version)
        }
        _ => return 0,
    };
    short_hash(&text)
}

fn commit_text(segment: SegmentId, owner: NodeId, digest: Digest, size: u64) -> String {
    format!("commit {segment} {owner} {digest} {size}")
}

fn short_hash(text: &str) -> u64 {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(text.as_bytes()).as_bytes();
    u64::from_le_bytes([a, b, c, d, e, f, g, h])
}

impl State {
    pub(super) fn answer_once(
        &mut self,
        request: Request,
        fingerprint: u64,
        room: usize,
        execute: impl FnOnce(&mut Self) -> Reply,
    ) -> Reply {
        let Request { id, until } = request;
        if let Some(answer) = self.answers.get(&id) {
            return if answer.fingerprint == fingerprint {
                answer.reply.clone()
            } else {
                Err(Rejection::RequestMismatch)
            };
        }
        if until < self.time {
            return Err(Rejection::RequestExpired);
        }
        if until > self.time.after(REQUEST_WINDOW_MAX) {
            return Err(Rejection::OutOfBounds("the request's time".into()));
        }
        if self.answers.len() >= room {
            return Err(Rejection::RequestsFull);
        }
        // The next two rejections are temporary, so they are not stored and the request can be retried.
        if self.cluster.is_none() {
            return Err(Rejection::NotFounded);
        }
        // Restored segments must not change until all are loaded, and a name that looks free may still be restored.
        if self.phase() == Some(Phase::Loading) {
            return Err(Rejection::Restoring);
        }
        let reply = execute(self);
        // The node closes the log, and repeats the request.
        if reply != Err(Rejection::LogOpen) {
            self.remember_answer(id, Answer { until, fingerprint, reply: reply.clone() });
        }
        reply
    }

    /// Returns the node that made a commit, by matching the stored reply's fingerprint against each member.
    pub fn committer(&self, id: RequestId) -> Option<NodeId> {
        let answer = self.answers.get(&id)?;
        let Ok(Outcome::Committed { segment, digest, size, .. }) = answer.reply else { return None };
        let by = |node: &NodeId| short_hash(&commit_text(segment, *node, digest, size)) == answer.fingerprint;
        self.members.keys().copied().find(by)
    }

    /// Returns the stored reply to a request, unless it has expired.
    pub fn answer(&self, id: RequestId) -> Option<&Reply> {
        self.answers.get(&id).map(|answer| &answer.reply)
    }
}
