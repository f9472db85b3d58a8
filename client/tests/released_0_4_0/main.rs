//! A program written against release 0.4.0. It uses the items that it added to `cairn-client`. Compiling it is the test:
//! nothing here is run against a node.
//!
//! **Lines may be added, never changed or removed.** If this program stops compiling, so do users' programs: restore
//! the item that it uses next to the new one, and mark the old one `#[deprecated]`.

#![allow(
    dead_code,
    deprecated,
    reason = "a program of 0.4.0 keeps compiling, also with items that are deprecated since"
)]

mod program;

use std::collections::BTreeSet;

/// Checks that the program names every item in the list for 0.4.0, which shows that no line was removed.
#[test]
fn every_item_is_used() {
    let words = include_str!("program.rs").split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
    let words: BTreeSet<&str> = words.map(|word| word.trim_matches(':')).collect();
    let items =
        include_str!("../../../tests/released/0.4.0/client.txt").lines().filter(|line| !line.starts_with('#'));
    for item in items {
        assert!(words.contains(item), "{item} is not used");
    }
}
