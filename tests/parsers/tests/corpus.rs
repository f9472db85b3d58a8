//! Runs the fuzz targets on every input in `tests/corpus`.
//!
//! `TARGET.txt` has one input on each line: its name, a space, and its bytes in base64. `found/TARGET/` has the inputs
//! that once failed, as files.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is how a test fails")]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use base64_simd::STANDARD;
use cairn_parsers::TARGETS;

/// Maximum size of an input, in bytes.
const CASE_BYTES_MAX: usize = 16 << 10;

/// Inputs by their names.
type Cases = BTreeMap<String, Vec<u8>>;

fn corpus() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("corpus")
}

/// Returns the names of a directory's entries, without their extensions.
fn stems(dir: &Path) -> BTreeSet<String> {
    let stem = |entry: fs::DirEntry| entry.path().file_stem().unwrap().to_str().unwrap().to_owned();
    fs::read_dir(dir).unwrap().map(Result::unwrap).map(stem).collect()
}

fn target_names() -> BTreeSet<String> {
    TARGETS.iter().map(|target| target.name.to_owned()).collect()
}

fn pack_of(target: &str) -> PathBuf {
    corpus().join(target).with_extension("txt")
}

/// Returns the inputs in a target's pack. A new target has none.
fn packed(target: &str) -> Cases {
    let case = |line: &str| {
        let (name, bytes) = line.split_once(' ').unwrap();
        (name.to_owned(), STANDARD.decode_to_vec(bytes).unwrap())
    };
    fs::read_to_string(pack_of(target)).unwrap_or_default().lines().map(case).collect()
}

/// Returns the inputs that once made a target fail.
fn found(target: &str) -> Cases {
    let case = |entry: fs::DirEntry| (entry.path().display().to_string(), fs::read(entry.path()).unwrap());
    fs::read_dir(corpus().join("found").join(target)).into_iter().flatten().map(Result::unwrap).map(case).collect()
}

#[test]
fn corpus_inputs_do_not_panic() {
    assert_eq!(Vec::from_iter(stems(&corpus()).symmetric_difference(&target_names())), ["found"]);
    assert!(stems(&corpus().join("found")).is_subset(&target_names()));
    for target in TARGETS {
        for (name, bytes) in packed(target.name).into_iter().chain(found(target.name)) {
            assert!(bytes.len() <= CASE_BYTES_MAX, "{}: {name} exceeds {CASE_BYTES_MAX} bytes", target.name);
            let result = std::panic::catch_unwind(|| cairn_parsers::run(target.name, &bytes));
            assert!(result.is_ok(), "{}: {name}", target.name);
        }
    }
}

/// The fuzzer starts from valid seeds. `UPDATE=1` adds missing seeds and never changes existing ones.
#[test]
fn corpus_contains_every_seed() {
    for target in TARGETS {
        let mut cases = packed(target.name);
        for (name, bytes) in (target.seeds)() {
            let name = format!("seed-{name}");
            if cases.contains_key(&name) {
                continue;
            }
            assert!(std::env::var_os("UPDATE").is_some(), "{}: {name} is missing; UPDATE=1 adds it", target.name);
            cases.insert(name, bytes);
            let lines = cases.iter().map(|(name, bytes)| format!("{name} {}\n", STANDARD.encode_to_string(bytes)));
            fs::write(pack_of(target.name), lines.collect::<String>()).unwrap();
        }
    }
}

#[test]
fn every_target_has_a_libfuzzer_entry_point() {
    let dir = corpus().parent().unwrap().join("fuzz/fuzz_targets");
    assert_eq!(stems(&dir), target_names());
    for target in TARGETS {
        let text = fs::read_to_string(dir.join(format!("{}.rs", target.name))).unwrap();
        assert!(text.contains(&format!("cairn_parsers::run({:?}, bytes)", target.name)), "{text}");
    }
}
