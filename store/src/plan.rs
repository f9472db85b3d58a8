//! Planners: every decision as a pure function from a view to a plan. Workers execute the plans.
//!
//! - [`place`]: which nodes get the copies of a save or a repair;
//! - [`route`]: which of those nodes pass the bytes on to the next;
//! - [`enough`]: whether a save has enough receipts, or can still get them;
//! - [`stall`]: which targets of a save make no progress;
//! - [`source`]: the order in which to try the holders of a version, and which of them share a load;
//! - [`patch`]: whether a version is stored as a patch, and when patches are compacted;
//! - [`commit_log`]: which keepers of a commit log may close it;
//! - [`collect`]: whether a copy on disk may be deleted;
//! - [`adopt`]: whether a copy from a former cluster belongs to a restored version;
//! - [`archive`]: which versions await upload to global storage, and which member uploads each;
//! - [`deputy`]: the node through which an agent saves while its own node is down;
//! - [`drain`]: which copies still depend on a node that is drained or removed;
//! - [`handover`]: the successor of a leader that is out of space or leaving;
//! - [`lag`]: whether saves outpace replication;
//! - [`liveness`]: which members the leader marks up or down;
//! - [`repair`]: which copies to re-replicate, and which to release;
//! - [`room`]: the space that stays free for a program, and compaction on a tight disk;
//! - [`usage`]: when a node reports the bytes that its copies take;
//! - [`voters`]: which members vote.

pub mod adopt;
pub mod archive;
pub mod collect;
pub mod commit_log;
pub mod deputy;
pub mod drain;
pub mod enough;
pub mod handover;
pub mod lag;
pub mod liveness;
pub mod patch;
pub mod place;
pub mod repair;
pub mod room;
pub mod route;
pub mod source;
pub mod stall;
pub mod usage;
pub mod voters;
