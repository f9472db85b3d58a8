//! Tests of the replicated state machine.
//!
//! - `script`: golden scripts in `testscripts/`, one behaviour per file. Commands and queries start a line, and their
//!   output is indented below. `UPDATE=1 cargo test -p cairn-store meta` rewrites the output;
//! - `properties`: invariants checked on random logs, which `draft` generates;
//! - `callers`: the same logs in a closed cluster, with random callers and changes of keys;
//! - `bounds`: the limits of tables that can fill up;
//! - `restore`: backups, and clusters restored from them;
//! - `fixture`, `answers`: snapshots as the releases write them; `released`: histories recorded with each release.

mod answers;
mod bounds;
mod callers;
mod draft;
mod fixture;
mod history;
mod ids;
mod properties;
mod released;
mod restore;
mod script;
