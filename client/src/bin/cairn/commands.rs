//! The commands, by subject. Each subject has its arguments in `args`, beside its handlers.
//!
//! - `save`: saves; `segments`: loads, lists, removes and follows segments;
//! - `ownership`: claims and leases; `orders`: rules, moves and rollbacks; `apps`: the status of applications;
//! - `nodes`, `cluster`: members and health; `access`: keys; `global`: global storage; `recovery`: backups and restores;
//! - `bucket`: the commands that need a bucket and no cluster;
//! - `completions`, `man`: files for packagers.

pub(crate) mod access;
pub(crate) mod apps;
pub(crate) mod bucket;
mod bucket_time;
pub(crate) mod cluster;
pub(crate) mod completions;
pub(crate) mod embed;
pub(crate) mod global;
pub(crate) mod man;
pub(crate) mod nodes;
pub(crate) mod orders;
pub(crate) mod ownership;
pub(crate) mod recovery;
pub(crate) mod save;
pub(crate) mod segments;
