//! One module for each command.
//!
//! - `init`, `join`, `start`: set up and run a node; `first_keys`: the keys with which it creates or joins a cluster;
//! - `up`: all of that in one command; `reachability`: the check of a node's addresses before it joins;
//! - `own_address`: the address that `cairn-setup join` advertises;
//! - `recover`: creates a new cluster from a node of a lost one;
//! - `dev`, `demo`: a local cluster on loopback; `local_cluster`: plans, starts, monitors and stops its processes;
//! - `config`: checks and prints a configuration; `fsck`: checks a stopped node; `export`: reads a copy from one;
//! - `embedded`: the node of `cairn --to`; `history`: reads a bucket for `cairn`, which lacks that code;
//! - `man`: manual pages; `completions`: shell completions.

pub(crate) mod completions;
pub(crate) mod config;
pub(crate) mod demo;
pub(crate) mod dev;
pub(crate) mod embedded;
pub(crate) mod export;
pub(crate) mod first_keys;
pub(crate) mod fsck;
pub(crate) mod history;
pub(crate) mod init;
pub(crate) mod join;
pub(crate) mod local_cluster;
pub(crate) mod man;
pub(crate) mod own_address;
pub(crate) mod reachability;
pub(crate) mod recover;
pub(crate) mod start;
pub(crate) mod up;
