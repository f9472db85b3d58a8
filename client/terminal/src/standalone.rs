//! The wording for a user who has a bucket and no cluster.
//!
//! `--to` and `--from` run the code of a cluster on an embedded node, so its messages speak of nodes and epochs. They
//! are reworded here, just before they are printed. Only whole phrases are replaced, which a path or a name lacks.

use cairn_client_protocol::input::credentials::Environment;

use crate::report::Report;

/// Each phrase and its replacement, in the order in which they are applied.
const PHRASES: &[(&str, &str)] = &[
    // Hints that name the commands of a cluster.
    ("see `cairn ls`, and `cairn node ls`", "check the URL and the name"),
    ("see `cairn show NAME`", "see `cairn history NAME --from URL`"),
    ("run `cairn show NAME` or `cairn node ls`", "run `cairn history NAME --from URL`"),
    ("see `cairn cluster health`, and try again", "try again"),
    ("see `cairn cluster health`; a majority of the voters must be up", "check this machine's disk and load"),
    ("check `cairn node ls` for a node that is down or stuck", "check this machine's disk and network"),
    ("see `cairn cluster repairs`, and `cairn history NAME`", "see `cairn global verify URL`"),
    ("see `cairn node ls`", "check this machine's disk, and the bucket"),
    (
        "check the key's rights with `cairn key ls`, and the permissions of the node's socket and spool",
        "check the permissions of the directory of the local copies",
    ),
    ("check that cairnd is running there, and check --endpoint and CAIRN_ENDPOINTS", "increase --timeout"),
    ("check the node's log, or set", "see the errors above, or set"),
    ("check the node's log; the node stops now and recovers when it is restarted", "check this machine's disk"),
    ("free space on the leader, or remove segments with `cairn rm`", "free some space"),
    ("give the node another disk", "choose another disk with --node-dir"),
    // The bucket and the other machines.
    ("this node cannot reach its global storage", "cannot reach the bucket"),
    ("this cluster already uses global storage", "this state has used a bucket before"),
    ("another machine or cluster", "another machine"),
    ("another cluster or bucket", "another bucket"),
    ("a removed name or another cluster", "a removed name or another bucket"),
    ("global storage", "the bucket"),
    ("another node", "another machine"),
    ("standing by: local owns the name", "standing by: an earlier run on this machine owns the name"),
    ("is owned by node local", "is owned by an earlier run on this machine"),
    // The embedded node, and its directory.
    ("the cluster cannot decide", "the storage process is not ready"),
    ("no leader with a quorum replied in time", "it has not replied in time"),
    ("no quorum replied in time", "it has not replied in time"),
    ("no leader is known", "it is starting"),
    ("the leader is changing", "it is starting"),
    (
        "the leader's disk is nearly full: it accepts no new entries, and no voter with free space took over",
        "the disk of the local copies is nearly full",
    ),
    ("the cluster was unreachable", "the lease could not be renewed"),
    ("the cluster has refused", "the storage process has refused"),
    ("this node's storage has no space left", "the disk of the local copies has no space left"),
    ("this node's local storage", "the disk of the local copies"),
    ("the node's directory", "the directory of the local copies"),
    ("the node's spool", "the directory of the local copies"),
    ("the node's disk", "the disk of the local copies"),
    ("the node's copy", "the local copy"),
    ("another daemon is running in this data directory", "another command is using this directory"),
    ("the embedded node", "the storage process"),
    ("this machine's node", "the storage process"),
    ("cannot reach a node at", "cannot reach the storage process at"),
    ("waiting for the node", "waiting for the storage process"),
    ("the node is ", "the storage process is "),
    ("the node has ", "the storage process has "),
    ("the node does not ", "the storage process does not "),
    ("the node did not ", "the storage process did not "),
    ("this node", "this machine"),
    ("the segment is a", "the saved state is a"),
];
/// The words before the number of an epoch, which is omitted with them.
const EPOCH: &str = ", in epoch ";

/// Returns a message in the words of a user without a cluster.
pub fn reword(text: &str) -> String {
    let mut parts = text.split(EPOCH);
    let first = parts.next().unwrap_or_default().to_owned();
    let text = parts.fold(first, |text, part| text + part.trim_start_matches(|letter: char| letter.is_ascii_digit()));
    PHRASES.iter().fold(text, |text, (phrase, plain)| text.replace(phrase, plain))
}

/// Rewords an error, and mentions a variable that was ignored.
pub(crate) fn reword_report(report: &Report) -> Report {
    let hint = Environment::current().complete_hint(&report.message, report.hint.as_deref().map(reword));
    Report { code: report.code.clone(), message: reword(&report.message), hint, ..*report }
}
