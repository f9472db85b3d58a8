//! Loops that act while this node is the leader.
//!
//! - [`duties`]: advances log time, marks members up or down, chooses voters, and expires leases;
//! - [`repair`]: re-replicates versions, and retires surplus copies;
//! - [`disown`]: releases the segments that draining nodes own;
//! - [`handover`]: transfers the leadership if this node's disk is full or the node is draining;
//! - [`upgrade`]: raises the cluster's level when all members support the next one.

pub mod disown;
pub mod duties;
pub mod handover;
pub mod repair;
pub mod upgrade;
