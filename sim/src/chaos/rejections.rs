//! The rejections of the state machine. A large batch of seeds must cover all of them.

use cairn_store::meta::Rejection;

macro_rules! kinds {
    ($($kind:ident),+ $(,)?) => {
        /// The name of every kind of rejection.
        pub const REJECTIONS: &[&str] = &[$(stringify!($kind)),+];

        /// Fails to compile if a kind is missing from the list.
        const _: fn(&Rejection) = |rejection| match rejection {
            $(Rejection::$kind { .. } => {})+
        };
    };
}

kinds!(
    AlreadyFounded,
    NotFounded,
    NoSuchNode,
    NodeNameTaken,
    TooManyNodes,
    NameTaken,
    NoSuchSegment,
    NoSuchVersion,
    NotOwner,
    StaleEpoch,
    HeadMoved,
    StorageOnly,
    TooFewCopies,
    NoOwnCopy,
    ReceiptExpired,
    CopySpent,
    OtherBytes,
    Redundant,
    TooManyCopies,
    NotEmpty,
    Retained,
    NotExpired,
    RequestExpired,
    RequestMismatch,
    RequestsFull,
    OutOfBounds,
    Pinned,
    TooManyPins,
    TooFewStay,
    OwnersCopy,
    Draining,
    NotDraining,
    LastNode,
    LastCopy,
    NotEmptied,
    NodeRemoved,
    HasSegments,
    OtherSource,
    Restoring,
    Recovering,
    NotRecovering,
    Leased,
    NoLease,
    NotLapsed,
    NoObject,
    Archived,
    TooOld,
    MembersChanged,
    Denied,
    Key,
    Steer,
    LogOpen,
    LogChanged,
);

/// Rejections that random runs never or rarely reach, each with the reason. The store's golden scripts and limit
/// tests cover them.
pub const UNMET: [(&str, &str); 16] = [
    ("NotFounded", "a node serves no request before the cluster exists; the scenario `founding` checks that"),
    ("TooManyNodes", "needs a thousand members"),
    ("TooManyCopies", "needs a thousand lost copies of a version"),
    ("TooManyPins", "needs 64 pinned versions of a segment"),
    ("RequestsFull", "needs half a million remembered replies"),
    ("LastNode", "needs all nodes but one to be draining: one run in several thousand"),
    ("HasSegments", "a random run never restores a backup"),
    ("OtherSource", "a random run never restores a backup"),
    ("Restoring", "a random run never restores a backup"),
    ("Recovering", "a random run never restores a backup"),
    ("NotRecovering", "a random run never restores a backup"),
    ("NoObject", "a random run has no global storage; the scenario `global` does"),
    ("Archived", "a random run has no global storage; the scenario `global` does"),
    ("MembersChanged", "a random run starts at the newest level; the scenario `upgrade` raises the level"),
    ("LogOpen", "few random runs use --sync; the scenario `commit_log` claims an open log"),
    ("LogChanged", "needs two keepers that close a commit log at once"),
];
