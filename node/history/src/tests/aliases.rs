//! Second names of histories.

use std::assert_matches;
use std::sync::Arc;

use cairn_store::steering::{Labels, Retention};
use futures::executor::block_on;

use super::machine::{Machine, history};
use super::memory::Memory;
use crate::format::secrets::Secret;
use crate::{Error, History, verify};

fn named(store: &Memory, secrets: &[u8], name: &str) -> History {
    History::new(Arc::new(store.clone()), history(store, secrets).secrets, &name.parse().unwrap())
}

/// Returns whether it had to write.
fn set(history: &History, alias: &str) -> Result<bool, Error> {
    let Some(change) = block_on(history.plan_alias(&alias.parse().unwrap(), Labels::new()))? else {
        return Ok(false);
    };
    block_on(history.change_alias(change)).map(|()| true)
}

/// Returns the histories to which the names a, b and c lead.
fn targets(store: &Memory, secrets: &[u8]) -> String {
    let target = |name| block_on(named(store, secrets, name).resolve()).unwrap();
    ["a", "b", "c"].map(|name| target(name).map_or("-".into(), |(name, _)| name.to_string())).join(" ")
}

#[test]
fn history_has_one_alias_at_a_time() {
    let store = Memory::default();
    assert!(!set(&named(&store, &[1], "a"), "a").unwrap());
    for (name, alias, expected) in
        [("a", "b", "- a c"), ("a", "c", "- - a"), ("b", "a", "b - a"), ("a", "a", "a - -")]
    {
        assert!(set(&named(&store, &[1], name), alias).unwrap());
        assert!(!set(&named(&store, &[1], name), alias).unwrap());
        assert_eq!(targets(&store, &[1]), expected, "{name} as {alias}");
    }
    assert!(block_on(History::names(&store)).unwrap().is_empty());
}

#[test]
fn interrupted_change_gives_no_history_two_aliases() {
    for requests in 0.. {
        let store = Memory::default();
        store.shelf().requests_left = Some(requests);
        let is_done = set(&named(&store, &[1], "a"), "b").is_ok();
        let found = targets(&store.copy(), &[1]);
        if is_done {
            return assert_eq!(found, "- a c");
        }
        assert!(["a b c", "- b c"].contains(&found.as_str()), "after {requests} requests: {found}");
    }
}

#[test]
fn alias_is_written_again_with_a_new_secret_and_is_never_ignored_without_its_secret() {
    let store = Memory::default();
    set(&named(&store, &[1], "a"), "b").unwrap();
    assert_matches!(block_on(named(&store, &[2], "b").resolve()), Err(Error::Unreadable { .. }));
    assert!(set(&named(&store, &[2, 1], "a"), "b").unwrap());
    assert_eq!(targets(&store, &[2]), "- a c");
}

#[test]
fn verification_lists_the_secret_of_an_alias_and_reports_its_lack() {
    let machine = Machine::new(1024, Retention::default());
    set(&named(&machine.store, &[2], "team/app"), "b").unwrap();
    let verified = |secrets| block_on(verify(&history(&machine.store, secrets))).unwrap();
    assert_eq!(verified(&[1, 2]).secrets, [1, 2].map(|byte| Secret([byte; 32]).id()).into());
    assert_eq!(Vec::from_iter(verified(&[1]).flaws.into_keys()), ["aliases/team=app/alias"]);

    set(&named(&machine.store, &[1, 2], "team/app"), "c").unwrap();
    assert_eq!(verified(&[1, 2]).secrets.len(), 2, "the former alias still needs its secret");
}

#[test]
fn verification_passes_with_credentials_that_do_not_reach_the_aliases() {
    let machine = Machine::new(1024, Retention::default());
    machine.store.shelf().denied = Some("aliases/");
    let verified = block_on(verify(&history(&machine.store, &[1]))).unwrap();
    assert!(verified.are_aliases_denied && verified.flaws.is_empty() && verified.lost.is_empty(), "{verified:?}");
}
