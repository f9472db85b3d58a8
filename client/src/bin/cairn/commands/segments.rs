//! The commands that load, list, remove, pin and follow segments.
//!
//! `names` resolves the names and labels of a command on several segments. `outage` is the time-out of `watch` and
//! `follow`. `in_bucket` has the forms of `pin`, `unpin` and `rm` that need no cluster.

pub(crate) mod args;
pub(crate) mod follow;
pub(crate) mod in_bucket;
pub(crate) mod load;
pub(crate) mod ls;
pub(crate) mod names;
pub(crate) mod outage;
pub(crate) mod pin;
pub(crate) mod rm;
pub(crate) mod show;
pub(crate) mod watch;
