//! Read-only inspection of `--dir`, which may hold nothing, an earlier cluster, or unrelated data.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::Path;

use cairn_store::node::Role;
use rustix::fs::{FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use serde::Deserialize;

use super::plan::{PORTS, read};
use super::record::RECORD;
use crate::data_dir::{self, durable};
use crate::failure::{CONFLICT, Failure, USAGE};

/// The requested nodes, in the order of their ports.
pub(super) type Names = [(String, Role)];

/// Locks `dir` against other `dev` clusters while the returned file is open. Creates no lock file.
pub(super) fn lock(dir: &Path) -> Result<Option<File>, Failure> {
    // A path that is not a directory is reported later. `O_DIRECTORY` keeps a FIFO from blocking the open.
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let Ok(folder) = rustix::fs::open(dir, flags, Mode::empty()) else { return Ok(None) };
    match rustix::fs::flock(&folder, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => {
            let message = format!("another `cairnd dev` is running in {}", dir.display());
            Err(Failure::new(message).exit(CONFLICT).hint("stop it first, or use another --dir"))
        }
        // Network file systems lock a directory on one machine only, or not at all. Each node also locks a file.
        _ => Ok(Some(File::from(folder))),
    }
}

/// Returns the first port of the existing cluster, or `None` if there is none.
///
/// # Errors
/// The directory holds unrelated data, a cluster with other nodes, or a cluster that lacks a node's data directory.
pub(super) fn base(dir: &Path, names: &Names) -> Result<Option<u16>, Failure> {
    let Some(entries) = entries(dir)? else { return Ok(None) };
    let made = names_made(dir)?;
    let configured: Vec<String> =
        entries.into_iter().filter(|name| dir.join(name).join("cairnd.toml").is_file()).collect();
    match &made {
        Some(made) => check_same(dir, made, names)?,
        // The first start was interrupted, or the user wrote the configurations.
        None if !configured.is_empty() => check_known(dir, &configured, names)?,
        None => {
            check_ours(dir, names)?;
            return Ok(None);
        }
    }
    common_base(dir, &configured, names)
}

fn entries(dir: &Path) -> Result<Option<Vec<String>>, Failure> {
    let listed = match fs::read_dir(dir) {
        Ok(listed) => listed,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(None),
        Err(e) if e.kind() == ErrorKind::NotADirectory => {
            let message = format!("{} is not a directory", dir.display());
            return Err(Failure::new(message)
                .exit(USAGE)
                .hint("set --dir to a directory, or to a path that does not exist yet"));
        }
        Err(e) => return Err(Failure::io(dir.display())(e)),
    };
    let name = |entry: std::io::Result<fs::DirEntry>| entry.map(|e| e.file_name().to_string_lossy().into_owned());
    listed.map(name).collect::<Result<_, _>>().map(Some).map_err(Failure::io(dir.display()))
}

/// Returns the nodes in `cluster.json`, which exists only if a cluster has been ready here.
fn names_made(dir: &Path) -> Result<Option<Vec<(String, Role)>>, Failure> {
    #[derive(Deserialize)]
    struct Record {
        nodes: Vec<Node>,
    }
    #[derive(Deserialize)]
    struct Node {
        name: String,
        role: Role,
    }
    let path = dir.join(RECORD);
    let Some(text) = durable::read(&path)? else { return Ok(None) };
    let record: Record = serde_json::from_str(&text).map_err(|e| {
        let message = format!("{} was not written by `cairnd dev`: {e}", path.display());
        Failure::new(message)
            .exit(CONFLICT)
            .hint("use another --dir, or remove the file if the nodes' data is intact")
    })?;
    Ok(Some(record.nodes.into_iter().map(|node| (node.name, node.role)).collect()))
}

fn check_same(dir: &Path, made: &Names, names: &Names) -> Result<(), Failure> {
    if made != names {
        let of = |role: Role| made.iter().filter(|(_, its)| *its == role).count();
        let listed: Vec<&str> = made.iter().map(|(name, _)| name.as_str()).collect();
        let hint = format!(
            "start it with --nodes {} --storage-nodes {}, or use another --dir",
            of(Role::Executor),
            of(Role::Storage)
        );
        return Err(other_cluster(dir, &format!("its nodes are {}", listed.join(", "))).hint(hint));
    }
    for (name, _) in names {
        let file = dir.join(name).join("cairnd.toml");
        let identified = file.is_file() && data_dir::identity(&read(&file)?.dir)?.is_some();
        if !identified {
            let message =
                format!("{}: the data directory of node {name} is missing or incomplete", dir.join(name).display());
            return Err(Failure::new(message).exit(CONFLICT).hint(
                "restore its data directory, because the other nodes may be waiting for it. If it was \
                     removed from the cluster, join a new node in its place. Otherwise, use another --dir",
            ));
        }
    }
    Ok(())
}

fn check_known(dir: &Path, configured: &[String], names: &Names) -> Result<(), Failure> {
    match configured.iter().find(|name| position(names, name).is_none()) {
        Some(name) => Err(other_cluster(dir, &format!("it has a node named {name}"))),
        None => Ok(()),
    }
}

/// Rejects subdirectories that `dev` cannot have created, so that node data is never mixed with a user's files. Plain
/// files, such as redirected output, are allowed.
fn check_ours(dir: &Path, names: &Names) -> Result<(), Failure> {
    let begun = |name: &str| -> Result<bool, Failure> {
        let inside = entries(&dir.join(name))?.unwrap_or_default();
        Ok(position(names, name).is_some() && inside.iter().all(|file| file.starts_with("cairnd.toml")))
    };
    for name in entries(dir)?.unwrap_or_default() {
        if dir.join(&name).is_dir() && !begun(&name)? {
            let message =
                format!("{} is not empty: `cairnd dev` did not create its subdirectory {name}", dir.display());
            return Err(Failure::new(message).exit(CONFLICT).hint("set --dir to a new or empty directory"));
        }
    }
    Ok(())
}

fn common_base(dir: &Path, configured: &[String], names: &Names) -> Result<Option<u16>, Failure> {
    let mut base = None;
    for name in configured {
        // The user may have added a node of their own.
        let Some(index) = position(names, name) else { continue };
        let file = dir.join(name).join("cairnd.toml");
        let port = read(&file)?.listen.rpc.rsplit_once(':').and_then(|(_, port)| port.parse::<u16>().ok());
        let offset = u16::try_from(index).ok().and_then(|i| i.checked_mul(PORTS));
        let first = port.zip(offset).and_then(|(port, offset)| port.checked_sub(offset));
        if first.is_none() || base.is_some_and(|base| Some(base) != first) {
            return Err(other_cluster(dir, &format!("the ports of node {name} do not match")));
        }
        base = first;
    }
    Ok(base)
}

fn position(names: &Names, name: &str) -> Option<usize> {
    names.iter().position(|(known, _)| known == name)
}

fn other_cluster(dir: &Path, what: &str) -> Failure {
    let hint = "start it with its original --nodes, --storage-nodes and --base-port, or use another --dir";
    Failure::new(format!("{} holds another cluster: {what}", dir.display())).exit(USAGE).hint(hint)
}
