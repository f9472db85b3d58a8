//! Translates rejections of the state machine into errors of the public API.

use std::time::{Duration, SystemTime};

use cairn_client_protocol::api::{Code, Error};
use cairn_store::meta::{Outcome, Rejection, Reply, SteerRejection};
use cairn_store::name::Name;
use cairn_store::node::NodeName;

use crate::cluster::propose::denied;
use crate::core::Core;

/// The last time that RFC 3339 can represent, relative to the Unix epoch.
const CALENDAR_END: Duration = Duration::from_secs(253_402_300_799);

/// Returns the error for an unknown segment name.
pub fn no_such_name(name: &Name) -> Error {
    Error::new(Code::NotFound, format!("no segment has the name {name}")).hint("see `cairn ls`")
}

/// Returns the hint for a name that is registered but has no version.
pub fn without_version(name: &Name) -> String {
    format!(
        "wait for its first save; if that save was lost with its node, `cairn rm {name}` frees the name immediately"
    )
}

/// Returns the error for an unknown node name.
pub fn no_such_node(name: &NodeName) -> Error {
    Error::new(Code::NotFound, format!("no node has the name {name}")).hint("see `cairn node ls`")
}

/// Converts a reply about the segment `name` into a result of the public API.
pub fn answer(core: &Core, name: &Name, reply: Reply) -> Result<Outcome, Error> {
    reply.map_err(|rejection| explain(core, name, &rejection))
}

/// Converts a rejection about the segment `name` into an error of the public API.
pub fn explain(core: &Core, name: &Name, rejection: &Rejection) -> Error {
    let owner_of = |owner: &Option<_>| match owner {
        Some(node) => format!("node {} owns it", core.cluster.name_of(*node)),
        None => "it has no owner".to_owned(),
    };
    let take_over = format!("claim it with `cairn load {name} --claim` or `cairn claim {name}`");
    match rejection {
        Rejection::NoSuchSegment => no_such_name(name),
        Rejection::NoSuchVersion(version) => Error::new(Code::NotFound, format!("{name} has no version {version}"))
            .hint(format!("see `cairn history {name}`")),
        // Not `NotFound`: the caller would conclude that the name does not exist and start from scratch.
        Rejection::NoSuchNode(node) if *node == core.me() => {
            Error::new(Code::Conflict, "this node was removed from the cluster and can no longer own segments")
                .hint("use another executor node; see `cairn node ls`")
        }
        Rejection::NoSuchNode(node) => {
            let message = format!("node {} is not a member of this cluster", core.cluster.name_of(*node));
            Error::new(Code::NotFound, message).hint("see `cairn node ls`")
        }
        Rejection::NameTaken { owner } => {
            Error::new(Code::Conflict, format!("the name {name} is taken: {}", owner_of(owner))).hint(take_over)
        }
        Rejection::NotOwner { owner } => {
            let message = format!("this node does not own {name}: {}", owner_of(owner));
            Error::new(Code::Conflict, message).hint(take_over)
        }
        Rejection::StaleEpoch { current } => Error::new(Code::Conflict, format!("the epoch of {name} is {current}"))
            .hint(format!("see `cairn show {name}`; after a change of owner, load the newest version first")),
        Rejection::HeadMoved { head } => {
            Error::new(Code::Conflict, format!("the newest version of {name} is {head}"))
                .hint(format!("see `cairn history {name}`"))
        }
        Rejection::Leased { owner, until } => {
            let left = Duration::from_millis(until.0.saturating_sub(core.now().state.time.0));
            let now = Duration::from_millis(core.env.clock.wall().0);
            let end = SystemTime::UNIX_EPOCH + (now + left).min(CALENDAR_END);
            let message = format!(
                "{name} is owned by node {} under a lease for another {} at most, until {}, unless it is renewed",
                core.cluster.name_of(*owner),
                humantime::format_duration(left),
                humantime::format_rfc3339_seconds(end)
            );
            Error::new(Code::Conflict, message)
                .hint("try again after the lease has expired, or have its holder release it")
        }
        Rejection::NoLease => Error::new(
            Code::Conflict,
            format!("{name} has no lease to renew: it has expired or was released"),
        )
        .hint(format!("take a new lease with `cairn claim {name} --lease TIME`, unless another node has taken over")),
        Rejection::StorageOnly => {
            Error::new(Code::Conflict, "a storage-only node cannot own a segment").hint("use an executor node")
        }
        Rejection::Retained(version) => {
            Error::new(Code::Conflict, format!("cannot remove version {version} of {name}: {rejection}"))
                .hint(format!("remove the whole segment with `cairn rm {name}`"))
        }
        Rejection::Pinned(version) => Error::new(Code::Conflict, format!("version {version} of {name} is pinned"))
            .hint(format!("unpin it first: `cairn unpin {name} --version {version}`")),
        Rejection::TooManyPins(most) => {
            Error::new(Code::Conflict, format!("{name} has reached its limit of {most} pinned versions"))
                .hint(format!("unpin one of them first; see `cairn history {name}`"))
        }
        Rejection::TooFewCopies { .. } | Rejection::NoOwnCopy => {
            let message = format!("durability not reached: {rejection}; nothing was committed");
            Error::new(Code::Durability, message).hint("save again: holders left the cluster during the save")
        }
        Rejection::RequestExpired => Error::new(Code::Unavailable, rejection.to_string())
            .unknown()
            .hint("check the segment before you retry with a new request id"),
        Rejection::RequestMismatch => Error::new(Code::Conflict, rejection.to_string()).hint("use a new request id"),
        Rejection::RequestsFull => Error::unavailable(rejection.to_string())
            .hint("send fewer requests: replies are kept for as long as their clients wait"),
        Rejection::OutOfBounds(_) => Error::new(Code::Invalid, rejection.to_string()),
        Rejection::NodeNameTaken(_) | Rejection::TooManyNodes(_) | Rejection::TooOld(_) => {
            Error::new(Code::Conflict, rejection.to_string())
        }
        Rejection::Draining(node) => {
            let message = format!("node {} is being drained and cannot take ownership", core.cluster.name_of(*node));
            Error::new(Code::Conflict, message).hint("use another executor node; see `cairn node ls`")
        }
        Rejection::NotDraining(_) | Rejection::LastCopy(_) => {
            Error::new(Code::Conflict, format!("{name}: {rejection}"))
        }
        Rejection::LastNode | Rejection::NotEmptied { .. } | Rejection::NodeRemoved(_) => {
            Error::new(Code::Conflict, rejection.to_string())
        }
        Rejection::Restoring => Error::unavailable(
            "the cluster is being restored from a backup and accepts no changes until that is complete",
        )
        .hint("see `cairn cluster recovery`; to resume, run `cairn meta restore` with the same file"),
        Rejection::NoObject => {
            let message = format!("durability not reached: {rejection}; nothing was committed");
            Error::new(Code::Durability, message).hint("save again; see `cairn global status`")
        }
        Rejection::Denied(denial) => denied(denial),
        Rejection::Steer(rejection) => explain_steering(name, rejection),
        Rejection::LogOpen | Rejection::LogChanged => Error::unavailable(format!("{name}: {rejection}")),
        Rejection::NotFounded => Error::unavailable("the cluster has not been created yet"),
        Rejection::AlreadyFounded
        | Rejection::ReceiptExpired
        | Rejection::CopySpent
        | Rejection::OtherBytes
        | Rejection::Redundant
        | Rejection::TooManyCopies
        | Rejection::NotEmpty
        | Rejection::NotExpired
        | Rejection::TooFewStay { .. }
        | Rejection::HasSegments
        | Rejection::OtherSource(_)
        | Rejection::Recovering
        | Rejection::NotRecovering
        | Rejection::NotLapsed
        | Rejection::Archived
        | Rejection::MembersChanged
        | Rejection::Key(_)
        | Rejection::OwnersCopy => Error::new(Code::Internal, format!("{name}: {rejection}")),
    }
}

fn explain_steering(name: &Name, rejection: &SteerRejection) -> Error {
    let (code, hint) = match rejection {
        SteerRejection::NoSuchNode(node) => return no_such_node(node),
        SteerRejection::Never(_) => {
            (Code::Conflict, format!("choose another node, or change the rule with `cairn place {name}`"))
        }
        SteerRejection::Maintenance => (Code::Conflict, format!("end it with `cairn maintenance {name} --end`")),
        SteerRejection::Preferred(_) | SteerRejection::Moving(_) | SteerRejection::RollingBack(_) => {
            (Code::Conflict, "try again in a few seconds".into())
        }
        SteerRejection::AwaitsFiles(node) => {
            (Code::Conflict, format!("start the agent on {node}, or end the wait with `cairn rm {name}`"))
        }
        SteerRejection::Down(_) => (Code::Conflict, "choose another node; see `cairn node ls`".into()),
        SteerRejection::NoCopy(version) => {
            let hint = format!(
                "see `cairn history {name}`; fetch a version in global storage with `cairn load {name} --version {version}`"
            );
            (Code::Corrupt, hint)
        }
    };
    Error::new(code, format!("{name}: {rejection}")).hint(hint)
}

/// Returns the error for a successful reply of the wrong kind, which indicates a bug.
pub fn unexpected(outcome: &Outcome) -> Error {
    Error::new(Code::Internal, format!("unexpected reply from the cluster: {outcome:?}"))
}
