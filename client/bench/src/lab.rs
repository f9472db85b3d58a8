//! The laboratory: the parts of a benchmark that need programs other than `cairn` and `cairnd`.
//!
//! - `rsync`, `etcd`: the peers, that is, the programs to compare with;
//! - `network`: rate-limited links, set up with `unshare`, `nsenter`, `ip` and `tc`; `nodes`: a cluster on them.
//!
//! It is part of `cairn` because `bench shaped` needs the links, and `bench save`, `load`, `small` and `meta` run their
//! peers by default. These command lines must work where no third Cairn executable is installed.

pub(super) mod etcd;
pub(super) mod network;
pub(super) mod nodes;
pub(super) mod rsync;

use std::path::Path;

use cairn_client_terminal::output::Output;
use cairn_client_terminal::report::Report;

use super::args::BenchCommand;

/// The programs that a benchmark compares Cairn with.
#[derive(Default)]
pub(super) struct Peers {
    pub(super) rsync: Option<Box<Path>>,
    pub(super) etcd: Option<Box<Path>>,
}

impl Peers {
    /// Finds the programs that `command` needs, unless `--without-peers` is given.
    pub(super) fn find(command: &BenchCommand, output: &Output) -> Result<Self, Report> {
        if command.common().without_peers {
            return Ok(Self::default());
        }
        Ok(match command {
            BenchCommand::Save(_) | BenchCommand::Load(_) | BenchCommand::Shaped(_) | BenchCommand::Delta(_) => {
                Self { rsync: Some(rsync::find()?), etcd: None }
            }
            BenchCommand::Meta(_) => Self { rsync: None, etcd: Some(etcd::find()?) },
            BenchCommand::Small(args) => Self { rsync: None, etcd: optional_etcd(args.size, output) },
            _ => Self::default(),
        })
    }
}

/// Finds etcd for puts of `size` bytes, or prints why it is skipped. `bench small` of 0.1.0 did not need etcd, so its
/// absence is not an error.
fn optional_etcd(size: u64, output: &Output) -> Option<Box<Path>> {
    let max = etcd::VALUE_BYTES_MAX;
    if size > max {
        output.note(format_args!("note: etcd is not measured: --size {size} exceeds its limit of {max} bytes"));
        return None;
    }
    let found = etcd::find().ok();
    if found.is_none() {
        output.note("note: etcd is not measured: it is not on PATH (Debian: apt-get install etcd-server)");
    }
    found
}
