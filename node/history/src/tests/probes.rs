//! The check of a store.

use std::assert_matches;

use futures::executor::block_on;
use futures::future::join_all;

use super::machine::history;
use super::memory::Memory;
use crate::{Error, Unfit};

#[test]
fn each_kind_of_unfit_store_is_named_on_first_use_and_later() {
    for unfit in [Unfit::IgnoresConditions, Unfit::RefusesValidConditions, Unfit::StaleReads] {
        for was_used in [false, true] {
            let store = Memory::default();
            let history = history(&store, &[1]);
            if was_used {
                block_on(history.probe()).unwrap();
                assert_eq!(block_on(history.head()).unwrap(), None);
            }
            let mut shelf = store.shelf();
            shelf.ignores_conditions = unfit == Unfit::IgnoresConditions;
            shelf.refuses_tags = unfit == Unfit::RefusesValidConditions;
            shelf.cache = (unfit == Unfit::StaleReads).then(|| shelf.objects.clone());
            drop(shelf);
            assert_matches!(block_on(history.probe()), Err(Error::Unfit(found)) if found == unfit);
        }
    }
}

#[test]
fn concurrent_probes_pass_and_faults_never_make_a_store_unfit() {
    for seed in 0..200 {
        let store = Memory::default();
        let has_faults = seed % 2 == 1;
        store.shelf().seed = seed << 32;
        store.shelf().has_faults = has_faults;
        let history = history(&store, &[1]);
        for probed in block_on(join_all((0..16).map(|_| history.probe()))) {
            assert!(probed.is_ok() || has_faults && matches!(probed, Err(Error::Store(_))), "{seed}: {probed:?}");
        }
    }
}
