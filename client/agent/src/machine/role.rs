//! The role that an agent reports to a cluster manager.

/// The role of an agent that a cluster manager controls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The agent is a standby.
    #[default]
    Unpromoted,
    /// The agent is claiming the name.
    Promoting,
    /// The application may run, and its state is saved. The name is registered with the first state.
    Promoted,
    /// The agent is saving the last state or releasing the name.
    Demoting,
    /// The ownership has ended, and the application must stop. The path is not touched until the demotion.
    Lost,
}
