//! The laboratory: the parts of a benchmark that need programs other than `cairn` and `cairnd`.
//!
//! - `rsync`, `etcd`: the peers, that is, the programs to compare with;
//! - `shaped`: a rate-limited link, set up with `unshare`, `ip` and `tc`.
//!
//! It is part of `cairn` because `bench shaped` needs the link, and `bench save`, `load` and `meta` run their peers
//! by default. These command lines must work where no third Cairn executable is installed.

pub(super) mod etcd;
pub(super) mod rsync;
pub(super) mod shaped;

use std::path::Path;

use super::args::BenchCommand;
use crate::report::Report;

/// The programs that a benchmark compares Cairn with.
#[derive(Default)]
pub(super) struct Peers {
    pub(super) rsync: Option<Box<Path>>,
    pub(super) etcd: Option<Box<Path>>,
}

impl Peers {
    /// Finds the programs that `command` needs, unless `--without-peers` is given.
    pub(super) fn find(command: &BenchCommand) -> Result<Self, Report> {
        if command.common().without_peers {
            return Ok(Self::default());
        }
        Ok(match command {
            BenchCommand::Save(_) | BenchCommand::Load(_) | BenchCommand::Shaped(_) => {
                Self { rsync: Some(rsync::find()?), etcd: None }
            }
            BenchCommand::Meta(_) => Self { rsync: None, etcd: Some(etcd::find()?) },
            _ => Self::default(),
        })
    }
}
