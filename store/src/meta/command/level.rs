//! The level of each command.

use super::{Command, Scope, SteerCommand};
use crate::level::Level;
use crate::steering::Rule;

impl Command {
    /// Returns the lowest level at which the command may appear in the log (R18).
    pub fn level(&self) -> Level {
        match self {
            Self::As { command, .. } | Self::WhileOpen(command) => command.level().max(Level::KEYS),
            Self::Access(_) => Level::KEYS,
            Self::SaveWith { .. } | Self::Reattach { .. } => Level::ATTRIBUTES,
            Self::Steer(SteerCommand::Set { rule: Rule::Keep(_), .. }) => Level::TRIMMING,
            Self::Steer(SteerCommand::TakeGiven { .. }) => Level::GIVEN_FILES,
            Self::Steer(_) => Level::STEERING,
            Self::Measured { .. } | Self::Uploading { .. } => Level::PATCHES,
            Self::Safety(_) => Level::SAFETY_PINS,
            Self::EndUpload { .. } => Level::RESUMED_UPLOADS,
            Self::Report { report, .. } => report.level(),
            Self::FirstTree { .. } => Level::APPLICATIONS,
            Self::Unregister { scope: Scope::IfNewest(_), .. } => Level::CONDITIONAL_REMOVAL,
            Self::Log(_) => Level::COMMIT_LOGS,
            Self::Revive { .. } => Level::REVIVAL,
            Self::Import { .. } | Self::MoveCursor { .. } => Level::HISTORIES,
            Self::Admit { .. } => Level(3),
            // The proposer of `Raise` has confirmed that all members support it.
            Self::Raise { .. }
            | Self::Tick
            | Self::Found { .. }
            | Self::Join { .. }
            | Self::Describe { .. }
            | Self::Mark { .. }
            | Self::Drain { .. }
            | Self::Register { .. }
            | Self::Commit { .. }
            | Self::Confirm { .. }
            | Self::Lose { .. }
            | Self::Claim { .. }
            | Self::Release { .. }
            | Self::Unregister { .. }
            | Self::Expire { .. }
            | Self::Pin { .. }
            | Self::Unpin { .. }
            | Self::Retire { .. }
            | Self::Disown { .. }
            | Self::Abandon { .. }
            | Self::Remove { .. }
            | Self::Restore { .. }
            | Self::Readmit { .. }
            | Self::Restored { .. }
            | Self::Resume
            | Self::Lease { .. }
            | Self::Renew { .. }
            | Self::Lapse { .. }
            | Self::Save { .. }
            | Self::Reach { .. }
            | Self::Deposited { .. }
            | Self::LoseObject { .. }
            | Self::Refile { .. } => Level::FIRST,
        }
    }
}
