//! The leader's side of a proposal: the last checks, and the append to its log.

use cairn_store::access::Denial;
use cairn_store::application::Report;
use cairn_store::crash_point;
use cairn_store::id::NodeId;
use cairn_store::level::Level;
use cairn_store::meta::{Command, Entry, LogCommand, Rejection, Stamp, SteerCommand};
use cairn_store::steering::Rule;
use openraft::error::{ClientWriteError, RaftError};

use super::Cluster;
use crate::raft::rpc::{Decided, NotNow};
use crate::raft::types::AppEntry;

impl Cluster {
    /// Appends a command to the local log, if this node is the leader.
    pub async fn propose_here(&self, command: Command) -> Result<Decided, NotNow> {
        self.check_and_append(command, Ok).await
    }

    /// Works like [`Cluster::propose_here`], for a member that may lose its rights while the command is queued. It is
    /// then asked to look for the leader again, so it repeats the command on a new connection.
    pub async fn propose_for(&self, command: Command, is_admitted: impl FnOnce() -> bool) -> Result<Decided, NotNow> {
        let (reconnect, mut was_open) = (|| NotNow::NotLeader(self.leader()), false);
        let admit = |command: Command| {
            // The log may already contain a close that this node has not applied.
            was_open = self.is_open_with_keys();
            let command = if was_open { command.while_open() } else { command };
            is_admitted().then_some(command).ok_or_else(reconnect)
        };
        let decided = self.check_and_append(command, admit).await?;
        if was_open && decided.reply == Err(Denial::NoKey.into()) { Err(reconnect()) } else { Ok(decided) }
    }

    fn is_open_with_keys(&self) -> bool {
        let state = &self.view.borrow().state;
        state.level >= Level::KEYS && !state.access.is_closed
    }

    /// Appends the command that `admit` returns. It is called after all waiting.
    async fn check_and_append(
        &self,
        command: Command,
        admit: impl FnOnce(Command) -> Result<Command, NotNow>,
    ) -> Result<Decided, NotNow> {
        let Some(term) = self.leading() else {
            return Err(NotNow::NotLeader(self.leader()));
        };
        if takes_space(&command) && self.space.is_low() {
            return Err(NotNow::Full);
        }
        // The lock keeps membership changes from being appended between the comparison below and the raise.
        let _members = match command.unwrapped().1 {
            Command::Join { .. } | Command::Admit { .. } | Command::Remove { .. } | Command::Raise { .. } => {
                Some(self.members.lock().await)
            }
            _ => None,
        };
        if let Command::Raise { members, .. } = &command {
            // Once the tick is applied, so is every earlier entry.
            let Decided { at, .. } = self.append(term, Command::Tick).await?;
            let known = self.view.borrow().state.clone();
            if !known.members.values().map(|member| (&member.id, &member.incarnation)).eq(members) {
                // Nodes of 0.1.0 cannot read a log that contains this command, even if it is rejected (R18).
                return Ok(Decided { reply: Err(Rejection::MembersChanged), at });
            }
        }
        let removed = match command.unwrapped().1 {
            Command::Remove { node, .. } => Some(*node),
            _ => None,
        };
        let decided = self.append(term, admit(command)?).await;
        if let Some(node) = removed {
            // Raft soon drops the node, which would then miss the commit of its removal.
            self.links.spacing.expedite(node, self.env.clock.now());
        }
        decided
    }

    /// Appends a command to the local log as the leader of `term`, and waits until it is applied.
    async fn append(&self, term: u64, command: Command) -> Result<Decided, NotNow> {
        let clock = self.view.borrow().clock(term, self.env.clock.now());
        let entry = Entry { stamp: Stamp { clock, term }, at: self.env.clock.wall(), command };
        crash_point!("commit.begin");
        let written = self.raft.client_write(AppEntry(entry)).await;
        crash_point!("commit.done");
        match written {
            Ok(done) => Ok(Decided { reply: done.data.0.ok_or(NotNow::Unsure)?, at: done.log_id }),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(to))) => {
                Err(NotNow::NotLeader(to.leader_id.map(NodeId)))
            }
            Err(_) => Err(NotNow::Unsure),
        }
    }
}

/// Whether a command may be refused for lack of space (R17). Commands that free space or keep the cluster running
/// never are.
fn takes_space(command: &Command) -> bool {
    match command {
        Command::As { command, .. } | Command::WhileOpen(command) => takes_space(command),
        // A commit without receipts only records the final result of a refused save.
        Command::Commit { commit, .. } => !commit.receipts.is_empty(),
        Command::Report { report, .. } => matches!(report, Report::Pin(_)),
        Command::Steer(SteerCommand::Set { rule: Rule::Retention(_) | Rule::Keep(_), .. }) => false,
        Command::Log(command) => matches!(command, LogCommand::Open { .. }),
        Command::Steer(command) => !matches!(command, SteerCommand::Advance { .. }),
        Command::Register { .. }
        | Command::Save { .. }
        | Command::SaveWith { .. }
        | Command::FirstTree { .. }
        | Command::Reattach { .. }
        | Command::Uploading { .. }
        | Command::EndUpload { .. }
        | Command::Import { .. }
        | Command::Deposited { .. }
        | Command::Refile { .. }
        | Command::Confirm { .. }
        | Command::Claim { .. }
        | Command::Lease { .. }
        | Command::Restore { .. }
        | Command::Readmit { .. }
        | Command::Pin { .. } => true,
        Command::Unregister { .. }
        | Command::Unpin { .. }
        | Command::Tick
        | Command::Join { .. }
        | Command::Found { .. }
        | Command::Describe { .. }
        | Command::Mark { .. }
        | Command::Drain { .. }
        | Command::Lose { .. }
        | Command::Retire { .. }
        | Command::Disown { .. }
        | Command::Abandon { .. }
        | Command::Remove { .. }
        | Command::Restored { .. }
        | Command::Resume
        | Command::Reach { .. }
        | Command::Measured { .. }
        | Command::MoveCursor { .. }
        | Command::Safety(_)
        | Command::LoseObject { .. }
        | Command::Renew { .. }
        | Command::Revive { .. }
        | Command::Lapse { .. }
        | Command::Release { .. }
        | Command::Raise { .. }
        | Command::Admit { .. }
        | Command::Access(_)
        | Command::Expire { .. } => false,
    }
}
