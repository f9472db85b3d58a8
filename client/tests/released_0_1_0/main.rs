//! A program written against release 0.1.0. It uses every public item of `cairn-client`, and the types of `cairn-store`
//! that appear in their signatures. Compiling it is the test: nothing here is run against a node.
//!
//! - `vocabulary`: the types of `cairn-store`;
//! - `messages`: requests and replies; `service`: the service itself, as a node or a proxy implements it;
//! - `requests`: the client and its calls; `files`: saves, loads and what they read and write;
//! - `connections`: connecting, frames and the data plane.
//!
//! **Lines may be added, never changed or removed.** If this program stops compiling, so do users' programs: restore
//! the item that it uses next to the new one, and mark the old one `#[deprecated]`.

#![allow(
    dead_code,
    deprecated,
    reason = "a program of 0.1.0 keeps compiling, also with items that are deprecated since"
)]
#![allow(clippy::print_stdout, clippy::unwrap_used, reason = "a small program prints and panics")]

mod connections;
mod files;
mod messages;
mod requests;
mod service;
mod vocabulary;

use std::collections::BTreeSet;
use std::fmt::{Debug, Display};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Requires that `T` can be cloned, compared, sent to another thread and serialised.
fn value<T: Clone + Debug + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static>() {}

/// Requires that `T` is an error that works with `?`.
fn error<T: std::error::Error + Send + Sync + 'static>() {}

/// Requires that `T` implements `Display`.
fn shown<T: Display>() {}

/// Requires that `tokio::spawn` accepts the future.
fn spawned<T: Future + Send + 'static>(_: T) {}

/// Checks that this program names every item in the list for 0.1.0, which shows that no line was removed.
#[test]
fn every_item_is_used() {
    let program = [
        include_str!("connections.rs"),
        include_str!("files.rs"),
        include_str!("messages.rs"),
        include_str!("requests.rs"),
        include_str!("service.rs"),
        include_str!("vocabulary.rs"),
    ]
    .concat();
    let words = program.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let words: BTreeSet<&str> = words.map(|word| word.trim_matches(':')).collect();
    let items =
        include_str!("../../../tests/released/0.1.0/client.txt").lines().filter(|line| !line.starts_with('#'));
    for item in items {
        // A type is imported from its module; its functions are called by their full names.
        let name = item.split_once("::").map_or(item, |(_, name)| name);
        assert!(words.contains(name), "{item} is not used");
    }
}
