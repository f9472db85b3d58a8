//! The invariants that a cluster must satisfy under any faults, one per file.
//!
//! | | invariant | checked against |
//! |---|---|---|
//! | A | [`acknowledged`] versions load bit for bit while an intact copy exists | expected versions and load results |
//! | B | one [`owner`] per epoch, and no commit under an old epoch | the clients' history |
//! | A, E | objects that are recorded as [`archived`] are intact | the contents of global storage |
//! | C | only correct [`bytes`] are served | the clients' history |
//! | D | a version is as [`durable`] as was acknowledged | the copies as a power failure would leave them |
//! | E | no referenced copy is [`deleted`], and orphaned copies are | the replicated state and the disks |
//! | F | the same [`request`] gives the same result | the clients' history |
//! | G | after faults the cluster is [`healed`], and every version [`replicated`] again | the state of every node |
//! | H | the cost of any input is [`bounded`] | measured resource usage |
//! | I | node [`ids`] are never reused | every observed membership |
//! | J | a command of `cairn run` runs [`alone`], has [`continued`] from the saved state, and a [`whole`] version is kept | the simulated agents' actions |
//! | J | an unsaved write has never [`aged`] more than its agent reports | the simulated applications' writes |
//! | R19 | no entry changes the state for a caller without the [`rights`] to it | every applied entry |
//! | R20 | a segment is [`steered`] only as its rules and its pending order allow | every applied entry, and the agents' actions |
//! | R23 | an fsync that has returned is [`synced`]: every later command starts with it | the simulated applications' states |
//! | R24 | a takeover is [`lossless`] unless the owner's machine or its files are lost or cut off | the simulated applications' writes |
//! | R27, R28 | a version has [`descended`] from the one before it, or that one has a safety pin | the states of all versions |
//!
//! Each check is a pure function over plain data that returns the violations as text. The tests with real processes
//! use the same checks, except [`archived`], which reads the objects directly, [`rights`] and [`steered`], which need
//! the log, and those of J, which need each machine's clock.

pub mod acknowledged;
pub mod aged;
pub mod alone;
pub mod archived;
pub mod bounded;
pub mod bytes;
pub mod continued;
pub mod deleted;
pub mod descended;
pub mod durable;
pub mod healed;
pub mod ids;
pub mod lossless;
pub mod owner;
pub mod replicated;
pub mod request;
pub mod rights;
pub mod steered;
pub mod synced;
pub mod whole;
