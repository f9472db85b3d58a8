//! Checks that a node's copies can be hard-linked to an output, before a load claims the name.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use cairn_client_files::blocking::blocking;
use cairn_client_files::folder_of;
use cairn_client_protocol::api::Hello;
use cairn_client_protocol::fault::{Fault, FileFault};
use cairn_store::node::NodeName;
use cairn_store::proc;
use rustix::fs::{Access, AtFlags, CWD, accessat};
use rustix::process::geteuid;
use rustix::thread::{CapabilitySet, capabilities};

use crate::connection::Client;
use crate::spool::Spool;

/// Time-out of the hello to a node that is not among the client's endpoints.
const HELLO_MAX: Duration = Duration::from_secs(1);

/// Checks that the copies of the node `on`, or else of the node that replies, can be linked to `target`.
pub(super) async fn check(client: &Client, on: Option<&NodeName>, target: &Path) -> Result<(), Fault> {
    let hello = match (client.hello().await?, on) {
        (hello, Some(on)) if hello.node != *on => hello_of(client, on).await,
        (hello, _) => Some(hello),
    };
    // Without a reply from the node, leave the error to the load.
    let Some(hello) = hello else { return Ok(()) };
    let target = target.to_owned();
    blocking(move || check_storage(&hello, &target)).await?
}

async fn hello_of(client: &Client, node: &NodeName) -> Option<Hello> {
    let member = client.nodes().await.ok()?.into_iter().find(|member| member.name == *node)?;
    let hello = client.redirected(member.endpoint, HELLO_MAX).hello().await.ok()?;
    (hello.node == *node).then_some(hello)
}

fn check_storage(hello: &Hello, target: &Path) -> Result<(), Fault> {
    let (node, hint) = (&hello.node, "omit --link to get a copy");
    let copies = hello.spool.with_file_name("segments");
    let is_local = matches!(Spool::of_node(&hello.spool, hello.incarnation, &hello.data), Ok(Some(_)));
    if !is_local || accessat(CWD, &copies, Access::EXEC_OK, AtFlags::EACCESS).is_err() {
        let message = format!("cannot link to a copy on {node}: {} is not accessible from here", copies.display());
        return Err(Fault::invalid(message, hint));
    }
    match (fs::metadata(&copies), fs::metadata(folder_of(target))) {
        (Ok(from), Ok(to)) if from.dev() != to.dev() => {
            let message = format!("cannot link to a copy on {node}: {} is on another file system", target.display());
            Err(FileFault::other(message).hint(hint).into())
        }
        (Ok(from), _) if !may_link_files_of(from.uid()) => {
            let message =
                format!("cannot link to a copy on {node}: fs.protected_hardlinks allows that only to its owner");
            Err(FileFault::other(message).hint(hint).into())
        }
        _ => Ok(()),
    }
}

/// Returns whether the kernel lets this user hard-link the read-only files of `owner`.
fn may_link_files_of(owner: u32) -> bool {
    let is_protected = proc::read("sys/fs/protected_hardlinks").is_ok_and(|value| value == "1");
    let is_privileged = capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::FOWNER));
    !is_protected || is_privileged || geteuid().as_raw() == owner
}
