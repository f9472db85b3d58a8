//! Loops that keep this node a working member of its cluster.
//!
//! - [`founding`]: creates the cluster if this node is its first member;
//! - [`describe`]: registers this node's profile if it has changed;
//! - [`usage`]: reports the space that this node's copies take;
//! - [`keys`]: registers this node's keys, and fetches the secret of the cluster's key;
//! - [`seek`]: finds members whose addresses have all changed; [`quorum`]: logs why there is no quorum;
//! - [`succession`]: starts an election early when the leader has evidently failed;
//! - [`leave`]: stops the node after its removal.

pub mod describe;
pub mod founding;
pub mod keys;
pub mod leave;
pub mod quorum;
pub mod seek;
pub mod succession;
pub mod usage;
