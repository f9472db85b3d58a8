//! Who may do what. A node calls [`State::may`] before it does any work, and `apply` calls it again, because the key
//! may have been revoked in between (R19).

use crate::access::{Denial, Grant, KeyKind, KeyName, Names, PublicKey, Right, Who};
use crate::id::{RequestId, SegmentId};
use crate::level::Level;
use crate::meta::LogCommand;
use crate::meta::command::{AccessCommand, Command, Scope, SteerCommand};
use crate::meta::state::State;
use crate::name::Name;
use crate::steering::{Rule, Task};

/// The right that a command needs.
enum Need<'a> {
    /// Nodes propose the command for themselves.
    Nothing,
    /// A right over the whole cluster.
    Cluster(Right),
    /// A right on a segment.
    Segment(Right, SegmentId),
    /// The rights to save and to claim a segment.
    RollBack(SegmentId),
    /// The right to save or to claim a new name.
    Register(&'a Name),
}

impl State {
    /// Returns the caller that holds the secret of `key`.
    pub fn identify(&self, key: PublicKey) -> Who {
        if self.access.grants.contains_key(&key) {
            return Who::Key(key);
        }
        let mut nodes = self.access.nodes.iter();
        let local = nodes.find_map(|(node, keys)| match key {
            _ if key == keys.operator => Some(Who::Operator(*node)),
            _ if key == keys.application => Some(Who::Application(*node)),
            _ => None,
        });
        local.unwrap_or(Who::Key(key))
    }

    /// Checks that a caller may connect, and returns the record of its key if it has one.
    ///
    /// In an open cluster, an unknown key counts as no key.
    ///
    /// # Errors
    /// The key is missing, unknown or no longer valid.
    pub fn admits(&self, who: Who) -> Result<Option<&Grant>, Denial> {
        let denial = match who {
            Who::Anonymous => Denial::NoKey,
            Who::Operator(node) | Who::Application(node) if self.removed.contains_key(&node) => Denial::Removed(node),
            Who::Operator(_) | Who::Application(_) => return Ok(None),
            Who::Key(key) => match self.access.grants.get(&key) {
                Some(grant) if grant.has_expired(self.time) => return Err(Denial::Expired(grant.name.clone())),
                Some(grant) => return Ok(Some(grant)),
                None => Denial::Unknown,
            },
        };
        if self.access.is_closed { Err(denial) } else { Ok(None) }
    }

    /// Checks that a caller has a right on these names.
    ///
    /// # Errors
    /// The reason why it does not.
    pub fn may(&self, who: Who, right: Right, names: Names<'_>) -> Result<(), Denial> {
        let lacks = |key: Option<&KeyName>| {
            let names = match names {
                Names::All | Names::Some("") => None,
                Names::Some(prefix) => Some(format!("names that start with {prefix:?}")),
                Names::One(name) => Some(name.to_string()),
            };
            Err(Denial::Lacks { key: key.cloned(), right, names })
        };
        match self.admits(who)? {
            Some(Grant { kind: KeyKind::Used(_), .. }) => Err(Denial::Used),
            Some(grant) if !grant.rights.allow(right, names) => lacks(Some(&grant.name)),
            Some(_) => Ok(()),
            None if self.access.is_closed && matches!(who, Who::Application(_)) => match right {
                Right::Join | Right::Operate => lacks(None),
                _ => Ok(()),
            },
            None => Ok(()),
        }
    }

    /// Checks that `who` may have a command applied.
    ///
    /// # Errors
    /// The reason why it may not.
    pub fn authorize(&self, who: Who, command: &Command) -> Result<(), Denial> {
        if let Command::Admit { incarnation, .. } = command
            && self.admits(who)?.is_some_and(|grant| grant.kind == KeyKind::Used(*incarnation))
        {
            // The join is a retry.
            return Ok(());
        }
        // A command about a segment that does not exist is rejected anyway.
        let names = |id| self.segments.get(&id).map_or(Names::Some(""), |segment| Names::One(&segment.name));
        match need(self, command) {
            Need::Nothing if who == Who::Anonymous => Ok(()),
            Need::Nothing => self.may(who, Right::Operate, Names::All),
            Need::Cluster(right) => self.may(who, right, Names::All),
            Need::Segment(right, id) => self.may(who, right, names(id)),
            Need::RollBack(id) => {
                self.may(who, Right::Save, names(id)).and_then(|()| self.may(who, Right::Claim, names(id)))
            }
            Need::Register(name) => self
                .may(who, Right::Claim, Names::One(name))
                .or_else(|_| self.may(who, Right::Save, Names::One(name))),
        }
    }
}

fn is_rollback(state: &State, segment: SegmentId, id: RequestId) -> bool {
    state.pending_order(segment).is_some_and(|order| order.id == id && matches!(order.task, Task::RollBack(_)))
}

/// The match is exhaustive, so that a new command does not compile until its right has been chosen.
fn need<'a>(state: &State, command: &'a Command) -> Need<'a> {
    match command {
        // A failed save cleans up with these two, even if its key has just been revoked. Neither changes a version.
        Command::Commit { commit, .. } if commit.receipts.is_empty() => Need::Nothing,
        Command::Unregister { scope: Scope::IfEmpty, .. } => Need::Nothing,

        Command::Register { name, .. } => Need::Register(name),
        Command::Import { segment, .. } => Need::Register(&segment.name),
        Command::Commit { commit, .. }
        | Command::Save { commit, .. }
        | Command::SaveWith { commit, .. }
        | Command::FirstTree { commit, .. } => Need::Segment(Right::Save, commit.segment),
        Command::Pin { segment, .. } | Command::Unpin { segment, .. } => Need::Segment(Right::Save, *segment),
        Command::Claim { segment, .. }
        | Command::Lease { segment, .. }
        | Command::Renew { segment, .. }
        | Command::Revive { segment, .. }
        | Command::Release { segment, .. } => Need::Segment(Right::Claim, *segment),
        Command::Log(LogCommand::Open { segment, .. }) => Need::Segment(Right::Save, *segment),
        Command::Report { segment, report, .. } => Need::Segment(report.right(), *segment),
        Command::Unregister { segment, .. } => Need::Segment(Right::Rm, *segment),
        Command::Steer(command) => match command {
            SteerCommand::Advance { segment, order, .. }
                if state.level >= Level::ROLLBACK_RIGHTS && is_rollback(state, *segment, *order) =>
            {
                Need::RollBack(*segment)
            }
            SteerCommand::Set { segment, rule: Rule::Retention(_) | Rule::Keep(_), .. } => {
                Need::Segment(Right::Save, *segment)
            }
            SteerCommand::Set { segment, rule: Rule::Placement(_) | Rule::Maintenance(_), .. }
            | SteerCommand::Post { segment, task: Task::Move(_), .. }
            | SteerCommand::Advance { segment, .. } => Need::Segment(Right::Claim, *segment),
            SteerCommand::Post { segment, task: Task::RollBack(_), .. } => Need::RollBack(*segment),
            SteerCommand::RollBack { rollback, .. } | SteerCommand::TakeGiven { rollback, .. } => {
                Need::RollBack(rollback.segment)
            }
            SteerCommand::Restore { .. } => Need::Cluster(Right::Operate),
        },

        Command::Join { .. } | Command::Admit { .. } => Need::Cluster(Right::Join),
        Command::Drain { .. }
        | Command::Abandon { .. }
        | Command::Remove { .. }
        | Command::Restore { .. }
        | Command::Readmit { .. }
        | Command::Refile { .. }
        | Command::Reattach { .. }
        | Command::Restored { .. }
        | Command::Resume
        | Command::As { .. }
        | Command::WhileOpen(_)
        | Command::Access(
            AccessCommand::Rotate { .. }
            | AccessCommand::Grant { .. }
            | AccessCommand::Renew { .. }
            | AccessCommand::Revoke { .. }
            | AccessCommand::Close
            | AccessCommand::Restore { .. },
        ) => Need::Cluster(Right::Operate),

        Command::Tick
        | Command::Found { .. }
        | Command::Describe { .. }
        | Command::Mark { .. }
        | Command::Confirm { .. }
        | Command::Lose { .. }
        | Command::Expire { .. }
        | Command::Retire { .. }
        | Command::Disown { .. }
        | Command::Lapse { .. }
        | Command::Log(LogCommand::Fold(_) | LogCommand::Close { .. })
        | Command::Reach { .. }
        | Command::Measured { .. }
        | Command::Uploading { .. }
        | Command::EndUpload { .. }
        | Command::MoveCursor { .. }
        | Command::Safety(_)
        | Command::Deposited { .. }
        | Command::LoseObject { .. }
        | Command::Raise { .. }
        | Command::Access(
            AccessCommand::Begin { .. }
            | AccessCommand::Enroll { .. }
            | AccessCommand::FirstKey(_)
            | AccessCommand::NextKey { .. },
        ) => Need::Nothing,
    }
}
