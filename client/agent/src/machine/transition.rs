//! The ways in which a phase ends. A phase only names its successor; the machine starts it.

use cairn_store::segment::{Epoch, Version};

use super::action::Exit;
use super::event::{Here, Order, Task};
use super::own::Own;
use super::saves::Goal;

/// The result of an event for the phase `P`.
#[derive(Debug)]
pub(super) enum Next<P> {
    /// The phase continues.
    Stay(P),
    /// Another phase starts.
    Enter(Transition),
    /// Another phase starts, and then handles the order that this phase has postponed, if there is one.
    Forward(Transition, Option<Order>),
}

/// A phase to start, with its inputs.
#[derive(Debug)]
pub(super) enum Transition {
    Standby,
    Claimed {
        epoch: Epoch,
        head: Option<Version>,
        here: Here,
    },
    /// Like `Claimed`, within the same ownership.
    Resumed {
        own: Own,
        head: Option<Version>,
        here: Here,
    },
    /// Like `Resumed`, from the state at the path and without a request to the node.
    Restarted(Own),
    /// Like `Claimed`, only to save the state at the path before this exit.
    Reclaimed {
        epoch: Epoch,
        head: Option<Version>,
        here: Here,
        exit: Exit,
    },
    /// An operator's task, or the reason to decline it.
    Executing(Own, Result<Task, String>),
    Expecting,
    Running(Own),
    Saving(Own, LastSave),
    Leaving(Departure),
    /// The exit after a lost lease. See [`Departure::Lost`].
    Lost {
        epoch: Epoch,
        message: String,
        asked: bool,
    },
    Done(Exit),
}

/// The reason for the last save of an ownership.
#[derive(Debug)]
pub(super) enum LastSave {
    /// The agent is exiting, with this result if the save succeeds.
    Exit(Goal, Exit),
    /// Like `Exit`, after the loss of the lease has stopped the command. That is no stop on purpose.
    AfterOutage(Goal, Exit),
    /// The command has failed too often, and the agent exits with this result.
    GiveUp(Exit),
    /// A cluster manager has demoted the agent.
    Demote,
    /// The command has stopped for an operator's task.
    Task(Goal, Task),
}

/// The way in which an ownership ends.
#[derive(Debug)]
pub(super) enum Departure {
    /// Release the name, then exit.
    Exit(Exit),
    /// Release the name, then return to standby.
    Standby,
    /// The lease is lost. A standby agent returns to standby, unless it was already `asked` to exit.
    Lost { epoch: Epoch, why: String, asked: bool },
    /// The ownership is lost under a cluster manager. The application's state stays at the path until the demotion.
    LostUnderManager { why: String },
}

impl<P> Next<P> {
    /// Saves the last state, then releases the name.
    pub(super) fn save(own: Own, last_save: LastSave) -> Self {
        Self::Enter(Transition::Saving(own, last_save))
    }

    /// Ends the ownership without a save.
    pub(super) fn leave(departure: Departure) -> Self {
        Self::Enter(Transition::Leaving(departure))
    }

    /// Ends the ownership with [`Departure::Lost`].
    pub(super) fn lost(epoch: Epoch, why: &str, asked: bool) -> Self {
        Self::leave(Departure::Lost { epoch, why: why.into(), asked })
    }

    /// Exits. The agent does not own the name.
    pub(super) fn exit(exit: Exit) -> Self {
        Self::Enter(Transition::Done(exit))
    }
}
